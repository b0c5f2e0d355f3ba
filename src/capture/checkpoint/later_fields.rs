//! Stores the fields that a log's checkpoint has gained. They are sections; up to 0.3.0 they were entries in the map of time zones. Pure.
//!
//! Invariant: no other module sees such entries. Structs that may gain fields themselves are JSON.

use holdfast_model::codec::CodecError;
use holdfast_model::format::sections::{SectionTag, Sections};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{JoinRuns, LogCheckpoint};
use crate::binlog::identity::LogIdentity;

const READINGS: SectionTag<String> = SectionTag::required(1);
const JOINS: SectionTag<JoinRuns> = SectionTag::required(2);
const IDENTITY: SectionTag<Option<LogIdentity>> = SectionTag::required(3);
const IS_PROMOTED: SectionTag<bool> = SectionTag::required(4);
const WAL: SectionTag<String> = SectionTag::required(5);

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("it is plain data")
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<T, CodecError> {
    serde_json::from_str(json).map_err(|error| CodecError::malformed("a checkpoint", error))
}

pub fn write_sections(log: &LogCheckpoint, sections: &mut Sections) {
    sections.put(READINGS, &json(&log.readings));
    sections.put(JOINS, &log.joins);
    sections.put(IDENTITY, &log.resume.identity);
    sections.put(IS_PROMOTED, &log.resume.is_promoted);
    sections.put(WAL, &json(&log.resume.wal));
}

pub fn read_sections(log: &mut LogCheckpoint, sections: &mut Sections) -> Result<(), CodecError> {
    log.readings = parse(&sections.take(READINGS)?)?;
    log.joins = sections.take(JOINS)?;
    log.resume.identity = sections.take(IDENTITY)?;
    log.resume.is_promoted = sections.take(IS_PROMOTED)?;
    log.resume.wal = parse(&sections.take(WAL)?)?;
    Ok(())
}

/// Behind a table's name.
const READING_KEY: &str = "/reading";
const LOG_KEY: &str = "/log";
const JOINS_KEY: &str = "/joins";
const WAL_KEY: &str = "/wal";

pub fn write_among_zones(log: &mut LogCheckpoint) {
    let LogCheckpoint { zones, resume, readings, joins, .. } = log;
    zones.extend(resume.wal.as_ref().map(|wal| (WAL_KEY.to_owned(), json(wal))));
    zones.extend(readings.iter().map(|(table, reading)| (format!("{table}{READING_KEY}"), json(reading))));
    zones.extend((!joins.is_empty()).then(|| (JOINS_KEY.to_owned(), json(joins))));
    zones.extend(resume.identity.map(|identity| (LOG_KEY.to_owned(), json(&(identity, resume.is_promoted)))));
}

pub fn read_among_zones(log: &mut LogCheckpoint) -> Result<(), CodecError> {
    for (key, value) in std::mem::take(&mut log.zones) {
        match (key.as_str(), key.strip_suffix(READING_KEY)) {
            (LOG_KEY, _) => (log.resume.identity, log.resume.is_promoted) = parse(&value)?,
            (JOINS_KEY, _) => log.joins = parse(&value)?,
            (WAL_KEY, _) => log.resume.wal = parse(&value)?,
            // Without its reading, the table is read again.
            (_, Some(table)) => drop(log.readings.insert(table.to_owned(), parse(&value).unwrap_or_default())),
            (_, None) => drop(log.zones.insert(key, value)),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use holdfast_model::format::version::ClusterVersion;

    use super::*;
    use crate::checkpoint::{Checkpoint, NamedRun, Resume, Stage, TableReading};
    use crate::pgoutput::resume::{LastRead, ServerRun, WalResume};

    fn checkpoint(log: LogCheckpoint) -> Checkpoint {
        let stage = Stage::FailingOver { from: 1, log };
        Checkpoint { server: "a".into(), incarnation: 2, generations: [].into(), stage, open_gaps: vec![1] }
    }

    #[test]
    fn every_later_field_is_kept_in_both_forms() {
        let last = LastRead::Snapshot(Default::default());
        let resume = Resume {
            identity: Some(LogIdentity { end: Default::default(), created_s: 9 }),
            is_promoted: true,
            wal: Some(WalResume { run: ServerRun::default(), last, tables: Default::default(), released: Vec::new() }),
            ..Resume::default()
        };
        let saved = checkpoint(LogCheckpoint {
            resume,
            zones: [("items".into(), "Asia/Tokyo".into())].into(),
            readings: [("items".into(), TableReading { rules: Some(7), ..TableReading::default() })].into(),
            joins: [("items".into(), vec![NamedRun { name: "1-2".into(), files: 3 }])].into(),
            ..LogCheckpoint::default()
        });
        for version in [ClusterVersion::POSITIONAL, ClusterVersion::SECTIONS] {
            assert_eq!(Checkpoint::decode(&saved.encode(version)).as_ref(), Ok(&saved));
        }
    }

    #[test]
    fn an_unreadable_identity_of_the_log_is_an_error_and_no_default() {
        let saved = checkpoint(LogCheckpoint { zones: [(LOG_KEY.into(), "[".into())].into(), ..Default::default() });
        assert!(Checkpoint::decode(&saved.encode(ClusterVersion::POSITIONAL)).is_err());
    }
}
