//! Decodes rows whose buffers are LZ4 frames, straight into their columns.
//!
//! Arrow's reader clears 256 KiB for each buffer, and a batch's buffers have a few. The frames' format is in
//! <https://github.com/lz4/lz4/blob/dev/doc/lz4_Frame_format.md>.
//!
//! Invariant: it gives the rows that Arrow's reader gives, or nothing. Then that reader decides.

use arrow::array::{ArrayData, RecordBatch, make_array};
use arrow::buffer::Buffer;
use arrow::datatypes::{DataType, SchemaRef};
use arrow::ipc::{self, CompressionType};
use bytes::Buf;

/// The magic number, and the flags for independent blocks without checksums.
const FRAME_START: [u8; 5] = [0x04, 0x22, 0x4d, 0x18, 0x60];
/// In the length of a block that is not compressed.
const PLAIN_BLOCK: u32 = 1 << 31;
/// The length of a buffer that is not compressed.
const PLAIN_BUFFER: i64 = -1;
/// LZ4 cannot compress more. So a damaged length allocates little.
const MOST_RATIO: usize = 255;

/// All buffers of `header` must lie within `body`.
pub(super) fn decode(schema: &SchemaRef, header: ipc::RecordBatch<'_>, body: &Buffer) -> Option<RecordBatch> {
    header.compression().filter(|it| it.codec() == CompressionType::LZ4_FRAME)?;
    let nodes = header.nodes().filter(|nodes| nodes.len() == schema.fields().len())?;
    let mut stored = header.buffers()?.iter().map(|it| &body[it.offset() as usize..][..it.length() as usize]);
    let mut columns = Vec::with_capacity(nodes.len());
    for (field, node) in schema.fields().iter().zip(nodes) {
        let (kind, validity) = (field.data_type(), stored.next()?);
        let nulls = if node.null_count() > 0 { Some(decompress(validity)?) } else { None };
        let buffers = (0..buffer_count(kind)?).map(|_| decompress(stored.next()?)).collect::<Option<_>>()?;
        let len = u32::try_from(node.length()).ok().filter(|_| node.length() == header.length())?;
        columns.push(make_array(ArrayData::try_new(kind.clone(), len as usize, nulls, 0, buffers, Vec::new()).ok()?));
    }
    RecordBatch::try_new(schema.clone(), columns).ok()
}

/// Beside the one for nulls.
fn buffer_count(kind: &DataType) -> Option<usize> {
    match kind {
        DataType::Utf8 | DataType::Binary => Some(2),
        _ => (kind.is_primitive() || *kind == DataType::Boolean).then_some(1),
    }
}

fn decompress(mut stored: &[u8]) -> Option<Buffer> {
    let len = if stored.is_empty() { PLAIN_BUFFER } else { stored.try_get_i64_le().ok()? };
    if len == PLAIN_BUFFER {
        return Some(Buffer::from(stored));
    }
    let mut plain = vec![0; usize::try_from(len).ok().filter(|len| len / MOST_RATIO <= stored.len())?];
    // The largest size of a block and the header's checksum follow.
    let (mut blocks, mut filled) = (stored.strip_prefix(&FRAME_START)?.get(2..)?, 0);
    while let size @ 1.. = blocks.try_get_u32_le().ok()? {
        let block = blocks.split_off(..(size & !PLAIN_BLOCK) as usize)?;
        if size & PLAIN_BLOCK == 0 {
            filled += lz4_flex::block::decompress_into(block, &mut plain[filled..]).ok()?;
        } else {
            plain.get_mut(filled..filled + block.len())?.copy_from_slice(block);
            filled += block.len();
        }
    }
    (filled == plain.len()).then(|| Buffer::from_vec(plain))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{BooleanArray, Decimal128Array, Int64Array, StringArray};
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::rows::{Compression, encode_rows, split_message};

    /// In a large one, the first block of `id` cannot be compressed, and the second can.
    fn sample(count: i64) -> RecordBatch {
        let ids = (0..count).map(|row| if row < 40_000 { xxh3_64(&row.to_le_bytes()) as i64 } else { 7 });
        let texts = (0..count).map(|row| (row % 3 > 0).then_some("größe"));
        RecordBatch::try_from_iter([
            ("id", Arc::new(Int64Array::from_iter_values(ids)) as _),
            ("text", Arc::new(StringArray::from_iter(texts)) as _),
            ("amount", Arc::new(Decimal128Array::from_iter_values(0..count.into())) as _),
            ("paid", Arc::new(BooleanArray::from_iter((0..count).map(|row| Some(row % 5 == 0)))) as _),
        ])
        .unwrap()
    }

    #[test]
    fn what_arrow_writes_is_read_without_its_reader() {
        for rows in [0, 1, 800, 70_000].map(sample) {
            let bytes = encode_rows(&rows, Compression::Lz4);
            let (_, header, body_at) = split_message(&bytes).unwrap();
            assert_eq!(decode(&rows.schema(), header, &Buffer::from(&bytes[body_at..])), Some(rows));
        }
    }

    #[test]
    fn damaged_buffers_give_valid_columns_or_nothing() {
        let rows = sample(100);
        let bytes = encode_rows(&rows, Compression::Lz4);
        let (_, header, body_at) = split_message(&bytes).unwrap();
        for at in 0..bytes.len() - body_at {
            let mut body = bytes[body_at..].to_vec();
            body[at] ^= 0x55;
            if let Some(found) = decode(&rows.schema(), header, &Buffer::from_vec(body)) {
                assert!(found.columns().iter().all(|column| column.to_data().validate_full().is_ok()));
            }
        }
    }
}
