//! `holdfast init` for a database: from the user's own query, or from a guess that it shows as one.
//!
//! Invariant: what is unsure is asked in a terminal. Elsewhere it is printed, and the dashboard says so.

use std::collections::BTreeMap;
use std::io::{BufRead, IsTerminal};

use holdfast_capture::rows::cell::ZeroDates;
use holdfast_capture::rows::table_names::TableName;
use holdfast_config::Loaded;
use holdfast_model::window::Calendar;
use holdfast_runtime::clock::Clock;

use super::database::{CaptureAccess, ShopGuess, SourceDatabase};
use super::proposal::{ColumnChoices, TableProposal};
use super::report::Report;
use super::report::definitions::ReportDefinitions;
use super::report::shape::ReportShape;
use super::report_tables::{self, ReportTables, TrialResult};
use super::schema::ShopSchema;
use super::shop::ShopProposal;
use super::text::{self, shell_word};
use super::unconfirmed::{UnconfirmedMark, UnconfirmedParts};
use super::unsure::{self, GuessFlag, UnsureGuess};
use super::{Draft, Init, collation, names, usage};
use crate::failure::CommandFailure;
use crate::{Outcome, output};

const ZERO_DATES_NOTE: &str = "a zero date may change the query's figures, so a row with one makes answers not exact. \
    If there are such rows, leave them out with `> '0000-00-00'` in each `where` that reads their table, and run init again";

pub struct DatabaseInit<'a, D> {
    pub init: &'a Init,
    pub database: D,
    pub access: &'a CaptureAccess,
}

fn indented(query: &str) -> String {
    query.lines().map(|line| format!("  {line}\n")).collect()
}

/// `None`: the guess is right.
fn ask(UnsureGuess { flag, reason }: &UnsureGuess) -> Result<Option<String>, CommandFailure> {
    eprint!(
        "\nUnsure: {}.\nPress Enter if that is right, or name {} as for {}: ",
        output::visible(reason),
        flag.names_what(),
        flag.name()
    );
    let mut answer = String::new();
    match std::io::stdin().lock().read_line(&mut answer) {
        Ok(1..) => Ok(Some(answer.trim().to_owned()).filter(|answer| !answer.is_empty())),
        _ => Err(CommandFailure::failed("no answer came, so nothing was written")),
    }
}

impl<D: SourceDatabase> DatabaseInit<'_, D> {
    pub async fn run(mut self) -> Outcome {
        let Some(file) = &self.init.sql else { return self.guessed().await };
        let report = report_tables::read_report(file, self.access.settings.kind)?;
        let qualified: Vec<String> =
            report.tables().iter().filter_map(|it| Some(format!("{}.{}", it.database.as_ref()?, it.table))).collect();
        let has_unqualified = qualified.len() < report.tables().len();
        let name = self.database.name(if has_unqualified { &[] } else { &qualified }).await?;
        let tables = report_tables::find(&mut self.database, &report, &name, BTreeMap::new()).await?;
        let shape = ReportShape::new(&report, &tables.tables, &self.init.choices);
        let shape = shape.map_err(|reason| CommandFailure::failed(format!("{}: {reason}", file.display())))?;
        self.write_report(&name, &shape, &tables, UnconfirmedParts::default()).await
    }

    async fn guessed(&mut self) -> Outcome {
        let name = self.database.name(&self.init.table).await?;
        let (ShopGuess { schema, shop, query }, unsure) = self.confirmed(&name).await?;
        let unconfirmed = UnconfirmedParts::new(unsure);
        let server = self.access.settings.kind;
        let report = query.as_ref().and_then(|query| Report::parse(&query.text(&schema, &name, server), server).ok());
        let known = BTreeMap::from([(name.clone(), schema.clone())]);
        let tables = match &report {
            Some(report) => report_tables::find(&mut self.database, report, &name, known).await.ok(),
            None => None,
        };
        let shape = report.as_ref().zip(tables.as_ref());
        let shape =
            shape.and_then(|(report, found)| ReportShape::new(report, &found.tables, &ColumnChoices::default()).ok());
        match shape.as_ref().zip(tables.as_ref()) {
            Some((shape, tables)) if query.is_some_and(|query| query.needs_view) => {
                self.write_report(&name, shape, tables, unconfirmed).await
            }
            _ => {
                self.write_proposal(&name, &schema, shop.map_err(CommandFailure::failed)?, shape.as_ref(), unconfirmed)
                    .await
            }
        }
    }

    /// Each flag is asked for once.
    async fn confirmed(&mut self, name: &str) -> Result<(ShopGuess, Vec<UnsureGuess>), CommandFailure> {
        let (mut named, mut choices, mut asked) = (self.init.table.clone(), self.init.choices.clone(), Vec::new());
        let can_ask = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
        'guess: loop {
            let guess = self.database.propose(name, &named, &choices).await?;
            let mut unsure = unsure::find(&guess.schema, guess.query.as_ref(), &choices, !named.is_empty());
            unsure.retain(|it| !asked.contains(&it.flag) && (guess.shop.is_ok() || guess.query.is_some()));
            if !can_ask || unsure.is_empty() {
                return Ok((guess, unsure));
            }
            let query =
                guess.query.iter().map(|query| indented(&query.text(&guess.schema, name, self.access.settings.kind)));
            eprint!(
                "{}",
                output::visible(
                    &query.map(|query| format!("\nThe revenue seems to be:\n\n{query}")).collect::<String>()
                )
            );
            for doubt in &unsure {
                asked.push(doubt.flag);
                let Some(answer) = ask(doubt)? else { continue };
                match doubt.flag {
                    GuessFlag::Table => named = vec![answer],
                    GuessFlag::Merchant => choices.merchant = Some(answer),
                    GuessFlag::Amount => choices.amount = Some(answer),
                    GuessFlag::Where => choices.filter = Some(answer),
                }
                continue 'guess;
            }
            return Ok((guess, Vec::new()));
        }
    }

    fn cluster(&self, name: &str) -> String {
        names::plain_name(self.access.database.as_deref().unwrap_or(name), "shop")
    }

    /// The query, unless it is the user's own, and its trial result. Adds the differences that the database shows.
    async fn shown(&mut self, name: &str, shape: &ReportShape<'_>, unconfirmed: &mut UnconfirmedParts) -> String {
        let (calendar, now_us) =
            (Calendar::new(self.init.zone()).expect("it was checked"), Clock::System.now_ms() * 1_000);
        let server = self.database.zone().await.ok();
        let server = server.as_ref();
        let zone = server.map_or_else(|| calendar.name().to_owned(), |server| server.setting(&calendar, now_us));
        let TrialResult { sentence: trial, left_out } =
            report_tables::trial(&mut self.database, shape, name, &zone).await;
        let difference = server.and_then(|server| server.difference(&calendar, now_us));
        let inaccuracy = server.and_then(|server| server.inaccuracy(&calendar, now_us));
        // Whoever names a zone wants its days.
        let notes = difference.iter().filter(|_| self.init.timezone.is_some()).chain(&inaccuracy);
        let trial = notes.fold(trial, |trial, note| format!("{trial}\nnote: {note}"));
        let difference = difference.filter(|_| self.init.timezone.is_none());
        let difference = difference.map(|it| format!("{it}; --timezone names the shop's zone"));
        if self.init.sql.is_some() {
            unconfirmed.add_differences(Vec::from_iter(difference));
            unconfirmed.add_warnings(left_out);
            return format!("\n{trial}\n");
        }
        // In a guess, a row without a time is one that was not paid yet.
        unconfirmed.add_warnings(difference);
        format!(
            "\nThe revenue, as a query that you can edit and give to --sql:\n\n{}\n{trial}\n",
            indented(&shape.report.written)
        )
    }

    async fn write_proposal(
        &mut self,
        name: &str,
        schema: &ShopSchema,
        ShopProposal { tables, mut remarks }: ShopProposal,
        shape: Option<&ReportShape<'_>>,
        mut unconfirmed: UnconfirmedParts,
    ) -> Outcome {
        let (places, tables): (Vec<usize>, Vec<TableProposal>) = tables.into_iter().unzip();
        let named =
            |places: &[usize]| places.iter().map(|at| TableName::new(name, schema.name(*at))).collect::<Vec<_>>();
        let (names, grants) = (named(&places), self.database.grants(&named(&schema.with_cascading(&places))));
        let mut texts = Vec::new();
        for (name, table) in names.iter().zip(&tables) {
            texts.extend(collation::captured(table, self.database.collations(name).await?));
        }
        let entries: Vec<_> = names.iter().zip(tables.iter().map(|table| table.name.as_str())).collect();
        remarks.extend(collation::mismatch(&texts));
        let source = collation::section(&texts, &mut remarks) + &text::source(self.access, &entries, &grants);
        let shown = match shape {
            Some(shape) => self.shown(name, shape, &mut unconfirmed).await,
            None => String::new(),
        };
        let warning = unconfirmed.mark().and_then(UnconfirmedMark::heading);
        let mut draft = Draft { cluster: self.cluster(name), sections: source, tables, remarks, warning };
        let loaded = self.init.write(&draft)?;
        let readiness = self.readiness(&loaded, &mut draft).await;
        let (summary, next) =
            (self.init.summary(&draft), self.init.next_commands(&draft, &loaded, self.access.export(), None));
        self.init.say(&format!("{summary}{}{shown}{}{next}", rights(&grants), unconfirmed.lines()))?;
        readiness
    }

    async fn write_report(
        &mut self,
        name: &str,
        shape: &ReportShape<'_>,
        tables: &ReportTables,
        mut unconfirmed: UnconfirmedParts,
    ) -> Outcome {
        let (init, cluster, grants) = (self.init, self.cluster(name), self.database.grants(&tables.granted));
        let access = self.access;
        // In a guess, a row without a time is one that was not paid yet.
        let refuses_zero_dates = init.sql.is_some() && shape.zero_dates().captured_as == ZeroDates::Unreadable;
        let draft_of = |definitions: &ReportDefinitions<'_>, mark| {
            let entries: Vec<_> =
                definitions.tables.iter().map(|table| (&table.read.name, table.name.as_str())).collect();
            let mut remarks = shape.remarks.notes.clone();
            let collation = collation::section(&definitions.collated_columns(), &mut remarks);
            let mut source = text::source(access, &entries, &grants);
            if refuses_zero_dates {
                source += &text::setting("zero_dates", "\"unreadable\"".into(), "The query may tell them from null.");
                remarks.push(ZERO_DATES_NOTE.into());
            }
            let sections = [collation, source, definitions.sections(mark)].concat();
            Draft { cluster: cluster.clone(), sections, remarks, ..Draft::default() }
        };
        let check = |definitions: &ReportDefinitions<'_>| {
            init.load(&draft_of(definitions, None)).map(drop).map_err(|it| it.message)
        };
        let definitions = ReportDefinitions::new(shape, check)
            .map_err(|reason| CommandFailure::new(crate::failure::Exit::InvalidConfig, reason))?;
        let mut differences = shape.remarks.differences_in(&Calendar::new(init.zone()).expect("it was checked"));
        differences.extend(collation::mismatch(&definitions.collated_columns()));
        let mut roundings = shape.remarks.roundings.clone();
        // A guess is no query that the user has numbers from.
        if init.sql.is_some() {
            unconfirmed.add_differences(std::mem::take(&mut differences));
            unconfirmed.add_warnings(std::mem::take(&mut roundings));
        }
        let shown = self.shown(name, shape, &mut unconfirmed).await;
        let mut draft = draft_of(&definitions, unconfirmed.mark());
        draft.remarks.extend(differences.into_iter().chain(roundings).chain(definitions.remarks()));
        let loaded = init.write(&draft)?;
        let readiness = self.readiness(&loaded, &mut draft).await;
        let captured: Vec<_> = definitions
            .tables
            .iter()
            .map(|it| (it.name.clone(), it.columns.iter().map(|it| &it.name).collect()))
            .collect();
        let roles = report_tables::summary(shape, &captured, &definitions.name);
        let (wrote, remarks) = (init.wrote(), init.remarks(&draft));
        let next = init.next_with(&draft, &loaded, self.access.export(), vec![self.prove_command(&definitions)]);
        init.say(&format!("{wrote}\n{roles}{remarks}{}{shown}{}{next}", rights(&grants), unconfirmed.lines()))?;
        readiness
    }

    fn prove_command(&self, definitions: &ReportDefinitions<'_>) -> String {
        let Some(file) = &self.init.sql else {
            return format!(
                "holdfast query \"select * from {}_day order by window_start desc limit 20\"",
                definitions.name
            );
        };
        let ColumnChoices { merchant, time, amount, currency, .. } = &self.init.choices;
        let flags = [("merchant", merchant), ("time", time), ("amount", amount), ("currency", currency)];
        let flags: String = flags
            .iter()
            .filter_map(|(flag, value)| Some(format!(" --{flag} {}", shell_word(value.as_ref()?))))
            .collect();
        format!("holdfast prove {} --config {}{flags}", shell_word(&file.to_string_lossy()), self.init.config_word())
    }

    /// Adds the server's advice to the draft. An error says why capture cannot start.
    async fn readiness(&self, loaded: &Loaded, draft: &mut Draft) -> Outcome {
        let readiness = self.access.check(loaded).await;
        draft.remarks.extend(readiness.iter().flatten().cloned().chain(self.access.remark()));
        readiness.map(drop).map_err(|reason| {
            let doctor = format!("holdfast doctor --config {}", self.init.config_word());
            CommandFailure::failed(format!("capture cannot start yet: {reason}\n`{doctor}` checks again"))
        })
    }
}

fn rights(grants: &[String]) -> String {
    format!("\nCapture needs these rights:\n  {}\n", grants.join("\n  "))
}

/// With a query, these would have to change it.
pub fn refuse_beside_sql(init: &Init) -> Outcome {
    let ColumnChoices { key, filter, keep, .. } = &init.choices;
    if init.sql.is_some() && (!init.table.is_empty() || key.is_some() || filter.is_some() || !keep.is_empty()) {
        return Err(usage(
            "--table, --key, --where and --keep cannot be given with --sql: the query says what is read",
        ));
    }
    Ok(())
}
