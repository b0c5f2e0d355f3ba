//! Which `[[table]]`s have to be read before the log is followed from a checkpoint, because that knows them otherwise, or not at all. Pure.
//!
//! Invariant: any change of what a table's rows or columns are read from reads it again.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::position::Position;
use xxhash_rust::xxh3::xxh3_64;

use crate::blocking_error::{BlockingError, BlockingErrorKind};
use crate::checkpoint::{DefinedTable, LogCheckpoint, TableReading, TableReadings};
use crate::join::key_match::KeyMatch;
use crate::rows::captured_table::CapturedTable;
use crate::rows::cell::ZeroDates;
use crate::rows::table_names::NameCase;

/// Why tables are read again, and which.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refresh {
    pub tables: Vec<Arc<str>>,
    pub reason: String,
    /// The log cannot be followed past the cause, so it goes on at its end.
    pub skips_log: bool,
    /// As `BlockingError` has them.
    pub changed_relations: Option<Box<[u32]>>,
}

/// Changes with anything in the configuration that decides which rows and values a table gets.
pub fn rules(captured: &CapturedTable, key_match: KeyMatch) -> u64 {
    let patterns: Vec<&str> = captured.patterns.iter().map(|pattern| &*pattern.text).collect();
    let columns = captured.table.columns.iter().filter(|column| !column.from.is_empty());
    let columns: Vec<(&str, &[String])> = columns.map(|column| (column.first_name(), &column.from[..])).collect();
    let history = &captured.table.history;
    let described = serde_json::to_vec(&(patterns, columns, history.captured_from(), history.archived_after_days()));
    let mut described = described.expect("texts and numbers are JSON");
    // Behind the others, where earlier releases had nothing.
    if let Some((parent, link)) = captured.parent.as_ref().zip(captured.table.parent.as_ref()) {
        described.extend(format!("{} {}", parent.table.name, link.column).bytes());
    }
    described.extend(captured.shard.iter().flat_map(|shard| shard.names.join("/").into_bytes()));
    described.extend(captured.table.widened().bytes());
    described.extend(captured.table.filter.iter().flat_map(|filter| filter.meaning().bytes()));
    if captured.table.inherits() {
        // Its index has whole rows.
        let dropped = captured.table.columns.iter().filter(|column| column.dropped).count();
        described.extend(format!("{} {} {dropped}", captured.stream(), captured.table.fingerprint).bytes());
    }
    if !key_match.is_spelling() {
        // A release that knows no other match then reads the table again, and does not misread its index.
        described.extend(serde_json::to_vec(&key_match).expect("it is plain data"));
    }
    if captured.zero_dates == ZeroDates::Unreadable {
        described.extend(b" zero dates are unreadable");
    }
    xxh3_64(&described)
}

pub fn defined<'a>(log: &'a LogCheckpoint, captured: &'a CapturedTable) -> impl Iterator<Item = &'a DefinedTable> {
    log.resume.tables.iter().filter(|table| captured.has(&table.name, NameCase::Ignored))
}

/// How the checkpoint's tables were read. A table that is not captured now misses changes from here on.
pub fn readings(log: &LogCheckpoint, tables: &[CapturedTable]) -> TableReadings {
    let mut readings = log.readings.clone();
    for (name, reading) in &mut readings {
        if tables.iter().all(|captured| *captured.table.name != **name) {
            (reading.rules, reading.pending) = (None, None);
            if reading.was_read {
                reading.suspicions.skipped.add_of_any_time();
            }
        }
    }
    // Earlier releases kept none. The first one kept no zones either, and no table could leave its source.
    for captured in tables {
        let name = &*captured.table.name;
        let was_followed = log.zones.is_empty() || log.zones.contains_key(name);
        if log.zones.contains_key(name) || defined(log, captured).next().is_some() {
            let is_same = was_followed && captured.table.history.captured_from().is_none();
            let reading = TableReading {
                rules: is_same.then(|| rules(captured, KeyMatch::Spelling)),
                was_read: true,
                ..Default::default()
            };
            readings
                .entry(name.to_owned())
                .or_insert(reading)
                .table_zone
                .get_or_insert_with(|| captured.table.zone.name().to_owned());
        }
    }
    readings
}

/// By `[[table]]`: the zone in which it is read unless its source has one.
pub fn kept_zones(log: &LogCheckpoint, tables: &[CapturedTable]) -> BTreeMap<String, String> {
    let kept = |CapturedTable { table, .. }: &CapturedTable| {
        let configured = log.readings.get(&*table.name).and_then(|reading| reading.table_zone.as_deref());
        // The first release kept no zones, and read all in UTC.
        let zone = if log.zones.is_empty() { "UTC" } else { log.zones.get(&*table.name)? };
        configured.is_none_or(|it| it == table.zone.name()).then(|| (table.name.to_string(), zone.to_owned()))
    };
    tables.iter().filter_map(kept).collect()
}

/// `zone`: in which the table's `datetime` values are read now. `can_read`: the source counts the rows that are there.
pub fn tables_to_read(
    log: &LogCheckpoint,
    tables: &[CapturedTable],
    zone: impl Fn(&CapturedTable) -> String,
    can_read: bool,
) -> Result<Option<Refresh>, BlockingError> {
    let (readings, mut found, mut reasons) = (readings(log, tables), Vec::new(), Vec::new());
    for captured in tables {
        let (name, reading) = (&captured.table.name, readings.get(&*captured.table.name));
        let pending = reading.and_then(|reading| reading.pending.as_ref()).filter(|_| can_read);
        let read_by = reading.and_then(|reading| reading.rules).or(pending.map(|pending| pending.rules));
        let is_unread = |it: &DefinedTable| !it.has_columns_of(&captured.table);
        let is_moved = log.zones.get(&**name).is_some_and(|before| *before != zone(captured));
        let reason = match () {
            () if read_by.is_none() => "is new in the source, or was not followed all the time",
            () if defined(log, captured).any(|it| it.since == Position::LAST)
                || pending.is_some_and(|it| it.is_filling) =>
            {
                "was not read to its end"
            }
            () if defined(log, captured).any(is_unread) => "has columns that were not read so far",
            () if pending.is_none()
                && reading.and_then(|it| it.captured_from) != captured.table.history.captured_from() =>
            {
                "has a different captured_from now"
            }
            // Without a reading, these hold for changes from now on.
            () if !can_read => continue,
            () if read_by != reading.map(|it| rules(captured, it.key_match)) => {
                "is read from other tables or columns, or has a different archiving rule or `where`"
            }
            () if is_moved && defined(log, captured).any(DefinedTable::has_local_times) => {
                "has another zone for its datetime values, or other rules for it"
            }
            () => continue,
        };
        found.push(name.clone());
        reasons.push(format!("[[table]] {name} {reason}"));
    }
    match reasons.join("; ") {
        reason if reason.is_empty() => Ok(None),
        reason if can_read => Ok(Some(Refresh { tables: found, reason, skips_log: false, changed_relations: None })),
        reason => {
            let remedy = "with snapshot = false it cannot be read: take the change back, or give it a [[source]] of its \
                own, with the same url";
            Err(BlockingError::new(BlockingErrorKind::Server, reason, remedy))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::{Checkpoint, Stage, TableGeneration};

    use crate::rows::table_names::TablePattern;
    use holdfast_model::format::version::ClusterVersion;
    use holdfast_model::schema::Table;

    fn captured(name: &str, amount: &str) -> CapturedTable {
        let columns = format!("columns = {{ m = 'int', at = 'date', amount = {{ type = 'int', from = [{amount}] }} }}");
        let text = format!("name = '{name}'\nkey = []\npartition_by = 'm'\ntime = 'at'\n{columns}");
        let table = Table::new(&toml::from_str(&text).expect("a table")).expect("it is consistent");
        CapturedTable::new(table.into(), vec![TablePattern::parse(&format!("shop.{name}")).expect("a name")])
    }

    /// As the last release saved it for `orders` and `items`.
    fn earlier() -> LogCheckpoint {
        LogCheckpoint {
            position: Position::ZERO,
            at_ms: 0,
            resume: Default::default(),
            mq_from: Vec::new(),
            direct_path_used: false,
            zones: ["orders", "items"].map(|table| (table.to_owned(), "UTC".to_owned())).into(),
            readings: TableReadings::new(),
            joins: Default::default(),
        }
    }

    /// As it is saved and loaded after these tables were followed.
    fn after_following(log: LogCheckpoint, tables: &[CapturedTable]) -> LogCheckpoint {
        let log = LogCheckpoint { readings: readings(&log, tables), ..log };
        let generations = [("orders".to_owned(), TableGeneration { number: 7, readings: 2 })].into();
        let (server, stage) = ("a".to_owned(), Stage::Log(log.clone()));
        let saved = Checkpoint { server, incarnation: 1, generations, stage, open_gaps: Vec::new() };
        for version in [ClusterVersion::POSITIONAL, ClusterVersion::NEWEST] {
            assert_eq!(Checkpoint::decode(&saved.encode(version)).as_ref(), Ok(&saved));
        }
        log
    }

    fn to_read(log: &LogCheckpoint, tables: &[CapturedTable]) -> String {
        let found = tables_to_read(log, tables, |_| "UTC".to_owned(), true).expect("they can be read");
        found.map(|refresh| refresh.tables.join(" ")).unwrap_or_default()
    }

    #[test]
    fn only_tables_that_are_new_come_back_or_have_other_names_for_columns_are_read() {
        let both = [captured("orders", "'gross'"), captured("items", "")];
        assert_eq!(to_read(&earlier(), &both), "", "an upgrade reads nothing");
        let log = after_following(earlier(), &both);
        assert_eq!(to_read(&log, &both), "");
        assert_eq!(to_read(&log, &[captured("orders", "'net'"), captured("items", "")]), "orders");
        assert_eq!(to_read(&log, &[captured("refunds", "")]), "refunds");
        let strict = CapturedTable { zero_dates: ZeroDates::Unreadable, ..captured("items", "") };
        assert_eq!(to_read(&log, &[strict]), "items");
        assert_eq!(to_read(&after_following(log, &both[..1]), &both), "items");
    }

    #[test]
    fn a_source_that_cannot_read_its_tables_stops_only_for_one_that_would_lack_rows() {
        let log = after_following(earlier(), &[captured("orders", "'gross'")]);
        let check = |table| tables_to_read(&log, &[table], |_| "UTC".to_owned(), false).map_err(|error| error.kind);
        assert_eq!(check(captured("orders", "'net'")), Ok(None));
        assert_eq!(check(captured("refunds", "")), Err(BlockingErrorKind::Server));
    }
}
