//! Holds both sides of a table's comparison in a temporary file, and gives their difference in parts that fit into memory.
//!
//! Invariant: the database is read once. The file has no name, so it goes with the comparison, however that ends.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use anyhow::ensure;
use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use holdfast_model::id::PartitionId;
use holdfast_model::rows::{Compression, body_schema, decode_rows, encode_rows};
use holdfast_model::schema::Table;
use holdfast_model::unreadable::UnreadableCounts;
use holdfast_runtime::locks::lock;
use holdfast_tiers::archive::file_service::{Compute, OffThread};

use super::archiving_rule::{ArchivingRule, TracedRow};
use super::compared_rows::{ComparedRows, ComparedSide, unreadable_rows};
use super::difference::{ComparedDifference, InsertTraces, OldRows, difference};
use super::range_sums::{RangeSums, ranges_of};
use super::unsettled_inserts::UnsettledInserts;
use crate::blocking_error::WorkError;
use crate::chunks::key_bound::KeyBound;
use crate::chunks::key_comparison::KeyComparison;

/// About so many rows of both sides are in memory at a time.
pub const GROUP_ROWS: usize = 500_000;

/// Batches in a file.
struct BatchFile {
    file: File,
    length: u64,
}

#[derive(Clone, Copy)]
struct StoredRows {
    side: ComparedSide,
    offset: u64,
    length: usize,
    checksum: u32,
}

impl BatchFile {
    fn new(folder: &Path) -> anyhow::Result<Self> {
        Ok(Self { file: tempfile::tempfile_in(folder)?, length: 0 })
    }

    fn write(&mut self, side: ComparedSide, rows: &RecordBatch) -> anyhow::Result<StoredRows> {
        let (bytes, offset) = (encode_rows(rows, Compression::Lz4), self.length);
        self.file.write_all_at(&bytes, offset)?;
        self.length += bytes.len() as u64;
        Ok(StoredRows { side, offset, length: bytes.len(), checksum: crc32fast::hash(&bytes) })
    }

    fn read(&self, table: &Table, stored: &StoredRows) -> anyhow::Result<RecordBatch> {
        let mut bytes = vec![0; stored.length];
        self.file.read_exact_at(&mut bytes, stored.offset)?;
        ensure!(crc32fast::hash(&bytes) == stored.checksum, "the temporary file is damaged");
        Ok(decode_rows(&body_schema(table, true, false), &bytes.into())?)
    }
}

struct PartitionSides {
    compared: ComparedRows,
    sums: RangeSums,
    stored: Vec<StoredRows>,
    /// The database's, less the counted ones.
    unreadable: UnreadableCounts,
}

impl PartitionSides {
    fn store(
        &mut self,
        table: &Table,
        file: &mut BatchFile,
        side: ComparedSide,
        rows: &RecordBatch,
    ) -> anyhow::Result<()> {
        if rows.num_rows() > 0 {
            self.sums.add(table, side, rows)?;
            self.stored.push(file.write(side, rows)?);
        }
        Ok(())
    }
}

struct Sides {
    table: Arc<Table>,
    folder: PathBuf,
    file: BatchFile,
    partitions: Vec<PartitionSides>,
    /// Rows with lower keys are left out.
    from: Option<KeyComparison>,
    /// Either side has had a row or a value that cannot be read.
    has_unreadable: bool,
}

/// The comparison of one table.
pub struct TableComparison {
    sides: Arc<Mutex<Sides>>,
    group_rows: usize,
}

/// The ranges of one partition that differ.
pub struct PartitionDifference {
    table: Arc<Table>,
    file: Arc<BatchFile>,
    groups: Vec<Vec<StoredRows>>,
    unreadable: UnreadableCounts,
    archived: ArchivingRule,
    is_ambiguous: bool,
}

fn failure(table: &Table, error: &anyhow::Error) -> WorkError {
    let name = &table.present_name;
    WorkError::DiskFailed(format!(
        "the rows of '{name}' cannot be compared in a temporary file of the data folder: {error}"
    ))
}

impl TableComparison {
    pub fn new(table: Arc<Table>, folder: &Path, group_rows: usize) -> Result<Self, WorkError> {
        let file = BatchFile::new(folder).map_err(|error| failure(&table, &error))?;
        let sides =
            Sides { table, folder: folder.to_owned(), file, partitions: Vec::new(), from: None, has_unreadable: false };
        Ok(Self { sides: Arc::new(Mutex::new(sides)), group_rows })
    }

    /// To be called for each partition, in their order, before it gets rows. `unreadable`: as it has counted them.
    pub fn add_partition(&self, compared: ComparedRows, unreadable: &UnreadableCounts) {
        let sides = PartitionSides {
            compared,
            sums: RangeSums::default(),
            stored: Vec::new(),
            unreadable: unreadable.negated(),
        };
        let mut all = lock(&self.sides);
        all.has_unreadable |= !unreadable.is_empty();
        all.partitions.push(sides);
    }

    /// Call it before any rows are added. The key has no text.
    pub fn begin_at(&self, from: Option<&KeyBound>) {
        lock(&self.sides).from = from.map(KeyComparison::new);
    }

    /// Leaves out the rows from this key on, once both sides have all below it. The key has no text.
    pub async fn end_at(&self, until: &KeyBound) -> Result<(), WorkError> {
        let until = KeyComparison::new(until);
        self.run(move |Sides { table, folder, file, partitions, .. }| {
            let all = std::mem::replace(file, BatchFile::new(folder)?);
            for sides in partitions {
                sides.sums = RangeSums::default();
                for stored in std::mem::take(&mut sides.stored) {
                    sides.store(
                        table,
                        file,
                        stored.side,
                        &until.rows_where_above(&all.read(table, &stored)?, true)?,
                    )?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Partitions keep only the number of such rows, so that cannot be compared for a range of keys.
    pub fn has_unreadable(&self) -> bool {
        lock(&self.sides).has_unreadable
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Sides) -> anyhow::Result<T> + Send + 'static,
    ) -> Result<T, WorkError> {
        let sides = self.sides.clone();
        let locked = move || {
            let mut sides = lock(&sides);
            work(&mut sides).map_err(|error| failure(&sides.table, &error))
        };
        OffThread.run(locked).await
    }

    /// Each batch has the table's columns, the weight, and perhaps more.
    pub async fn add(&self, side: ComparedSide, batches: Vec<(PartitionId, RecordBatch)>) -> Result<(), WorkError> {
        self.run(move |Sides { table, file, partitions, from, has_unreadable, .. }| {
            for (partition, rows) in batches {
                let sides = &mut partitions[usize::from(partition.0)];
                let (rows, unreadable) = sides.compared.select(table, side, &rows)?;
                *has_unreadable |= !unreadable.is_empty();
                sides.unreadable.add(&if side == ComparedSide::Database { unreadable } else { unreadable.negated() });
                let rows = from.as_ref().map_or(Ok(rows.clone()), |from| from.rows_where_above(&rows, false))?;
                sides.store(table, file, side, &rows)?;
            }
            Ok(())
        })
        .await
    }

    /// Once both sides are whole. The arguments are the rule's fields.
    pub async fn archiving_rule(&self, at_us: i64, inserts: UnsettledInserts) -> Result<ArchivingRule, WorkError> {
        let unmoved = ArchivingRule::new(at_us, inserts);
        let InsertTraces { listed, possible } = self.traces_of_inserts(unmoved.clone()).await?;
        let OldRows { new, taken_back } = self.old_rows(&unmoved).await?;
        // A row that replaces one of its own key has not moved, whoever else has its values.
        let spent: HashSet<_> = taken_back.iter().map(|row| row.identity).collect();
        let traces = |rows: Vec<TracedRow>| {
            let each_once: BTreeSet<_> = rows.into_iter().filter(|row| !spent.contains(&row.identity)).collect();
            Vec::from_iter(each_once.into_iter().map(|row| row.trace))
        };
        let mut moved = traces([listed, new].concat());
        let mut maybe_moved = traces(possible);
        if !moved.is_empty() {
            // Of several merchants' equal rows, nothing tells which one has moved.
            let trial = ArchivingRule { moved: moved.clone().into(), ..unmoved.clone() };
            let mut surplus = HashMap::<_, i64>::new();
            self.old_rows(&trial).await?.taken_back.iter().for_each(|row| *surplus.entry(row.trace).or_default() += 1);
            for trace in taken_back.iter().map(|row| row.trace).chain(moved.iter().copied()) {
                *surplus.entry(trace).or_default() -= 1;
            }
            maybe_moved.extend(moved.extract_if(.., |trace| surplus[trace] > 0));
            maybe_moved.sort_unstable();
        }
        Ok(ArchivingRule { moved: moved.into(), maybe_moved: maybe_moved.into(), ..unmoved })
    }

    /// Those that a correction by this rule would change.
    async fn old_rows(&self, archived: &ArchivingRule) -> Result<OldRows, WorkError> {
        let (table, partitions) = self.run(|sides| Ok((sides.table.clone(), sides.partitions.len()))).await?;
        let mut found = OldRows::default();
        for partition in (0..partitions).filter(|_| table.history.archives()) {
            let mut difference = self.difference(PartitionId(partition as u16), archived).await?;
            while let Some(rows) = difference.next_part().await? {
                found.add(&table, &rows, archived.at_us).map_err(|error| failure(&table, &error.into()))?;
            }
        }
        Ok(found)
    }

    /// Both sides have these rows, so no difference shows them.
    async fn traces_of_inserts(&self, archived: ArchivingRule) -> Result<InsertTraces, WorkError> {
        if archived.inserts.compared.is_empty() {
            return Ok(InsertTraces::default());
        }
        self.run(move |Sides { table, file, partitions, .. }| {
            let listed = archived
                .inserts
                .compared
                .changed()
                .map(|row| TracedRow { trace: row.trace, identity: row.key.identity })
                .collect();
            let mut traces = InsertTraces { listed, possible: Vec::new() };
            let all = partitions.iter().flat_map(|sides| &sides.stored);
            for stored in all.filter(|stored| stored.side == ComparedSide::Database) {
                traces.add(table, &file.read(table, stored)?, &archived)?;
            }
            Ok(traces)
        })
        .await
    }

    pub async fn difference(
        &self,
        partition: PartitionId,
        archived: &ArchivingRule,
    ) -> Result<PartitionDifference, WorkError> {
        let group_rows = self.group_rows;
        let archived = ArchivingRule { may_be_spent: archived.inserts.may_be_spent_in(partition), ..archived.clone() };
        self.run(move |Sides { table, folder, file, partitions, .. }| {
            let sides = &partitions[usize::from(partition.0)];
            let group_of = sides.sums.groups(group_rows);
            let mut groups = vec![Vec::new(); group_of.iter().flatten().max().map_or(0, |last| last + 1)];
            let mut sorted = BatchFile::new(folder)?;
            for stored in if groups.is_empty() { &[][..] } else { &sides.stored[..] } {
                let rows = file.read(table, stored)?;
                let ranges = ranges_of(table, &rows)?;
                for (group, of_group) in groups.iter_mut().enumerate() {
                    let mask: BooleanArray = ranges.iter().map(|range| Some(group_of[*range] == Some(group))).collect();
                    if mask.true_count() > 0 {
                        of_group.push(sorted.write(stored.side, &filter_record_batch(&rows, &mask)?)?);
                    }
                }
            }
            let unreadable = sides.unreadable.clone();
            // Only the number of such rows is known, so those that are gone may have been purged.
            let is_ambiguous =
                table.history.archives() && unreadable.iter().any(|(part, count)| part.column().is_none() && count < 0);
            let file = Arc::new(sorted);
            Ok(PartitionDifference { table: table.clone(), file, groups, unreadable, archived, is_ambiguous })
        })
        .await
    }
}

impl PartitionDifference {
    /// As [`ComparedDifference::is_ambiguous`], of the parts so far.
    pub fn is_ambiguous(&self) -> bool {
        self.is_ambiguous
    }

    /// The next part, with the table's columns and the weight. It may be empty.
    pub async fn next_part(&mut self) -> Result<Option<RecordBatch>, WorkError> {
        let (table, file, archived) = (self.table.clone(), self.file.clone(), self.archived.clone());
        let part = match self.groups.pop() {
            None if self.unreadable.is_empty() => return Ok(None),
            None => unreadable_rows(&table, &std::mem::take(&mut self.unreadable)).map_err(anyhow::Error::from),
            Some(group) => {
                let compare = move || -> anyhow::Result<ComparedDifference> {
                    let side = |side: ComparedSide| -> anyhow::Result<Vec<RecordBatch>> {
                        group.iter().filter(|it| it.side == side).map(|stored| file.read(&table, stored)).collect()
                    };
                    Ok(difference(&table, (&side(ComparedSide::Database)?, &side(ComparedSide::Counted)?), &archived)?)
                };
                OffThread.run(compare).await.map(|ComparedDifference { rows, is_ambiguous }| {
                    self.is_ambiguous |= is_ambiguous;
                    rows
                })
            }
        };
        part.map(Some).map_err(|error| failure(&self.table, &error))
    }
}
