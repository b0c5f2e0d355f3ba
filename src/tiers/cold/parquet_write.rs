//! Writes of the cold tier in Parquet files: makes new files, then the root that names them.
//!
//! Invariant: what a write makes counts only with its root. A file is removed only after a root that does not name it, and one that was
//! never named only once it is old: its write may still be under way.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use holdfast_model::block::{BlockKey, MetricTableId, StoredBlock};
use holdfast_model::id::{PartitionId, Tip};
use holdfast_model::joined_rows::decode_joined;

use super::block_rows::SortedBlocks;
use super::file_index::{self, FileEntry};
use super::file_store::ListedFile;
use super::parquet_file::{self, ParquetFile};
use super::parquet_objects::{
    Committed, NumberedRoot, REQUESTS, ReadError, file_path, root_number, root_path, unavailable,
};
use super::parquet_purge::made_by;
use super::parquet_store::{ParquetStore, decoded};
use super::root::{Root, RootChange, Staged};
use super::{BlockPlace, TIER};
use crate::{SinkHead, SinkWrite, TierError, check_chain};

/// Files that no root names are removed once they are this much older than the newest.
const GRACE_MS: i64 = 3_600_000;

/// Files of earlier releases that one emission stores again, with a checksum.
const SEALED_AT_ONCE: usize = 8;

/// If less than one of so many rows of a file changes, that is no load.
const FEW_CHANGES: usize = 4;
/// Such changes cut a full file into so many at most. Smaller files would slow reads of a year.
const PIECES: usize = 8;

/// Changes of one table: blocks with rows, and places that have none any more.
struct TableChanges {
    rows: SortedBlocks,
    removed: Vec<BlockPlace>,
}

/// Blocks and removals of a write in one table.
type WrittenBlocks<'a> = (Vec<&'a (BlockKey, StoredBlock)>, Vec<BlockPlace>);

/// The files that take the place of `old`.
fn next_files(
    old: &SortedBlocks,
    new: &SortedBlocks,
    removed: &[BlockPlace],
    file_rows: usize,
) -> Result<Vec<SortedBlocks>, TierError> {
    let merged = old.replaced(new, removed).map_err(|error| unavailable(format!("cannot join rows: {error}")))?;
    let parts = if new.rows.num_rows() * FEW_CHANGES < old.rows.num_rows() {
        let mut changed: Vec<_> = new.runs.iter().map(|run| &run.place).chain(removed).cloned().collect();
        changed.sort_unstable();
        merged.around(&changed, file_rows / PIECES)
    } else {
        merged.with_tail(old, new)
    };
    Ok(parts.into_iter().flat_map(|part| part.cut(file_rows)).collect())
}

impl ParquetStore {
    pub(super) async fn head_now(&self, partition: PartitionId) -> Result<SinkHead, TierError> {
        let _turn = self.objects.turn(partition).await;
        let found = self.objects.load(partition).await?;
        if found.number > 0 || !self.objects.options.is_shared {
            self.sweep(partition, &found).await?;
        }
        Ok(found.root.state.head())
    }

    pub(super) async fn write_now(&self, partition: PartitionId, sink_write: SinkWrite) -> Result<(), TierError> {
        let _turn = self.objects.turn(partition).await;
        let before = self.objects.known(partition).await?;
        before.root.state.check(TIER, &sink_write)?;
        if sink_write.record.as_ref().is_some_and(|record| !record.is_cut_by(self.calendar.mark())) {
            let reason =
                "its node has other rules of the time zone than the slave; update tzdata on both, and restart them";
            return Err(TierError::Unavailable { tier: TIER, reason: reason.into() });
        }
        let mut made = Vec::new();
        let mut root = match self.next_root(partition, &before.root, &sink_write, &mut made).await {
            Ok(root) => root,
            Err(ReadError::Tier(error)) => return Err(error),
            Err(damage) => {
                self.begin_anew(partition, &before, &damage.of_tier()).await?;
                return Err(TierError::Moved { tier: TIER, found: Tip::default() });
            }
        };
        root.documents = self.documents_note(&before.root, &root, &sink_write.anew);
        let after = match self.objects.commit(partition, &before, root).await? {
            Committed::Yes(after) => after,
            Committed::No(found) => {
                let found = found.root.state.tip;
                check_chain(TIER, found, sink_write.expect, sink_write.tip)?;
                // The tip is the same, but not the files: another process has reset them.
                return Err(TierError::Moved { tier: TIER, found });
            }
        };
        self.discard_unnamed(partition, (&before, &after), &made).await;
        if sink_write.record.is_some() {
            self.advance_documents(partition, after).await;
        }
        Ok(())
    }

    /// Removes the root `before`, and those of its files and of `made` that the next root does not name.
    pub(super) async fn discard_unnamed(
        &self,
        partition: PartitionId,
        (before, after): (&NumberedRoot, &NumberedRoot),
        made: &[FileEntry],
    ) {
        let named: HashSet<_> = after.root.all_files().map(|file| file.made_by).collect();
        let unnamed = before.root.all_files().chain(made).filter(|file| !named.contains(&file.made_by));
        let (mut unneeded, mut without_path) = (BTreeSet::new(), HashSet::new());
        for file in unnamed {
            match self.table(file.table) {
                Ok(table) => unneeded.insert(file_path(partition, &table.name, file)),
                Err(_) => without_path.insert(file.made_by),
            };
        }
        // Their metric is not defined any more, but other tools would count them beside its next definition.
        // If the list fails, `sweep` finds them.
        if !without_path.is_empty() {
            let paths = self.objects.list(partition).await.into_iter().flatten().map(|file| file.path);
            unneeded.extend(paths.filter(|path| made_by(path).is_some_and(|made| without_path.contains(&made))));
        }
        unneeded.extend((before.number > 0).then(|| root_path(partition, before.number)));
        self.objects.discard(partition, unneeded.into_iter().collect()).await;
    }

    /// Makes the files of a write, and the root that names them.
    async fn next_root(
        &self,
        partition: PartitionId,
        before: &Root,
        sink_write: &SinkWrite,
        made: &mut Vec<FileEntry>,
    ) -> Result<Root, ReadError> {
        let commit = RootChange::of(before, sink_write.record.as_ref());
        let version = sink_write.record.as_ref().map(|record| record.version);
        let version = version.or(sink_write.blocks.first().map(|(_, block)| block.version)).unwrap_or(sink_write.tip);
        let staged = before.staged(version).to_vec();
        let (mut files, earlier) = match commit {
            RootChange::Stage | RootChange::Replace => (staged, Vec::new()),
            // Files of a metric that is not defined any more are of no use, nor those of a copy that is not kept up.
            RootChange::Merge => {
                let goes_on = |table| sink_write.record.as_ref().is_some_and(|record| record.is_staged_copy(table));
                let is_of_use = |file: &&FileEntry| {
                    let is_given_up = before.is_staged_copy(file) && !goes_on(file.table);
                    self.table(file.table).is_ok() && !sink_write.anew.contains(&file.table) && !is_given_up
                };
                (before.files.iter().filter(is_of_use).cloned().collect(), staged)
            }
        };
        for file in earlier {
            let rows = self.block_rows(partition, &file).await?;
            let changes = TableChanges { rows, removed: Vec::new() };
            files = self.apply(partition, files, file.table, changes, (sink_write, made)).await?;
        }
        for (table, changes) in self.changes(sink_write).await? {
            files = self.apply(partition, files, table, changes, (sink_write, made)).await?;
        }
        if commit == RootChange::Merge {
            for file in files.iter_mut().filter(|file| !file.has_checksum()).take(SEALED_AT_ONCE) {
                *file = self.seal(partition, file, sink_write.tip).await?;
                made.push(file.clone());
            }
        }
        let mut root = Root { state: before.state.clone(), base: before.base, ..Root::default() };
        match commit {
            RootChange::Stage => (root.files, root.staged) = (before.files.clone(), Staged { version, files }),
            RootChange::Merge => root.files = files,
            RootChange::Replace => {
                root.files = files;
                root.base = sink_write.record.as_ref().map_or(before.base, |record| record.base);
            }
        }
        root.state.announce(&sink_write.announce);
        root.state.accept(sink_write.tip, sink_write.record.clone(), &sink_write.forget);
        Ok(root)
    }

    /// Stores a file of an earlier release again, with a checksum.
    async fn seal(&self, partition: PartitionId, file: &FileEntry, tip: Tip) -> Result<FileEntry, ReadError> {
        let (path, bytes) = self.content(partition, file).await?;
        self.decode_blocks(file, (path, bytes.clone())).await?;
        let sealed = FileEntry { made_by: (tip, file_index::checksum(file.table, &bytes)), ..file.clone() };
        self.objects
            .put_and_copy(partition, &file_path(partition, &self.table(file.table)?.name, &sealed), bytes)
            .await?;
        Ok(sealed)
    }

    /// The write's blocks by table, decoded.
    async fn changes(&self, sink_write: &SinkWrite) -> Result<Vec<(MetricTableId, TableChanges)>, ReadError> {
        let mut by_table: BTreeMap<MetricTableId, WrittenBlocks<'_>> = BTreeMap::new();
        for block in &sink_write.blocks {
            by_table.entry(block.0.table).or_default().0.push(block);
        }
        for BlockKey { table, day, key } in &sink_write.remove {
            by_table.entry(*table).or_default().1.push((*day, key.clone()));
        }
        let mut changes = Vec::with_capacity(by_table.len());
        for (id, (mut blocks, mut removed)) in by_table {
            blocks.sort_unstable_by(|one, two| one.0.cmp(&two.0));
            removed.sort_unstable();
            let (schema, calendar) = (self.table(id)?.schema.clone(), self.calendar.clone());
            let encoded: Vec<Bytes> = blocks.iter().map(|(_, block)| block.rows.clone()).collect();
            let decode = move || SortedBlocks::new(decode_joined(&schema, encoded.iter())?, &calendar);
            let damaged = |source| TierError::Damaged { tier: TIER, place: "the blocks of a write".into(), source };
            changes.push((id, TableChanges { rows: self.compute(decode).await?.map_err(damaged)?, removed }));
        }
        Ok(changes)
    }

    pub(super) async fn block_rows(&self, partition: PartitionId, file: &FileEntry) -> Result<SortedBlocks, ReadError> {
        self.decode_blocks(file, self.content(partition, file).await?).await
    }

    async fn decode_blocks(&self, file: &FileEntry, (path, bytes): (String, Bytes)) -> Result<SortedBlocks, ReadError> {
        let (schema, calendar) = (self.table(file.table)?.schema.clone(), self.calendar.clone());
        let decode = move || SortedBlocks::new(ParquetFile::open(bytes, &schema)?.all()?, &calendar);
        self.compute(move || decoded(path, decode)).await?
    }

    /// Writes the files of a table that change, and gives the new list of files.
    async fn apply(
        &self,
        partition: PartitionId,
        mut files: Vec<FileEntry>,
        table: MetricTableId,
        changes: TableChanges,
        (sink_write, made): (&SinkWrite, &mut Vec<FileEntry>),
    ) -> Result<Vec<FileEntry>, ReadError> {
        let TableChanges { rows, removed } = changes;
        let mut places: Vec<&BlockPlace> = rows.runs.iter().map(|run| &run.place).chain(&removed).collect();
        places.sort_unstable();
        // From the end, so that numbers of files stay valid.
        for (file, blocks) in file_index::touched(&files, table, &places).into_iter().rev() {
            let (first, last) = (places[blocks.start], places[blocks.end - 1]);
            let runs = rows.runs.partition_point(|run| run.place < *first)
                ..rows.runs.partition_point(|run| run.place <= *last);
            let gone = &removed
                [removed.partition_point(|place| place < first)..removed.partition_point(|place| place <= last)];
            let old = match file {
                Some(file) => self.block_rows(partition, &files[file]).await?,
                None => rows.slice(0..0),
            };
            let (new, gone, file_rows) = (rows.slice(runs), gone.to_vec(), self.objects.options.file_rows);
            let merge = move || {
                let encode = |part: SortedBlocks| match parquet_file::encode(&part.rows) {
                    Ok(bytes) => Ok((part, bytes)),
                    Err(error) => Err(unavailable(format!("cannot make a Parquet file: {error}"))),
                };
                next_files(&old, &new, &gone, file_rows)?.into_iter().map(encode).collect::<Result<Vec<_>, TierError>>()
            };
            let parts = self.compute(merge).await??;
            let mut entries = Vec::with_capacity(parts.len());
            for (part, bytes) in parts {
                let (Some(first), Some(last)) = (part.first(), part.last()) else { continue };
                let entry = FileEntry {
                    table,
                    first: first.clone(),
                    last: last.clone(),
                    rows: u32::try_from(part.rows.num_rows()).unwrap_or(u32::MAX),
                    bytes: u32::try_from(bytes.len()).unwrap_or(u32::MAX),
                    made_by: (sink_write.tip, file_index::checksum(table, &bytes)),
                };
                made.push(entry.clone());
                entries.push((entry, bytes));
            }
            let name = self.table(table)?.name.clone();
            let files_made: Vec<(String, Bytes)> =
                entries.iter().map(|(entry, bytes)| (file_path(partition, &name, entry), bytes.clone())).collect();
            let puts = stream::iter(files_made)
                .map(|(path, bytes)| async move { self.objects.put_and_copy(partition, &path, bytes).await });
            puts.buffered(REQUESTS).try_collect::<Vec<_>>().await?;
            let place = match file {
                Some(file) => file..file + 1,
                None => {
                    let end = file_index::of_table(&files, table).end;
                    end..end
                }
            };
            files.splice(place, entries.into_iter().map(|(entry, _)| entry));
        }
        Ok(files)
    }

    /// Removes what writes have left that were never completed.
    async fn sweep(&self, partition: PartitionId, newest: &NumberedRoot) -> Result<(), TierError> {
        let listed = self.objects.list(partition).await?;
        let mut named: HashSet<String> = HashSet::new();
        for file in newest.root.all_files() {
            // Nobody reads the files of a metric that is not defined any more.
            named.extend(self.table(file.table).map(|table| file_path(partition, &table.name, file)));
        }
        let Some(newest_ms) = listed.iter().map(|file| file.written_ms).max() else { return Ok(()) };
        // After a lost root, other tools would count the files of before beside the new ones. No other process writes here.
        let is_lost = !self.objects.options.is_shared && newest.root.all_files().next().is_none();
        let is_left = |file: &ListedFile| {
            let is_old = is_lost || newest_ms - file.written_ms > GRACE_MS;
            is_old && root_number(&file.path).is_none_or(|number| number < newest.number) && !named.contains(&file.path)
        };
        let left = listed.into_iter().filter(is_left).map(|file| file.path).collect();
        self.objects.discard(partition, left).await;
        Ok(())
    }
}
