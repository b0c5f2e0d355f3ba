//! The stored form of checkpoints. Pure.
//!
//! Invariant: what any release has stored is read whole. New forms are added behind the old ones, which are only read.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::codec::{self, CodecError};
use holdfast_model::format::sections::Sections;
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::position::Position;
use holdfast_tiers::mq::Offset;
use serde::{Deserialize, Serialize};

use super::later_fields;
use super::{Checkpoint, Generations, LogCheckpoint, Stage, TableGeneration};
use crate::binlog::column_definition::TableDefinition;
use crate::binlog::gtid::GtidSet;
use crate::binlog::source_tables::DefinedTable;
use crate::checkpoint::resume::Resume;
use crate::position::{LogName, LogPlace};
use crate::rows::column_conversion::DeclaredColumn;
use crate::rows::table_names::TableName;

#[derive(Serialize, Deserialize)]
struct EncodedCheckpoint {
    server: String,
    incarnation: u64,
    stage: StoredStage,
    open_gaps: Vec<u64>,
}

#[derive(Serialize, Deserialize)]
enum StoredStage {
    // The forms of the first release, which read each table once, and had one table for each `[[table]]`.
    FirstSnapshot { _mq_from: Vec<Offset> },
    FirstLog(FirstLog),
    FirstFailingOver { from: u64, log: FirstLog },
    Snapshot { generations: Numbers },
    Log { generations: Numbers, log: StoredLog },
    FailingOver { generations: Numbers, from: u64, log: StoredLog },
    // Some table was read by difference. Earlier releases refuse this form, and must: they would publish under a sealed id.
    Reread { readings: Numbers, stage: Box<StoredStage> },
    Topics(String),
    // Around all others, once the cluster version has sections.
    WithSections { sections: Sections, stage: Box<StoredStage> },
}

/// By the name of a `[[table]]`.
type Numbers = BTreeMap<String, u32>;

#[derive(Serialize, Deserialize)]
struct StoredLog {
    log: LogName,
    position: Position,
    at_ms: i64,
    place: LogPlace,
    skip_to: Position,
    tables: Arc<Vec<DefinedTable>>,
    gtids: Option<GtidSet>,
    mq_from: Vec<Offset>,
    direct_path_used: bool,
    zones: BTreeMap<String, String>,
}

impl From<LogCheckpoint> for StoredLog {
    fn from(checkpoint: LogCheckpoint) -> Self {
        let LogCheckpoint { position, at_ms, resume, mq_from, direct_path_used, zones, .. } = checkpoint;
        let Resume { log, place, skip_to, tables, gtids, .. } = resume;
        Self { log, position, at_ms, place, skip_to, tables, gtids, mq_from, direct_path_used, zones }
    }
}

impl From<StoredLog> for LogCheckpoint {
    fn from(stored: StoredLog) -> Self {
        let StoredLog { log, position, at_ms, place, skip_to, tables, gtids, mq_from, direct_path_used, zones } =
            stored;
        let resume = Resume { log, place, skip_to, tables, gtids, ..Resume::default() };
        Self { position, at_ms, resume, mq_from, direct_path_used, zones, ..Self::default() }
    }
}

#[derive(Serialize, Deserialize)]
struct FirstLog {
    log: LogName,
    position: Position,
    at_ms: i64,
    resume: LogPlace,
    skip_to: Position,
    tables: Vec<FirstTable>,
    gtids: Option<GtidSet>,
    mq_from: Vec<Offset>,
    direct_path_used: bool,
}

#[derive(Serialize, Deserialize)]
struct FirstTable {
    /// `shop.orders`.
    qualified_name: String,
    columns: Vec<DeclaredColumn>,
}

impl From<FirstLog> for LogCheckpoint {
    fn from(first: FirstLog) -> Self {
        let FirstLog { log, position, at_ms, resume, skip_to, tables, gtids, mq_from, direct_path_used } = first;
        let table = |FirstTable { qualified_name, columns }: FirstTable| {
            let (database, table) = qualified_name.split_once('.').unwrap_or_default();
            let definition = TableDefinition { columns, ..TableDefinition::default() };
            DefinedTable { name: TableName::new(database, table), definition, since: Position::ZERO }
        };
        let tables = Arc::new(tables.into_iter().map(table).collect());
        let resume = Resume { log, place: resume, skip_to, tables, gtids, ..Resume::default() };
        Self { position, at_ms, resume, mq_from, direct_path_used, ..Self::default() }
    }
}

impl StoredStage {
    fn read(self) -> (Generations, Stage) {
        let (numbers, stage) = match self {
            Self::FirstSnapshot { .. } => (Numbers::new(), Stage::Snapshot),
            Self::FirstLog(log) => (Numbers::new(), Stage::Log(log.into())),
            Self::FirstFailingOver { from, log } => (Numbers::new(), Stage::FailingOver { from, log: log.into() }),
            Self::Snapshot { generations } => (generations, Stage::Snapshot),
            Self::Log { generations, log } => (generations, Stage::Log(log.into())),
            Self::FailingOver { generations, from, log } => (generations, Stage::FailingOver { from, log: log.into() }),
            Self::Topics(json) => (Numbers::new(), Stage::Topics(json)),
            Self::WithSections { stage, .. } => return stage.read(),
            Self::Reread { readings, stage } => {
                let (mut generations, stage) = stage.read();
                readings.into_iter().for_each(|(table, count)| generations.entry(table).or_default().readings = count);
                return (generations, stage);
            }
        };
        (numbers.into_iter().map(|(table, number)| (table, TableGeneration { number, readings: 0 })).collect(), stage)
    }
}

impl Checkpoint {
    pub fn encode(&self, version: ClusterVersion) -> Vec<u8> {
        let mut checkpoint = self.clone();
        let mut sections = Sections::default();
        if let Stage::Log(log) | Stage::FailingOver { log, .. } = &mut checkpoint.stage {
            match version.has_sections() {
                true => later_fields::write_sections(log, &mut sections),
                false => later_fields::write_among_zones(log),
            }
        }
        let mut encoded = EncodedCheckpoint::from(checkpoint);
        if version.has_sections() {
            encoded.stage = StoredStage::WithSections { sections, stage: Box::new(encoded.stage) };
        }
        codec::encode(&encoded)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let EncodedCheckpoint { server, incarnation, stage, open_gaps } = codec::decode("a checkpoint", bytes)?;
        let mut sections = match &stage {
            StoredStage::WithSections { sections, .. } => Some(sections.clone()),
            _ => None,
        };
        let (generations, mut stage) = stage.read();
        if let Stage::Log(log) | Stage::FailingOver { log, .. } = &mut stage {
            match &mut sections {
                Some(sections) => later_fields::read_sections(log, sections)?,
                None => later_fields::read_among_zones(log)?,
            }
        }
        sections.unwrap_or_default().finish()?;
        Ok(Self { server, incarnation, generations, stage, open_gaps })
    }
}

impl From<Checkpoint> for EncodedCheckpoint {
    fn from(Checkpoint { server, incarnation, generations, stage, open_gaps }: Checkpoint) -> Self {
        let reread = generations.iter().filter(|(_, generation)| generation.readings > 0);
        let readings: Numbers = reread.map(|(table, generation)| (table.clone(), generation.readings)).collect();
        let generations = generations.into_iter().map(|(table, generation)| (table, generation.number)).collect();
        let stage = match stage {
            Stage::Snapshot => StoredStage::Snapshot { generations },
            Stage::Topics(json) => StoredStage::Topics(json),
            Stage::Log(log) => StoredStage::Log { generations, log: log.into() },
            Stage::FailingOver { from, log } => StoredStage::FailingOver { generations, from, log: log.into() },
        };
        let stage = if readings.is_empty() { stage } else { StoredStage::Reread { readings, stage: Box::new(stage) } };
        Self { server, incarnation, stage, open_gaps }
    }
}
