//! `holdfast init SOURCE`: looks at a database, a topic or a file, and writes a configuration that counts its rows.
//!
//! Invariant: what is written passes `config check`, and has no password. Every guess, and all that is left out, is told. The source is
//! only read.

mod address;
mod cancelled;
mod collation;
mod dashboard;
mod database;
mod declared;
mod evidence;
mod family;
mod file;
mod line_totals;
mod meaning;
mod messages;
#[cfg(feature = "drivers")]
mod mysql;
mod names;
mod of_database;
mod postgres;
mod profile;
mod proposal;
pub mod prove;
mod report;
mod report_tables;
mod roles;
mod sales_query;
mod schema;
mod server_zone;
mod shop;
#[cfg(test)]
mod shop_tests;
mod spare;
mod survey;
mod text;
mod topic;
mod unconfirmed;
mod unsure;

use std::collections::BTreeSet;
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use encoding_rs::Encoding;
use holdfast_capture::capture_service::check_source;
use holdfast_capture::source_settings::{SourceKind, captured_tables};
use holdfast_config::{ConfigFile, Layers, Loaded};
use holdfast_gate::parse::date_form::DateOrder;
use holdfast_gate::parse::file_form::KnownForms;
use holdfast_gate::parse::number_form::NumberForm;
use holdfast_model::window::Calendar;

use self::address::DatabaseAddress;
use self::database::CaptureAccess;
use self::file::FileHints;
use self::of_database::DatabaseInit;
use self::postgres::PostgresDatabase;
use self::proposal::{ColumnChoices, TableProposal};
use self::survey::keep_columns;
use self::text::shell_word;
use self::topic::{TopicAccess, TopicFlags};
use super::failure::{CommandFailure, Exit};
use super::{Outcome, output};

/// Write a configuration for a database, a Kafka topic or a file: columns, key, merchant, time, a first metric and a dashboard.
///
/// Each guess is printed with the flag that overrides it. Flags name a parent table's column as TABLE.COLUMN. A database's password is read from HOLDFAST_DB_PASSWORD, or from
/// --password-file; it is never written to the configuration.
#[derive(Debug, Args)]
pub struct Init {
    /// mysql://user@host:3306/database, postgres://user@host:5432/database, kafka://host:9092/topic, or a file: CSV, JSON, a workbook or Parquet.
    source: String,
    /// A table of the database to take whole; may be repeated [default: what the dashboard needs of the one that looks most like sales]. For a file: the name of its table.
    #[arg(long, value_name = "NAME")]
    table: Vec<String>,
    #[command(flatten)]
    choices: ColumnChoices,
    /// Where days begin, and the zone of times without one, such as Europe/Berlin [default: UTC].
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// The configuration to write; - prints it.
    #[arg(long, default_value = "holdfast.toml", value_name = "FILE")]
    output: PathBuf,
    /// Replace that file, if it is there.
    #[arg(long)]
    force: bool,
    /// A file with your own query of the sales, in the database's dialect: one row for each sale, or grouped by seller and day. --merchant, --time, --amount and --currency then name its columns.
    #[arg(long, value_name = "FILE", help_heading = "Databases", conflicts_with_all = OF_FILES)]
    sql: Option<PathBuf>,
    /// A file with the database's password.
    #[arg(long, value_name = "FILE", help_heading = "Databases", conflicts_with_all = OF_FILES)]
    password_file: Option<PathBuf>,
    /// Encrypt the connection, and check the server's certificate.
    #[arg(long, help_heading = "Databases", conflicts_with_all = OF_FILES)]
    tls: bool,
    /// A PEM file with the authority of that certificate, if it is a private one.
    #[arg(long, value_name = "FILE", help_heading = "Databases", requires = "tls")]
    tls_roots: Option<PathBuf>,
    /// The sheet of a workbook; may be repeated [default: the visible one with most columns, and those like it].
    #[arg(long, value_name = "NAME", help_heading = "Files")]
    sheet: Vec<String>,
    /// The order of dates like 03/04/2026, if the file is ambiguous.
    #[arg(long, help_heading = "Files")]
    dates: Option<DateOrder>,
    /// The decimal mark, if the file is ambiguous: point for 1,234.50, comma for 1.234,50.
    #[arg(long, help_heading = "Files")]
    numbers: Option<NumberForm>,
    /// The encoding of a CSV file, such as gbk or windows-1252 [default: found in the file].
    #[arg(long, value_parser = super::ingest::encoding, help_heading = "Files")]
    encoding: Option<&'static Encoding>,
    #[command(flatten)]
    topic: TopicFlags,
}

const OF_FILES: [&str; 4] = ["sheet", "dates", "numbers", "encoding"];

/// A configuration, and what is to be said with it.
#[derive(Default)]
struct Draft {
    cluster: String,
    /// Those that `tables` do not give: the source, and all of a report.
    sections: String,
    tables: Vec<TableProposal>,
    remarks: Vec<String>,
    /// The dashboard's heading, if it is unconfirmed.
    warning: Option<dashboard::Wording>,
}

impl Init {
    pub async fn run(self) -> Outcome {
        Calendar::new(self.zone()).map_err(|error| usage(format!("--timezone: {error}")))?;
        if !self.force && !self.prints() && self.output.exists() {
            return Err(self.is_there());
        }
        of_database::refuse_beside_sql(&self)?;
        if self.sql.is_some()
            && (self.source.starts_with("kafka://") || DatabaseAddress::parse(&self.source).map_err(usage)?.is_none())
        {
            return Err(usage("--sql is for databases, whose address begins with mysql:// or postgres://"));
        }
        if let Some(address) = self.source.strip_prefix("kafka://") {
            return self.for_topic(TopicAccess::new(address, &self)?).await;
        }
        if self.topic != TopicFlags::default() {
            return Err(usage("--unit, --registry and --sasl are for topics, whose address begins with kafka://"));
        }
        match DatabaseAddress::parse(&self.source).map_err(usage)? {
            Some(address) => self.for_database(address).await,
            None => self.for_file(),
        }
    }

    fn zone(&self) -> &str {
        self.timezone.as_deref().unwrap_or("UTC")
    }

    fn prints(&self) -> bool {
        self.output.as_os_str() == "-"
    }

    fn for_file(&self) -> Outcome {
        if self.password_file.is_some() || self.tls {
            return Err(usage(
                "--password-file and --tls are for databases, whose address begins with mysql:// or postgres://",
            ));
        }
        let path = Path::new(&self.source);
        let name = match self.table.as_slice() {
            [] => file::table_name(path),
            [name] => name.clone(),
            _ => return Err(usage("a file has one table, so --table can be given once")),
        };
        let told = KnownForms { encoding: self.encoding, numbers: self.numbers, dates: self.dates };
        let hints = FileHints { sheets: &self.sheet, told, zone: self.zone(), choices: &self.choices };
        let (mut survey, flags) = file::survey(path, name, &hints)?;
        keep_columns(&mut [&mut survey], &self.choices.keep).map_err(CommandFailure::failed)?;
        let table = TableProposal::new(survey, &self.choices).map_err(CommandFailure::failed)?;
        let ingest = format!("holdfast ingest {} {}{flags}", table.name, shell_word(&self.source));
        let draft = Draft { cluster: table.name.clone(), tables: vec![table], ..Draft::default() };
        let loaded = self.write(&draft)?;
        self.say(&format!("{}{}", self.summary(&draft), self.next_commands(&draft, &loaded, None, Some(ingest))))
    }

    fn refuse_file_flags(&self) -> Outcome {
        if !self.sheet.is_empty() || self.dates.is_some() || self.numbers.is_some() || self.encoding.is_some() {
            return Err(usage("--sheet, --dates, --numbers and --encoding are for files"));
        }
        Ok(())
    }

    async fn for_topic(&self, access: TopicAccess) -> Outcome {
        self.refuse_file_flags()?;
        if self.table.len() > 1 {
            return Err(usage("for a topic, --table can be given once; add further tables to the configuration"));
        }
        let told = KnownForms { encoding: None, numbers: Some(NumberForm::Point), dates: None };
        let hints = FileHints { sheets: &[], told, zone: self.zone(), choices: &self.choices };
        let (sample, wanted) = (access.sample().await?, self.table.first().map(String::as_str));
        let sampled = messages::survey((&access.topic, sample), wanted, self.topic.units(), &hints);
        let mut sampled = sampled.map_err(CommandFailure::failed)?;
        keep_columns(&mut [&mut sampled.survey], &self.choices.keep).map_err(CommandFailure::failed)?;
        let table = TableProposal::new(sampled.survey.clone(), &self.choices).map_err(CommandFailure::failed)?;
        let source = access.source(&sampled, &table);
        let mut draft =
            Draft { cluster: table.name.clone(), sections: source, tables: vec![table], ..Draft::default() };
        let loaded = self.write(&draft)?;
        let source = &loaded.config.sources[0];
        let tables = captured_tables(source, &loaded.catalog).expect("the configuration was checked");
        let checked = check_source(source, None, &tables, &loaded.config.capture).await;
        draft.remarks.extend(checked.iter().flat_map(|(_, advice)| advice.clone()));
        self.say(&format!("{}{}", self.summary(&draft), self.next_commands(&draft, &loaded, None, None)))?;
        checked
            .map(drop)
            .map_err(|error| CommandFailure::failed(format!("capture cannot start yet: {}", error.to_text())))
    }

    async fn for_database(&self, address: DatabaseAddress) -> Outcome {
        self.refuse_file_flags()?;
        // The configuration may be written to another folder.
        let absolute =
            |file: &Option<PathBuf>| file.as_ref().map(|file| std::path::absolute(file).unwrap_or(file.clone()));
        let access = CaptureAccess::new(address, absolute(&self.password_file), self.tls, absolute(&self.tls_roots))?;
        match access.settings.kind {
            SourceKind::Postgres => {
                DatabaseInit { init: self, database: PostgresDatabase::connect(&access).await?, access: &access }
                    .run()
                    .await
            }
            #[cfg(feature = "drivers")]
            _ => {
                DatabaseInit { init: self, database: mysql::MysqlDatabase::connect(&access).await?, access: &access }
                    .run()
                    .await
            }
            #[cfg(not(feature = "drivers"))]
            _ => Err(CommandFailure::failed(holdfast_tiers::MissingDriver("MySQL").to_string())),
        }
    }

    fn text(&self, draft: &Draft) -> String {
        text::configuration(&draft.cluster, self.zone(), &draft.sections, &draft.tables, draft.warning)
    }

    /// Checks the configuration as `up` will.
    fn load(&self, draft: &Draft) -> Result<Loaded, CommandFailure> {
        let file = ConfigFile { file: self.output.clone(), text: self.text(draft) };
        Loaded::new(Layers::new(Some(file), [])).map_err(|error| {
            CommandFailure::new(Exit::InvalidConfig, format!("nothing was written, since it would not run: {error}"))
        })
    }

    fn write(&self, draft: &Draft) -> Result<Loaded, CommandFailure> {
        let (loaded, text) = (self.load(draft)?, self.text(draft));
        if self.prints() {
            return output::print(text).map(|()| loaded);
        }
        let mut options = fs::File::options();
        options.write(true).create(true).truncate(true).create_new(!self.force);
        match options.open(&self.output).and_then(|mut file| file.write_all(text.as_bytes())) {
            Ok(()) => Ok(loaded),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(self.is_there()),
            Err(error) => Err(CommandFailure::failed(format!("cannot write {}: {error}", self.output.display()))),
        }
    }

    fn is_there(&self) -> CommandFailure {
        let file = self.output.display();
        CommandFailure::failed(format!("{file} is there already; --force replaces it, and --output names another file"))
    }

    fn wrote(&self) -> String {
        if self.prints() { String::new() } else { format!("wrote {}\n", self.output.display()) }
    }

    fn summary(&self, draft: &Draft) -> String {
        [self.wrote(), draft.tables.iter().map(text::summary).collect(), self.remarks(draft)].concat()
    }

    fn remarks(&self, draft: &Draft) -> String {
        let zone = "days begin in UTC, and times without a zone are read as UTC; --timezone names another, and a data folder keeps it";
        let zone = self.timezone.is_none().then_some(zone);
        let of_tables = draft.tables.iter().flat_map(|table| &table.remarks);
        let keep = draft.tables.iter().any(|table| table.withholds_columns).then_some(
            "secrets and personal data are only guessed, so check the columns; --keep COLUMN takes one that is left out",
        );
        let mut seen = BTreeSet::new();
        let remarks = of_tables.chain(&draft.remarks).map(String::as_str).chain(keep).chain(zone);
        let remarks: Vec<&str> = remarks.filter(|remark| seen.insert(*remark)).collect();
        if remarks.is_empty() { String::new() } else { format!("\nGood to know:\n  - {}\n", remarks.join("\n  - ")) }
    }

    fn config_word(&self) -> String {
        if self.prints() { "FILE".into() } else { shell_word(&self.output.to_string_lossy()) }
    }

    fn next_commands(&self, draft: &Draft, loaded: &Loaded, before: Option<String>, load: Option<String>) -> String {
        let revenue = text::revenue_query(&draft.tables[0]).filter(|_| load.is_none());
        let queries = revenue.into_iter().chain(draft.tables.iter().map(text::rows_query));
        let queries = queries.map(|sql| format!("holdfast query \"{}\"", sql.replace('"', "\\\"")));
        self.next_with(draft, loaded, before, load.into_iter().chain(queries).collect())
    }

    /// `then`: the commands for another terminal.
    fn next_with(&self, draft: &Draft, loaded: &Loaded, before: Option<String>, then: Vec<String>) -> String {
        let up = format!("holdfast up --config {} --data {}-data", self.config_word(), draft.cluster);
        let first: Vec<String> = before.into_iter().chain([up]).collect();
        let page = match loaded.config.dashboards.is_empty() {
            true => String::new(),
            false => format!("and in a browser:\n  http://{}/dashboard\n", loaded.config.http.listen),
        };
        format!("\nNext:\n  {}\nand in another terminal:\n  {}\n{page}", first.join("\n  "), then.join("\n  "))
    }

    fn say(&self, text: &str) -> Outcome {
        if !self.prints() {
            return output::print_data(text);
        }
        eprint!("{}", output::visible(text));
        Ok(())
    }
}

fn usage(message: impl Into<String>) -> CommandFailure {
    CommandFailure::new(Exit::Usage, message)
}
