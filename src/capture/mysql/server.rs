//! Checks that a server's settings put every change into its log, and says what to change if not. Pure.
//!
//! Invariant: one error lists everything that is wrong, each with the value to set.

use std::collections::HashMap;

use holdfast_model::units::Millis;

use super::replication::Replication;
use crate::blocking_error::{BlockingError, BlockingErrorKind};
use crate::rows::table_names::{NameCase, TableName};

/// Their logs differ in some events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flavour {
    MySql,
    MariaDb,
}

/// What the checks need to know of a server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Facts {
    /// `show global variables`, in lower case.
    pub variables: HashMap<String, String>,
    pub tables: Vec<TableFacts>,
    /// `Binlog_Do_DB` and `Binlog_Ignore_DB`.
    pub only_databases: String,
    pub ignored_databases: String,
    pub replication: Replication,
}

/// What the checks need to know of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableFacts {
    pub name: TableName,
    pub engine: String,
}

impl Facts {
    fn get(&self, name: &str) -> &str {
        self.variables.get(name).map_or("", String::as_str)
    }

    pub fn flavour(&self) -> Flavour {
        let is_maria =
            self.get("version").to_lowercase().contains("mariadb") || self.variables.contains_key("gtid_domain_id");
        if is_maria { Flavour::MariaDb } else { Flavour::MySql }
    }

    /// Kind and version for people.
    pub fn product(&self) -> String {
        let name = match self.flavour() {
            Flavour::MySql => "MySQL",
            Flavour::MariaDb => "MariaDB",
        };
        format!("{name} {}", self.get("version"))
    }

    /// Major and minor version.
    pub fn version(&self) -> (u32, u32) {
        let mut numbers = self.get("version").split('.').map(|part| {
            let end = part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len());
            part[..end].parse().unwrap_or(0)
        });
        (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
    }

    /// Distinguishes this server from others.
    pub fn identity(&self) -> String {
        match self.get("server_uuid") {
            "" => format!("server_id {}", self.get("server_id")),
            uuid => uuid.to_owned(),
        }
    }

    pub fn server_id(&self) -> u32 {
        self.get("server_id").parse().unwrap_or(0)
    }

    /// Does every transaction have a GTID? For MySQL only.
    pub fn has_gtids(&self) -> bool {
        self.is_on("gtid_mode")
    }

    fn is_on(&self, name: &str) -> bool {
        ["on", "1"].contains(&self.get(name).to_lowercase().as_str())
    }

    /// `lower_case_table_names`: 0 on Linux, unless it was changed.
    pub fn name_case(&self) -> NameCase {
        if matches!(self.get("lower_case_table_names"), "" | "0") { NameCase::Matters } else { NameCase::Ignored }
    }

    /// Does its log have the changes that it replicates?
    pub fn logs_replicated(&self) -> bool {
        self.is_on("log_slave_updates") || self.is_on("log_replica_updates")
    }

    /// Only MariaDB keeps a trace of that. A Galera node has the trace, and is up to date without a channel.
    pub fn has_been_replica(&self) -> bool {
        self.replication.is_configured() || !self.get("gtid_slave_pos").is_empty() && !self.is_on("wsrep_on")
    }

    fn may_be_replica(&self) -> bool {
        !self.get("gtid_slave_pos").is_empty() || self.is_on("read_only") || self.replication.is_configured()
    }

    /// May a foreign key change the rows of a locked table? From 8.0 on MySQL's clients wait, but not its replication threads.
    pub fn cascades_pass_locks(&self) -> bool {
        self.flavour() == Flavour::MySql && (self.version() < (8, 0) || self.may_be_replica())
    }

    /// The query for the servers that it replicates.
    pub fn replica_query(&self) -> &'static str {
        match self.flavour() {
            Flavour::MariaDb => "show all slaves status",
            Flavour::MySql if self.version() >= (8, 4) => "show replica status",
            Flavour::MySql => "show slave status",
        }
    }

    /// MySQL 9.7 changes rows itself where a foreign key cascades, and logs that, unless the storage engine is to do it.
    pub fn logs_cascades(&self) -> bool {
        self.variables.contains_key("innodb_native_foreign_keys") && !self.is_on("innodb_native_foreign_keys")
    }

    /// The query for the log's end.
    pub fn log_end_query(&self) -> &'static str {
        let renamed = self.flavour() == Flavour::MySql && self.version() >= (8, 2);
        if renamed { "show binary log status" } else { "show master status" }
    }

    /// How long the server keeps its log; `None`: forever.
    fn retention_seconds(&self) -> Option<f64> {
        if self.get("binlog_expire_logs_auto_purge").eq_ignore_ascii_case("off") {
            return None;
        }
        let seconds: f64 = self.get("binlog_expire_logs_seconds").parse().unwrap_or(0.0);
        let days: f64 = self.get("expire_logs_days").parse().unwrap_or(0.0);
        [seconds, days * 86_400.0].into_iter().find(|kept| *kept > 0.0)
    }
}

/// Checks a server. `server_id` is the id with which holdfast reads its log.
pub fn check(facts: &Facts, server_id: u32, log_kept: Millis) -> Result<(), BlockingError> {
    let mut wrong = Vec::new();
    let (oldest, name) = match facts.flavour() {
        Flavour::MySql => ((5, 7), "MySQL"),
        Flavour::MariaDb => ((10, 4), "MariaDB"),
    };
    if facts.version() < oldest {
        wrong.push(format!("{name} {} is older than {}.{}", facts.get("version"), oldest.0, oldest.1));
    }
    for (variable, needed, is_needed) in [
        ("log_bin", "ON", true),
        ("binlog_format", "ROW", true),
        ("binlog_row_image", "FULL", true),
        ("log_bin_compress", "OFF", false),
        // Rows in a table's old form would follow the statement that alters it.
        ("binlog_alter_two_phase", "OFF", false),
    ] {
        let found = facts.variables.get(variable).map(String::as_str);
        let is_on = |value: &str| match value {
            "1" => "ON".to_owned(),
            "0" => "OFF".to_owned(),
            _ => value.to_uppercase(),
        };
        if found.map_or(is_needed, |found| is_on(found) != needed) {
            wrong.push(format!("set {variable}='{needed}' (it is '{}')", found.unwrap_or("not there")));
        }
    }
    // MySQL 8.0 then writes updates with the header of one format and the type of another.
    if facts.is_on("log_bin_use_v1_row_events") && !facts.get("binlog_row_value_options").is_empty() {
        wrong.push("set log_bin_use_v1_row_events='OFF': with binlog_row_value_options, updates are unreadable".into());
    }
    if facts.get("server_id").parse() == Ok(server_id) || server_id == 0 {
        wrong.push(format!("set another server_id for the [[source]]: {server_id} is 0 or the server's own"));
    }
    if let Some(kept) = facts.retention_seconds().filter(|kept| *kept * 1_000.0 < log_kept.0 as f64) {
        let seconds = log_kept.0 / 1_000;
        wrong.push(format!("set binlog_expire_logs_seconds={seconds} or more: the log is kept for {kept} s only"));
    }
    // A replica logs the changes that it replicates only if told to.
    if facts.may_be_replica() && !facts.logs_replicated() {
        wrong.push("set log_slave_updates='ON': without it, a replica's log lacks the replicated changes".to_owned());
    }
    check_tables(facts, &mut wrong);
    wrong.dedup();
    if wrong.is_empty() {
        return Ok(());
    }
    Err(BlockingError::new(
        BlockingErrorKind::Server,
        format!("the server is not set up for capture: {}", wrong.join("; ")),
        "change that; the server is checked again automatically",
    ))
}

/// What capture does not need, but is safer. `loose` are text columns whose collation ignores case or spaces.
pub fn advice(facts: &Facts, loose: &[String]) -> Vec<String> {
    let mut advice: Vec<String> = facts.replication.trouble(false).into_iter().map(str::to_owned).collect();
    if facts.get("sync_binlog") != "1" {
        advice.push(
            "set sync_binlog=1: otherwise a power failure can remove committed changes from the server's log before they \
             are read, and nobody would notice"
                .to_owned(),
        );
    }
    if !facts.only_databases.is_empty() || !facts.ignored_databases.is_empty() {
        advice.push(
            "binlog_do_db or binlog_ignore_db is set: a truncate or a migration is not logged, and is found only by \
             verification, if its session uses a database that is left out"
                .to_owned(),
        );
    }
    if facts.replication.is_configured() && !matches!(facts.get("read_binlog_speed_limit"), "" | "0") {
        advice.push("read_binlog_speed_limit is set: answers grow old while it slows this replica down".to_owned());
    }
    if let [first, others @ ..] = loose {
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        advice.push(format!(
            "the database ignores the case of letters in {first}{more}, and a metric does not, unless it says lower(…) or \
             collate"
        ));
    }
    advice
}

fn check_tables(facts: &Facts, wrong: &mut Vec<String>) {
    let listed = |list: &str, database: &str| list.split(',').any(|name| name.trim().eq_ignore_ascii_case(database));
    for table in &facts.tables {
        let TableFacts { name, engine } = table;
        let database = &name.database;
        if !facts.only_databases.is_empty() && !listed(&facts.only_databases, database)
            || listed(&facts.ignored_databases, database)
        {
            wrong.push(format!("include the database {database} in the log (binlog_do_db, binlog_ignore_db)"));
        }
        if !["innodb", "rocksdb"].contains(&engine.to_lowercase().as_str()) {
            wrong.push(format!("{name} uses the engine {engine}, which has no transactions: alter it to InnoDB"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(changes: &[(&str, &str)]) -> Facts {
        let usual = [
            ("version", "10.11.6-MariaDB-0+deb12u1-log"),
            ("log_bin", "ON"),
            ("binlog_format", "ROW"),
            ("binlog_row_image", "FULL"),
            ("log_bin_compress", "OFF"),
            ("server_id", "1"),
            ("expire_logs_days", "10.000000"),
            ("binlog_expire_logs_seconds", "0"),
        ];
        let variables =
            usual.iter().chain(changes).map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let table = |engine: &str| TableFacts { name: TableName::new("shop", "orders"), engine: engine.into() };
        Facts { variables, tables: vec![table("InnoDB")], ..Facts::default() }
    }

    const DAY: Millis = Millis(86_400_000);

    #[test]
    fn well_configured_servers_pass_the_check() {
        let mysql = [
            ("version", "8.4.3"),
            ("server_uuid", "a-b"),
            ("binlog_row_value_options", ""),
            ("log_bin_compress", "OFF"),
        ];
        for (facts, flavour, query) in [
            (facts(&[]), Flavour::MariaDb, "show master status"),
            (facts(&[("version", "11.4.2-MariaDB")]), Flavour::MariaDb, "show master status"),
            (facts(&[("version", "5.7.44-log")]), Flavour::MySql, "show master status"),
            (facts(&mysql), Flavour::MySql, "show binary log status"),
            (facts(&[("expire_logs_days", "0")]), Flavour::MariaDb, "show master status"),
            (
                facts(&[("gtid_slave_pos", "0-1-5"), ("log_slave_updates", "ON")]),
                Flavour::MariaDb,
                "show master status",
            ),
        ] {
            assert_eq!(check(&facts, 7, DAY), Ok(()));
            assert_eq!((facts.flavour(), facts.log_end_query()), (flavour, query));
        }
        assert_eq!(advice(&facts(&[("sync_binlog", "1")]), &[]), [""; 0]);
        assert!(advice(&facts(&[("sync_binlog", "0")]), &[])[0].contains("sync_binlog=1"), "MariaDB's default");
        assert_eq!((facts(&mysql).identity(), facts(&[]).identity()), ("a-b".into(), "server_id 1".into()));
    }

    #[test]
    fn old_row_events_are_refused_only_together_with_partial_updates() {
        let (old, partial) = (("log_bin_use_v1_row_events", "ON"), ("binlog_row_value_options", "PARTIAL_JSON"));
        assert_eq!([old, partial].map(|one| check(&facts(&[one]), 7, DAY)), [Ok(()), Ok(())]);
        let refusal = check(&facts(&[old, partial]), 7, DAY).expect_err("its log cannot be read");
        assert!(refusal.to_string().contains("log_bin_use_v1_row_events='OFF'"), "{refusal}");
    }

    #[test]
    fn a_speed_limit_is_named_only_on_a_replica() {
        let primary = facts(&[("sync_binlog", "1"), ("read_binlog_speed_limit", "2")]);
        assert_eq!(advice(&primary, &[]), [""; 0]);
        let replica = Facts { replication: Replication::Receiving, ..primary };
        assert!(advice(&replica, &[])[0].contains("read_binlog_speed_limit"));
    }

    #[test]
    fn one_error_lists_all_wrong_settings_and_their_remedies() {
        let mut facts = facts(&[
            ("version", "5.6.1"),
            ("log_bin", "0"),
            ("binlog_format", "MIXED"),
            ("binlog_row_image", "MINIMAL"),
            ("log_bin_compress", "ON"),
            ("binlog_expire_logs_seconds", "3600"),
            ("server_id", "7"),
            ("gtid_slave_pos", "0-1-5"),
        ]);
        facts.tables[0].engine = "MyISAM".into();

        facts.ignored_databases = "a,shop".into();
        let text = check(&facts, 7, DAY).expect_err("nothing is right").to_string();
        for part in
            ["5.6.1", "log_bin='ON'", "binlog_format='ROW'", "binlog_row_image='FULL'", "log_bin_compress='OFF'"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
        for part in ["seconds=86400", "another server_id", "InnoDB", "binlog_ignore_db", "log_slave_updates"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
