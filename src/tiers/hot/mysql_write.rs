//! A write to the sink as one transaction, which locks and compares the partition's tip first, and moves it last.
//!
//! Invariant: a write that is refused or interrupted changes nothing. If a block's stored rows are known, only the
//! differences are written. Otherwise all of its rows are, and stored rows with another version are groups that no
//! longer exist, so they are deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::applied::Applied;
use holdfast_model::block::{BlockKey, Day, MetricTableId, StoredBlock};
use holdfast_model::codec;
use holdfast_model::id::{Key, PartitionId, SourceId, Tip};
use holdfast_model::patch::BlockPatch;
use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use super::mysql_digests::{self, BlockDigest};
use super::mysql_error::{MysqlFailure, TIER, damaged, unknown_table};
use super::mysql_table::{BlockRows, SqlTable, key_bytes, quoted};
use super::mysql_value::{write_bytes, write_int};
use super::mysql_written::{Difference, RowFingerprint, RowsAfterWrite, WriteChain, WrittenRows, block_digest};
use crate::mysql_pool::MysqlError;
use crate::sink_state::SinkState;
use crate::{SinkWrite, TierError};

/// Keys in one statement.
const KEYS_AT_ONCE: usize = 500;

/// The tables of the definitions, by their ids.
pub type Tables = BTreeMap<MetricTableId, Arc<SqlTable>>;

/// Limits for the length of statements.
#[derive(Debug, Clone, Copy)]
pub struct StatementLimits {
    /// After this length a new statement begins.
    pub statement: usize,
    /// No statement may be longer.
    pub packet: usize,
}

/// What is known about the stored rows.
#[derive(Debug, Clone, Copy)]
pub struct KnownRows<'a> {
    pub written: &'a WrittenRows,
    pub basis: WriteChain,
    /// Rows of earlier days may have been deleted.
    pub kept_from: Day,
}

/// A patch as rows of its table.
struct DecodedPatch<'a> {
    key: &'a BlockKey,
    version: Tip,
    rows: BlockRows<'a>,
    /// With whether the row is deleted.
    fingerprints: Vec<(RowFingerprint, bool)>,
}

impl<'a> DecodedPatch<'a> {
    fn new(tables: &'a Tables, (key, patch): &'a (BlockKey, BlockPatch)) -> Result<Self, MysqlFailure> {
        let table = tables.get(&key.table).ok_or_else(|| unknown_table(key.table))?;
        let (rows, deleted) = table.decode_patch(key, patch).map_err(|error| damaged(place(table, key), error))?;
        Ok(Self {
            key,
            version: patch.version,
            fingerprints: rows.fingerprints().into_iter().zip(deleted).collect(),
            rows,
        })
    }
}

fn place(table: &SqlTable, key: &BlockKey) -> String {
    format!("block {} {} {}", table.name, key.day, key.key)
}

/// Also brings `known` up to date.
pub async fn write(
    conn: &mut Conn,
    tables: &Tables,
    partition: PartitionId,
    write: &SinkWrite,
    limits: StatementLimits,
    known: KnownRows<'_>,
) -> Result<(), MysqlFailure> {
    conn.query_drop("start transaction").await?;
    let tip = locked_tip(conn, partition).await?;
    SinkState { tip, ..SinkState::default() }.check(TIER, write)?;
    let patches = write.patches.iter().map(|patch| DecodedPatch::new(tables, patch)).collect::<Result<Vec<_>, _>>()?;
    if !patches.iter().all(|patch| known.written.can_patch(known.basis, patch.key, &patch.fingerprints)) {
        known.written.done(known.basis, tip, Vec::new());
        return Err(TierError::Unpatchable { tier: TIER }.into());
    }
    // Before the next await: other writes may take these blocks out of memory.
    let change = |patch: &DecodedPatch<'_>| BlockDigest {
        version: patch.version,
        digest: known.written.digest_change(known.basis, patch.key, &patch.fingerprints),
    };
    let digest_changes: Vec<_> = patches.iter().map(|patch| (patch.key, change(patch))).collect();
    let mut writer = Writer { conn, partition, limits, text: Vec::new() };
    writer.announce(write).await?;
    writer.forget(&write.forget).await?;
    let mut rows = writer.put(tables, &write.blocks, known).await?;
    writer.patch(tables, &patches).await?;
    writer.put_digests(tables, &digest_changes, mysql_digests::PATCH_TAIL).await?;
    writer.remove(tables, &write.remove).await?;
    rows.extend(write.remove.iter().map(|key| (key.clone(), Vec::new())));
    writer.move_tip(write).await?;
    writer.conn.query_drop("commit").await?;
    patches.iter().for_each(|patch| known.written.patched(known.basis, patch.key, &patch.fingerprints));
    known.written.done(known.basis, write.tip, rows);
    Ok(())
}

/// The partition's tip, locked until the transaction ends.
async fn locked_tip(conn: &mut Conn, partition: PartitionId) -> Result<Tip, MysqlFailure> {
    let statement = format!(
        "select holdfast_epoch, holdfast_number from holdfast_place where holdfast_partition = {partition} for update"
    );
    let found: Option<(u64, u64)> = conn.query_first(&statement).await?;
    if let Some((epoch, number)) = found {
        return Ok(Tip::new(epoch, number));
    }
    // The row has been deleted: the partition is then as before any write.
    conn.query_drop(format!("insert ignore into holdfast_place (holdfast_partition) values ({partition})")).await?;
    let found: Option<(u64, u64)> = conn.query_first(&statement).await?;
    Ok(found.map(|(epoch, number)| Tip::new(epoch, number)).unwrap_or_default())
}

struct Writer<'a> {
    conn: &'a mut Conn,
    partition: PartitionId,
    limits: StatementLimits,
    /// The statement being built.
    text: Vec<u8>,
}

impl Writer<'_> {
    fn add(&mut self, text: &str) {
        self.text.extend_from_slice(text.as_bytes());
    }

    async fn send(&mut self) -> Result<(), MysqlFailure> {
        if self.text.len() + 64 > self.limits.packet {
            return Err(MysqlError::unsuitable(
                format!(
                    "a statement needs {} bytes, but max_allowed_packet is {}",
                    self.text.len(),
                    self.limits.packet
                ),
                "raise it: set global max_allowed_packet = 1073741824",
            )
            .into());
        }
        // Reuse the buffer for the next statement.
        let text = std::mem::take(&mut self.text);
        self.conn.query_drop(text.as_slice()).await?;
        self.text = text;
        self.text.clear();
        Ok(())
    }

    /// Merges the announced progress with what was announced before.
    async fn announce(&mut self, write: &SinkWrite) -> Result<(), MysqlFailure> {
        for chunk in write.announce.chunks(KEYS_AT_ONCE) {
            let mut announced = Applied::default();
            for (source, progress) in self.announced(chunk.iter().map(|(source, _)| source)).await? {
                announced.merge_delta(&[(source, progress)]);
            }
            announced.merge_delta(chunk);
            self.add("insert into holdfast_announced (holdfast_partition, source_key, progress) values ");
            for (index, entry) in announced.delta(chunk.iter().map(|(source, _)| source)).iter().enumerate() {
                self.add(if index > 0 { ",(" } else { "(" });
                write_int(&mut self.text, self.partition.0);
                self.add(",");
                write_source(&mut self.text, &entry.0);
                self.add(",");
                write_bytes(&mut self.text, &codec::encode(entry));
                self.add(")");
            }
            self.add(" on duplicate key update progress=values(progress)");
            self.send().await?;
        }
        Ok(())
    }

    async fn announced<'a>(
        &mut self,
        sources: impl Iterator<Item = &'a SourceId>,
    ) -> Result<holdfast_model::applied::AppliedDelta, MysqlFailure> {
        self.add_source_condition("select progress from holdfast_announced where holdfast_partition=", sources);
        let text = std::mem::take(&mut self.text);
        let found: Vec<Vec<u8>> = self.conn.query(text.as_slice()).await?;
        let place = || format!("partition {} source", self.partition);
        found.iter().map(|bytes| codec::decode("source", bytes).map_err(|error| damaged(place(), error))).collect()
    }

    async fn forget(&mut self, sources: &[SourceId]) -> Result<(), MysqlFailure> {
        for sources in sources.chunks(KEYS_AT_ONCE) {
            self.add_source_condition("delete from holdfast_announced where holdfast_partition=", sources.iter());
            self.send().await?;
        }
        Ok(())
    }

    fn add_source_condition<'a>(&mut self, head: &str, sources: impl Iterator<Item = &'a SourceId>) {
        self.add(head);
        write_int(&mut self.text, self.partition.0);
        self.add(" and source_key in (");
        for (index, source) in sources.enumerate() {
            if index > 0 {
                self.add(",");
            }
            write_source(&mut self.text, source);
        }
        self.add(")");
    }

    async fn put(
        &mut self,
        tables: &Tables,
        blocks: &[(BlockKey, StoredBlock)],
        known: KnownRows<'_>,
    ) -> Result<RowsAfterWrite, MysqlFailure> {
        // If a block occurs twice, the later one counts.
        let blocks: BTreeMap<&BlockKey, &StoredBlock> = blocks.iter().map(|(key, block)| (key, block)).collect();
        let mut rewritten: BTreeMap<DeletionGroup, Vec<&Key>> = BTreeMap::new();
        let mut gone: Vec<(&BlockKey, Vec<u64>)> = Vec::new();
        let mut written = Vec::with_capacity(blocks.len());
        let mut digests = Vec::with_capacity(blocks.len());
        let mut open: Option<&SqlTable> = None;
        for (key, block) in blocks {
            let table = tables.get(&key.table).ok_or_else(|| unknown_table(key.table))?;
            let rows = table.decode(key, block).map_err(|error| damaged(place(table, key), error))?;
            let fingerprints = rows.fingerprints();
            let before = known.written.rows(known.basis, key).filter(|_| key.day >= known.kept_from);
            let changed = match before.map(|before| Difference::between(&before, &fingerprints)) {
                Some(difference) => {
                    gone.extend((!difference.gone.is_empty()).then_some((key, difference.gone)));
                    difference.changed
                }
                None => {
                    let group = DeletionGroup { table: key.table, day: key.day, except_version: Some(block.version) };
                    rewritten.entry(group).or_default().push(&key.key);
                    (0..rows.len()).collect()
                }
            };
            self.upsert(&mut open, table, &rows, changed).await?;
            digests.push((
                key,
                BlockDigest { version: block.version, digest: block_digest(fingerprints.iter().copied()) },
            ));
            written.push((key.clone(), fingerprints));
        }
        self.end_insert(&mut open).await?;
        self.delete(tables, rewritten).await?;
        self.delete_rows(tables, &gone).await?;
        self.put_digests(tables, &digests, mysql_digests::REPLACE_TAIL).await?;
        Ok(written)
    }

    async fn put_digests(
        &mut self,
        tables: &Tables,
        digests: &[(&BlockKey, BlockDigest)],
        tail: &str,
    ) -> Result<(), MysqlFailure> {
        for digests in digests.chunks(mysql_digests::BLOCKS_AT_ONCE) {
            for (index, (key, digest)) in digests.iter().enumerate() {
                self.add(if index > 0 { "," } else { mysql_digests::INSERT_HEAD });
                mysql_digests::write_row(&mut self.text, &tables[&key.table], self.partition, key, *digest);
            }
            self.add(tail);
            self.send().await?;
        }
        Ok(())
    }

    async fn patch(&mut self, tables: &Tables, patches: &[DecodedPatch<'_>]) -> Result<(), MysqlFailure> {
        let (mut open, mut gone, mut only_deletes) = (None, Vec::new(), Vec::new());
        for patch in patches {
            let (deleted, changed): (Vec<_>, Vec<_>) =
                (0..patch.rows.len()).partition(|row| patch.fingerprints[*row].1);
            only_deletes.extend(changed.is_empty().then_some(patch));
            if !deleted.is_empty() {
                gone.push((patch.key, deleted.iter().map(|row| patch.fingerprints[*row].0.number).collect()));
            }
            self.upsert(&mut open, &tables[&patch.key.table], &patch.rows, changed).await?;
        }
        self.end_insert(&mut open).await?;
        self.delete_rows(tables, &gone).await?;
        // A block's version is that of its newest row.
        for DecodedPatch { key, version: Tip { epoch, number }, .. } in only_deletes {
            let table = &tables[&key.table];
            self.add(&format!("update {} set holdfast_epoch={epoch}, holdfast_number={number}", quoted(&table.name)));
            self.add(&format!(" where holdfast_partition={} and holdfast_day={}", self.partition, key.day));
            table.write_keys(&mut self.text, [&key.key].into_iter());
            self.add(" order by holdfast_row limit 1");
            self.send().await?;
        }
        Ok(())
    }

    /// `open`: the table of the statement being built.
    async fn upsert<'a>(
        &mut self,
        open: &mut Option<&'a SqlTable>,
        table: &'a SqlTable,
        rows: &BlockRows<'_>,
        changed: Vec<usize>,
    ) -> Result<(), MysqlFailure> {
        if open.is_some_and(|open| open.id != table.id) {
            self.end_insert(open).await?;
        }
        for row in changed {
            self.add(if open.replace(table).is_some() { "," } else { table.insert_head() });
            rows.write_row(&mut self.text, self.partition, row);
            if self.text.len() >= self.limits.statement {
                self.end_insert(open).await?;
            }
        }
        Ok(())
    }

    async fn end_insert(&mut self, open: &mut Option<&SqlTable>) -> Result<(), MysqlFailure> {
        match open.take() {
            Some(table) => {
                self.add(table.insert_tail());
                self.send().await
            }
            None => Ok(()),
        }
    }

    async fn remove(&mut self, tables: &Tables, blocks: &[BlockKey]) -> Result<(), MysqlFailure> {
        let mut removed: BTreeMap<DeletionGroup, Vec<&Key>> = BTreeMap::new();
        // Tables without a definition have no readers, so they can be skipped.
        for key in blocks.iter().filter(|key| tables.contains_key(&key.table)) {
            removed
                .entry(DeletionGroup { table: key.table, day: key.day, except_version: None })
                .or_default()
                .push(&key.key);
        }
        for (group, keys) in &removed {
            for keys in keys.chunks(KEYS_AT_ONCE) {
                self.add(&mysql_digests::delete_head(&tables[&group.table]));
                self.add(&format!("holdfast_partition={} and holdfast_day={}", self.partition, group.day));
                mysql_digests::write_keys(&mut self.text, keys.iter().copied());
                self.send().await?;
            }
        }
        self.delete(tables, removed).await
    }

    async fn delete(
        &mut self,
        tables: &Tables,
        blocks: BTreeMap<DeletionGroup, Vec<&Key>>,
    ) -> Result<(), MysqlFailure> {
        for (group, keys) in blocks {
            let table = &tables[&group.table];
            for keys in keys.chunks(KEYS_AT_ONCE) {
                self.add(&table.delete_head());
                self.add(&format!("holdfast_partition={} and holdfast_day={}", self.partition, group.day));
                table.write_keys(&mut self.text, keys.iter().copied());
                if let Some(Tip { epoch, number }) = group.except_version {
                    self.add(&format!(" and (holdfast_epoch<>{epoch} or holdfast_number<>{number})"));
                }
                self.send().await?;
            }
        }
        Ok(())
    }

    /// Deletes single rows that their blocks no longer have.
    async fn delete_rows(&mut self, tables: &Tables, gone: &[(&BlockKey, Vec<u64>)]) -> Result<(), MysqlFailure> {
        for group in gone.chunk_by(|(a, _), (b, _)| (a.table, a.day) == (b.table, b.day)) {
            let (BlockKey { table, day, .. }, _) = group[0];
            for blocks in group.chunks(KEYS_AT_ONCE) {
                self.add(&tables[table].delete_head());
                self.add(&format!("holdfast_partition={} and holdfast_day={day} and (", self.partition));
                for (index, (block, numbers)) in blocks.iter().enumerate() {
                    self.add(if index > 0 { " or " } else { "" });
                    tables[table].write_rows(&mut self.text, &block.key, numbers);
                }
                self.add(")");
                self.send().await?;
            }
        }
        Ok(())
    }

    async fn move_tip(&mut self, write: &SinkWrite) -> Result<(), MysqlFailure> {
        let Tip { epoch, number } = write.tip;
        self.add(&format!("update holdfast_place set holdfast_epoch={epoch}, holdfast_number={number}"));
        if let Some(record) = &write.record {
            self.add(", record=");
            write_bytes(&mut self.text, &codec::encode(record));
        }
        self.add(&format!(" where holdfast_partition={}", self.partition));
        self.send().await
    }
}

/// Blocks whose rows can be deleted by one statement: all rows, or those with another version.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DeletionGroup {
    table: MetricTableId,
    day: Day,
    except_version: Option<Tip>,
}

fn write_source(out: &mut Vec<u8>, source: &SourceId) {
    write_bytes(out, &key_bytes(&codec::to_bytes(source)));
}
