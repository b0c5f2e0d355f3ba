//! `holdfast ingest TABLE FILE|-`: sends a file's rows, many in each request, and several requests at a time.
//!
//! Invariant: each request's idempotency key is made from its content. So a retry, or a second run after the command
//! was killed, counts nothing twice. Where rows replace others, a load that has ended makes no later one a duplicate. Memory does not grow with the file.

use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::Args;
use encoding_rs::Encoding;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_gate::parse::date_form::DateOrder;
use holdfast_gate::parse::file_form::KnownForms;
use holdfast_gate::parse::number_form::NumberForm;
use holdfast_gate::parse::row_options::RowOptions;
use holdfast_gate::serve::table_description::TableDescription;
use holdfast_model::schema::{Table, TableConfig};
use holdfast_model::units::{ByteSize, Millis};
use holdfast_runtime::clock::{self, Clock};
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::{Response, StatusCode, Url};
use tokio::sync::mpsc;
use xxhash_rust::xxh3::Xxh3;

use super::client::{Client, ServerAddress, ServerProblem, chain, read_problem, refusal};
use super::cut::{Cut, CutLimits, Cutter, RowFormat};
use super::failure::{CommandFailure, Exit};
use super::ingest_as_of::AsOf;
use super::ingest_file::RowFile;
use super::ingest_journal::{self, LoadJournal};
use super::ingest_progress::LoadProgress;
use super::ingest_rejects::Rejects;
use super::ingest_requests::{LoadRequest, LoadRequests};
use super::ingest_source::notes::SourceNotes;
use super::ingest_source::{OpenFile, Source};
use super::ingest_totals::{Acknowledged, Totals};
use super::{Outcome, output};

/// Send the rows of a file to a table.
///
/// An interrupted command can be run again, and counts nothing twice. In a table with a key, rows are upserts, so a file can be
/// loaded any number of times. In a table without a key, repeated requests are recognised if --batch-rows, --batch-bytes and --id are the same: for
/// a day, or until a partition has received 10,000 newer ones. To count a file twice on purpose, use a different --id.
#[derive(Debug, Args)]
pub struct Ingest {
    /// The table's name in the configuration.
    table: String,
    /// A CSV file with a header row, JSON, a workbook (.xlsx), or Parquet; optionally gzipped; - reads stdin.
    file: PathBuf,
    /// The file's format [default: detected from its name and first character].
    #[arg(long)]
    format: Option<RowFormat>,
    /// The sheet of a workbook, also a hidden one; may be repeated [default: all visible ones with the table's columns].
    #[arg(long, value_name = "NAME")]
    sheet: Vec<String>,
    /// Show how the file is read, and its first rows, and send nothing.
    #[arg(long)]
    dry_run: bool,
    /// Write rows that cannot be read to this file, each with the reason, and load the others.
    #[arg(long, value_name = "FILE")]
    skip_bad: Option<PathBuf>,
    /// The order of dates like 03/04/2026, if the file is ambiguous.
    #[arg(long)]
    dates: Option<DateOrder>,
    /// The decimal mark, if the file is ambiguous: point for 1,234.50, comma for 1.234,50.
    #[arg(long)]
    numbers: Option<NumberForm>,
    /// The encoding of a CSV file, such as gbk or windows-1252 [default: found in the file].
    #[arg(long, value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    /// Rows in each request.
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    batch_rows: u64,
    /// The size at which a request ends, even with fewer rows [default: 8MiB].
    #[arg(long, value_name = "SIZE")]
    batch_bytes: Option<ByteSize>,
    /// Requests sent in parallel.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=64))]
    parallel: u64,
    /// A name for this load. The same rows under another name count again.
    #[arg(long, default_value = "")]
    id: String,
    /// When the data was exported, such as "2026-11-22 10:03" or now. Newer rows are kept, unless the file's rows have higher versions
    /// [default: the file's modification time].
    #[arg(long, value_name = "TIME")]
    as_of: Option<String>,
    /// The rows are partial updates: absent columns and empty fields keep their values, NULL empties them.
    #[arg(long)]
    partial: bool,
    /// Give all rows this value, such as merchant_id=42. May be repeated.
    #[arg(long, value_name = "COLUMN=VALUE", value_parser = constant)]
    set: Vec<(String, String)>,
    /// How long to retry a request while the server is busy or unreachable; at most 3s if it has never answered.
    #[arg(long, default_value = "60s")]
    retry_for: Millis,
    /// Return once the rows are accepted, even if answers do not have them yet.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    server: ServerAddress,
}

/// Largest request, even with fewer rows than --batch-rows.
const BATCH_BYTES: usize = 8 << 20;
/// Below the 1 MiB that nginx takes by default.
const PROXY_BYTES: usize = 900 << 10;
/// A longer row means that a quote is missing.
const ROW_BYTES: usize = 16 << 20;
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const LAST_BACKOFF: Duration = Duration::from_secs(5);
/// A server that has never answered is probably not running, rather than busy.
const NEVER_REACHED: Duration = Duration::from_secs(3);

/// An encoding by its name on the web.
pub fn encoding(name: &str) -> Result<&'static Encoding, String> {
    Encoding::for_label(name.as_bytes())
        .ok_or_else(|| "unknown; common ones are utf-8, gbk, windows-1252, utf-16le".into())
}

fn constant(text: &str) -> Result<(String, String), String> {
    let (column, value) = text.split_once('=').ok_or("a column and its value are needed, such as merchant_id=42")?;
    Ok((column.to_owned(), value.to_owned()))
}

impl Ingest {
    pub async fn run(mut self) -> Outcome {
        let may_shrink = Cell::new(false);
        let outcome = self.load(&may_shrink).await;
        if !may_shrink.get() {
            return outcome;
        }
        eprintln!("a proxy refuses large requests; sending the file in smaller ones");
        self.batch_bytes = Some(ByteSize(PROXY_BYTES as u64));
        self.load(&may_shrink).await
    }

    /// `may_shrink`: set if a proxy has refused a request's size, and the file can be sent again in other requests.
    async fn load(&self, may_shrink: &Cell<bool>) -> Outcome {
        let client = self.server.connect()?;
        let file = OpenFile::open(&self.file)?;
        let table = self.find_table(&client).await?;
        let (options, changed_ns) = (self.options(&table)?, file.changed_ns);
        let (source, notes) = file.read(&table, &self.sheet)?;
        notes.tell(self.skip_bad.is_some())?;
        let format = self.format.unwrap_or_else(|| self.found_format(&source));
        let told = KnownForms { encoding: self.encoding, numbers: self.numbers, dates: self.dates };
        let file = RowFile::new(source, format, table.clone(), (told, options))?;
        let journal = self.journal(&table, changed_ns, file.bytes());
        let (as_of, began_ms) =
            (AsOf::find(self.as_of.as_deref(), (changed_ns, journal.began_ms), &table)?, journal.began_ms);
        if self.dry_run {
            return output::print(file.describe()?);
        }
        file.remarks().iter().for_each(|remark| eprintln!("{remark}"));
        let rejects = self.skip_bad.as_ref().map(|path| Rejects::create(path, &self.file, format));
        let rejects = rejects.map(|rejects| notes.reject_into(rejects?)).transpose()?;
        let (progress, check) = (LoadProgress::new(file.bytes()), file.check.clone());
        let parameters = file.parameters().into_iter().chain(self.parameters()).collect();
        let limits = CutLimits {
            rows: self.batch_rows as usize,
            bytes: self.batch_bytes.map_or(BATCH_BYTES, |it| it.bytes().max(1)),
            row_bytes: ROW_BYTES,
        };
        let LoadRequests { cuts, rejected } =
            LoadRequests::read(file.into_rows(), Cutter::new(format, limits), check, rejects);
        let started = clock::instant();
        let (reached, is_too_large) = Default::default();
        let sender =
            Sender { client, load: self, format, parameters, as_of, began_ms, notes, progress, reached, is_too_large };
        let (totals, failure) = sender.send_all(cuts).await;
        // A load that its rows have failed is not taken up: the next one has other rows, or skips those.
        if failure.as_ref().map_or(totals.shed == 0, |failure| failure.exit == Exit::Failed) {
            journal.end();
        }
        let seconds = started.elapsed().as_secs_f64();
        sender.progress.finish();
        // Without a key, rows in other requests would count again.
        let can_repeat = changed_ns.is_some() && table.upsert_fingerprint.is_some() && self.batch_bytes.is_none();
        may_shrink.set(sender.is_too_large.get() && can_repeat);
        self.report(&sender, &table, totals, failure, &rejected, seconds).await
    }

    async fn report(
        &self,
        sender: &Sender<'_>,
        table: &Table,
        mut totals: Totals,
        failure: Option<CommandFailure>,
        rejected: &AtomicU64,
        seconds: f64,
    ) -> Outcome {
        let format = sender.format;
        if failure.is_none() || totals.rows() > 0 {
            output::print(totals.summary(seconds))?;
        }
        totals.remarks(format, table).iter().for_each(|remark| eprintln!("{}", output::visible(remark)));
        if let (rows @ 1.., Some(file)) = (rejected.load(Ordering::Relaxed), &self.skip_bad) {
            let (rows, file, flag) = (output::grouped(rows), file.display(), sender.as_of.flag());
            eprintln!(
                "rows that could not be read: {rows}; they are in {file} with the reasons, and can be loaded once repaired{flag}"
            );
        }
        match failure {
            Some(failure) => Err(failure),
            None if totals.shed > 0 => {
                let shed = output::grouped(totals.shed);
                let remedy = "run the same command again to send them; accepted rows are not counted twice";
                Err(CommandFailure::new(Exit::Refused, format!("{shed} rows were shed and not counted; {remedy}")))
            }
            None => {
                if !self.no_wait && totals.last_rows.wait(&sender.client, &self.table).await {
                    totals.outcome.finish(&sender.client, &self.table).await;
                    totals.outcome.summary().map(output::print).transpose()?;
                    totals.outcome.warnings(table).iter().for_each(|it| eprintln!("{}", output::visible(it)));
                }
                Ok(())
            }
        }
    }

    fn options(&self, table: &Table) -> Result<RowOptions, CommandFailure> {
        let mut options = RowOptions::new(self.partial);
        let set = self.set.iter().try_for_each(|(column, value)| options.set(table, column, value));
        set.map_err(|reason| CommandFailure::failed(format!("--set: {reason}")))?;
        Ok(options)
    }

    /// The same as parameters of a URL.
    fn parameters(&self) -> Option<String> {
        let mut url = Url::parse("http://holdfast").expect("it is an address");
        let set = self.set.iter().map(|(column, value)| (format!("set.{column}"), value.as_str()));
        url.query_pairs_mut().extend_pairs(set.chain(self.partial.then(|| ("partial".to_owned(), "true"))));
        url.query().filter(|query| !query.is_empty()).map(str::to_owned)
    }

    /// Nothing tells whether a stream is the one from before. Rows that are added up are recognised by their content alone.
    fn journal(&self, table: &Table, changed_ns: Option<i64>, bytes: Option<u64>) -> LoadJournal {
        let is_noted = changed_ns.is_some() && table.upsert_fingerprint.is_some() && !self.dry_run;
        let (terms, now_ms) = ((self, TableConfig::from(table), changed_ns, bytes), Clock::System.now_ms());
        match ingest_journal::usual_folder().filter(|_| is_noted) {
            Some(folder) => LoadJournal::begin(&folder, (&self.file, &format!("{terms:?}")), now_ms),
            None => LoadJournal::without_note(now_ms),
        }
    }

    /// The format by the file's name, or else by how it begins.
    fn found_format(&self, source: &Source) -> RowFormat {
        let name = self.file.to_string_lossy().to_lowercase();
        let name = name.strip_suffix(".gz").unwrap_or(&name);
        let is_json = [".ndjson", ".jsonl", ".json"].iter().any(|extension| name.ends_with(extension));
        if is_json || source.is_json() { RowFormat::Ndjson } else { RowFormat::Csv }
    }

    /// The table's definition, which decides how the file is read.
    async fn find_table(&self, client: &Client) -> Result<Arc<Table>, CommandFailure> {
        let path = format!("/api/v1/ingest/{}/columns", self.table);
        let (started, mut backoff) = (clock::instant(), FIRST_BACKOFF);
        let response = loop {
            match client.send(client.get(&path)).await {
                Err(failure) if failure.exit == Exit::Unreachable => {
                    if started.elapsed() + backoff > self.retry_for.duration().min(NEVER_REACHED) {
                        return Err(failure);
                    }
                    tokio::time::sleep(backoff).await;
                    backoff = (backoff * 2).min(LAST_BACKOFF);
                }
                answer => break answer?,
            }
        };
        let described: TableDescription = response.json().await.map_err(|error| client.unreachable(&error))?;
        described.table().map(Arc::new).map_err(CommandFailure::failed)
    }

    /// The `Idempotency-Key` of a request, from the load's name and options, the request's number and its rows.
    fn key(&self, cut: &Cut) -> String {
        let mut digest = Xxh3::new();
        digest.update(&(self.id.len() as u64).to_le_bytes());
        digest.update(self.id.as_bytes());
        // The same file may be of another merchant.
        self.parameters().into_iter().for_each(|parameters| digest.update(parameters.as_bytes()));
        digest.update(&cut.index.to_le_bytes());
        digest.update(&cut.body);
        format!("load-{:032x}", digest.digest128())
    }
}

/// Sends requests.
struct Sender<'a> {
    client: Client,
    load: &'a Ingest,
    format: RowFormat,
    /// What each request says of its rows.
    parameters: Vec<String>,
    as_of: AsOf,
    began_ms: i64,
    notes: SourceNotes,
    progress: LoadProgress,
    /// Whether the server has ever answered.
    reached: Cell<bool>,
    /// A proxy has refused a request for its size.
    is_too_large: Cell<bool>,
}

impl Sender<'_> {
    /// Sends all requests. Stops at the first failure, but waits for running requests, so that the totals are right.
    async fn send_all(
        &self,
        mut cuts: mpsc::Receiver<Result<LoadRequest, CommandFailure>>,
    ) -> (Totals, Option<CommandFailure>) {
        let mut totals = Totals::default();
        let mut failure = None;
        let mut under_way = FuturesUnordered::new();
        let (mut ended, mut is_held, mut asking) = (false, false, FuturesUnordered::new());
        loop {
            is_held &= !under_way.is_empty();
            let room = !ended && !is_held && failure.is_none() && under_way.len() < self.load.parallel as usize;
            if asking.is_empty() && totals.outcome.is_due() && !self.load.no_wait {
                asking.push(totals.outcome.ask(&self.client, &self.load.table));
            }
            let is_sending = room || !under_way.is_empty();
            let is_paced = !asking.is_empty() && totals.outcome.is_far_ahead();
            tokio::select! {
                cut = cuts.recv(), if room && !is_paced => match cut {
                    Some(Ok(LoadRequest { cut, is_suspect })) => {
                        is_held = is_suspect || goes_alone(&cut);
                        let as_of = self.as_of.parameters(&cut, self.began_ms);
                        under_way.push(self.send(cut, as_of));
                    }
                    Some(Err(error)) => failure = Some(error),
                    None => ended = true,
                },
                Some(outcome) = under_way.next() => match outcome {
                    Ok((acknowledged, bytes)) => {
                        let rows = acknowledged.accepted + acknowledged.duplicate;
                        let added = totals.add(acknowledged, self.load.parallel as usize);
                        failure = failure.or(added.err().map(CommandFailure::failed));
                        self.progress.sent(rows, bytes as u64);
                    }
                    Err(error) => failure = failure.or(Some(error)),
                },
                Some(answer) = asking.next(), if is_sending => {
                    totals.outcome.take(answer);
                }
                else => return (totals, failure),
            }
        }
    }

    /// Sends one request until it is acknowledged or refused.
    async fn send(&self, cut: Cut, as_of: Option<String>) -> Result<(Acknowledged, usize), CommandFailure> {
        let parameters: Vec<&str> = self.parameters.iter().chain(&as_of).map(String::as_str).collect();
        let path = format!("/api/v1/ingest/{}?{}", self.load.table, parameters.join("&"));
        let media = match self.format {
            RowFormat::Csv => "text/csv",
            RowFormat::Ndjson => "application/x-ndjson",
        };
        let key = self.load.key(&cut);
        let started = clock::instant();
        let mut backoff = FIRST_BACKOFF;
        // Rows accepted by earlier attempts, which the server then reports as duplicates.
        let (mut accepted, mut may_redirect) = (0, true);
        loop {
            let request = (self.client.post(&path))
                .header(CONTENT_TYPE, media)
                .header("Idempotency-Key", &key)
                .body(cut.body.clone());
            let answer = request.send().await;
            self.reached.set(self.reached.get() || answer.is_ok());
            let (pause, failure) = match answer {
                Ok(response) if response.status().is_success() => {
                    match response.json::<Acknowledged>().await {
                        Ok(mut acknowledged) => {
                            acknowledged.total_row = acknowledged.total_row.map(|line| cut.input_line(line));
                            acknowledged.duplicate = acknowledged.duplicate.saturating_sub(accepted);
                            accepted += acknowledged.accepted;
                            let is_late = started.elapsed() + backoff > self.load.retry_for.duration();
                            if acknowledged.shed == 0 || is_late {
                                acknowledged.accepted = accepted;
                                return Ok((acknowledged, cut.input_bytes));
                            }
                            let shed = output::grouped(acknowledged.shed);
                            (backoff, CommandFailure::new(Exit::Refused, format!("{shed} rows were shed")))
                        }
                        // The answer was cut off. Sending again shows the outcome.
                        Err(error) => (backoff, self.client.unreachable(&error)),
                    }
                }
                Ok(response) if is_temporary(response.status()) => {
                    let pause = retry_after(&response).unwrap_or(backoff);
                    (pause, refusal(response.status(), &read_problem(response).await))
                }
                Ok(response) => {
                    let (status, problem) = (response.status(), read_problem(response).await);
                    // A parallel request may have followed the redirect for all of them.
                    if self.client.follow_redirect(status, &problem)
                        || status == StatusCode::MISDIRECTED_REQUEST && may_redirect
                    {
                        may_redirect = false;
                        continue;
                    }
                    return Err(self.refused(&cut, status, &problem));
                }
                Err(error) if error.is_builder() => return Err(CommandFailure::failed(chain(&error))),
                Err(error) => (backoff, self.client.unreachable(&error)),
            };
            let retry_for = self.load.retry_for.duration();
            let patience = if self.reached.get() { retry_for } else { retry_for.min(NEVER_REACHED) };
            if started.elapsed() + pause > patience {
                return Err(failure);
            }
            self.progress.waiting(&failure.message);
            tokio::time::sleep(pause).await;
            self.progress.going_on();
            backoff = (backoff * 2).min(LAST_BACKOFF);
        }
    }

    /// A final refusal, with the line in the file.
    fn refused(&self, cut: &Cut, status: StatusCode, problem: &ServerProblem) -> CommandFailure {
        let mut failure = refusal(status, problem);
        if status == StatusCode::PAYLOAD_TOO_LARGE && problem.code.is_empty() {
            self.is_too_large.set(true);
            failure.message = match goes_alone(cut) {
                true => "a proxy refuses requests of this size. Raise its limit, or use --batch-bytes 900KiB",
                false => "a proxy refuses requests of this size. Raise its limit, and run the same command again",
            }
            .into();
        }
        if problem.code == "idempotency-key-reused" {
            failure.message = "this file was loaded before, and read in another way. To load it again, use --id NAME; a table that adds \
                               all rows up then has both readings"
                .into();
        }
        if let Some(line) = problem.line {
            let position = self.notes.place(cut.input_line(line));
            let batch = format!(
                "no row of this request was counted ({} rows from line {}, request {}); to load the others, use --skip-bad FILE",
                output::grouped(cut.rows as u64),
                cut.first_line(),
                cut.index + 1
            );
            failure.message = format!("{position}: {}\n{batch}", problem.row_fault());
        }
        failure
    }
}

/// If a proxy refuses such a first request for its size, no other is counted, and all may be cut in another way.
fn goes_alone(cut: &Cut) -> bool {
    cut.index == 0 && cut.body.len() > PROXY_BYTES
}

/// Whether the same request may succeed later.
fn is_temporary(status: StatusCode) -> bool {
    status == StatusCode::TOO_MANY_REQUESTS || status == StatusCode::REQUEST_TIMEOUT || status.is_server_error()
}

fn retry_after(response: &Response) -> Option<Duration> {
    let seconds = response.headers().get(RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()?;
    Some(Duration::from_secs(seconds).min(LAST_BACKOFF))
}
