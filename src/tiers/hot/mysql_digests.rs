//! A digest of each block, in the table `holdfast_blocks`. It shows that another program has changed, added or deleted the block's rows.
//!
//! Earlier releases do not know that table. So a block without a digest, or newer than it, is believed.
//!
//! Invariant: a digest is written in the transaction of its rows, and never deleted after them. It is the xor of its rows' hashes, so a
//! patch changes it without the other rows.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use holdfast_model::block::{BlockKey, Day};
use holdfast_model::id::{Key, PartitionId, Tip};
use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use xxhash_rust::xxh3::xxh3_64;

use super::mysql_error::MysqlFailure;
use super::mysql_table::{KEY_BYTES, SqlTable, key_bytes};
use super::mysql_value::write_bytes;
use crate::SinkQuery;

pub const INSERT_HEAD: &str = "insert into holdfast_blocks (holdfast_partition, holdfast_table, holdfast_day, holdfast_key, \
                               holdfast_definition, holdfast_epoch, holdfast_number, digest) values ";
/// For whole blocks.
pub const REPLACE_TAIL: &str = " on duplicate key update holdfast_definition=values(holdfast_definition), \
                                holdfast_epoch=values(holdfast_epoch), holdfast_number=values(holdfast_number), \
                                digest=values(digest)";
/// For patches, which give the difference.
pub const PATCH_TAIL: &str = " on duplicate key update holdfast_epoch=values(holdfast_epoch), \
                              holdfast_number=values(holdfast_number), digest=digest^values(digest)";
/// In one statement. So many fit the smallest `max_allowed_packet` that is accepted.
pub const BLOCKS_AT_ONCE: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockDigest {
    pub version: Tip,
    pub digest: u64,
}

/// By day and `key_bytes`.
pub type BlockDigests = BTreeMap<(Day, Vec<u8>), BlockDigest>;

pub fn place_of(block: &BlockKey) -> (Day, Vec<u8>) {
    (block.day, key_bytes(block.key.as_bytes()))
}

pub fn create_statement(tail: &str) -> String {
    format!(
        "create table if not exists holdfast_blocks (holdfast_partition smallint unsigned not null, holdfast_table bigint \
         unsigned not null comment 'hash of its name', holdfast_day int not null, holdfast_key varbinary({KEY_BYTES}) not \
         null, holdfast_definition bigint unsigned not null, holdfast_epoch bigint unsigned not null, holdfast_number \
         bigint unsigned not null, digest bigint unsigned not null, primary key (holdfast_partition, holdfast_table, \
         holdfast_day, holdfast_key)) {tail} comment='holdfast: what the rows of each key and day must be'"
    )
}

/// By its name: a changed definition overwrites the rows of the earlier one, and so must its digests.
fn table_number(table: &SqlTable) -> u64 {
    xxh3_64(table.name.as_bytes())
}

/// A further condition must follow. Those on partition, day and version are as for the table's rows.
pub fn delete_head(table: &SqlTable) -> String {
    format!("delete from holdfast_blocks where holdfast_table={} and ", table_number(table))
}

/// `(…)`, as `INSERT_HEAD` needs it.
pub fn write_row(out: &mut Vec<u8>, table: &SqlTable, partition: PartitionId, block: &BlockKey, digest: BlockDigest) {
    let BlockDigest { version: Tip { epoch, number }, digest } = digest;
    out.extend_from_slice(format!("({partition},{},{},", table_number(table), block.day).as_bytes());
    write_bytes(out, &key_bytes(block.key.as_bytes()));
    out.extend_from_slice(format!(",{},{epoch},{number},{digest})", table.id.0).as_bytes());
}

/// ` and holdfast_key in (…)`.
pub fn write_keys<'a>(out: &mut Vec<u8>, keys: impl Iterator<Item = &'a Key>) {
    out.extend_from_slice(b" and holdfast_key in (");
    for (index, key) in keys.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_bytes(out, &key_bytes(key.as_bytes()));
    }
    out.push(b')');
}

/// Those of the blocks that a query asks for.
pub async fn read(
    conn: &mut Conn,
    table: &SqlTable,
    partition: PartitionId,
    query: &SinkQuery,
) -> Result<BlockDigests, MysqlFailure> {
    let select = format!(
        "select holdfast_day, holdfast_key, holdfast_epoch, holdfast_number, digest from holdfast_blocks where \
         holdfast_partition={partition} and holdfast_table={} and holdfast_definition={} and holdfast_day between {} and {}",
        table_number(table),
        table.id.0,
        query.days.start(),
        query.days.end()
    );
    let of_keys = |keys: &[Key]| {
        let mut statement = select.clone().into_bytes();
        write_keys(&mut statement, keys.iter());
        statement
    };
    let statements: Vec<Vec<u8>> = match &query.keys {
        Some(keys) => keys.chunks(BLOCKS_AT_ONCE).map(of_keys).collect(),
        None => vec![select.clone().into_bytes()],
    };
    let mut digests = BlockDigests::new();
    for statement in statements {
        let found: Vec<(Day, Vec<u8>, u64, u64, u64)> = conn.query(statement.as_slice()).await?;
        for (day, key, epoch, number, digest) in found {
            digests.insert((day, key), BlockDigest { version: Tip::new(epoch, number), digest });
        }
    }
    Ok(digests)
}

/// The day of a block whose rows are not as they were written. Blocks before `base`, and of other days than `kept`, may be half deleted.
pub fn changed_day(written: &BlockDigests, found: &BlockDigests, base: Tip, kept: &RangeInclusive<Day>) -> Option<Day> {
    let mut needed = written.iter().filter(|((day, _), written)| written.version >= base && kept.contains(day));
    let changed = needed.find(|(place, written)| match found.get(*place) {
        Some(found) => found.version <= written.version && found != *written,
        None => written.digest != 0,
    });
    changed.map(|((day, _), _)| *day)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(number: u64, digest: u64) -> BlockDigests {
        BlockDigests::from([((5, vec![7]), BlockDigest { version: Tip::new(1, number), digest })])
    }

    #[test]
    fn a_block_must_have_its_digest_unless_an_earlier_release_has_written_it_or_it_is_obsolete() {
        let changed = |written, found| changed_day(&written, &found, Tip::new(1, 2), &(0..=9));
        assert_eq!(changed(block(3, 40), block(3, 40)), None);
        assert_eq!(changed(block(3, 40), block(3, 41)), Some(5));
        assert_eq!(changed(block(3, 40), block(1, 40)), Some(5), "readers would drop it as obsolete");
        assert_eq!(changed(block(3, 40), BlockDigests::new()), Some(5));
        assert_eq!(changed(block(3, 40), block(4, 41)), None);
        assert_eq!(changed(BlockDigests::new(), block(3, 41)), None);
        assert_eq!(changed(block(1, 40), BlockDigests::new()), None);
        assert_eq!(changed_day(&block(3, 40), &BlockDigests::new(), Tip::new(1, 2), &(6..=9)), None);
    }
}
