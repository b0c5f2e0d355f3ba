//! The states of some blocks of one metric table: with them an owner goes on counting in these blocks. Pure.
//!
//! Invariant: blocks are in order, each once, and the rows of a block stand together.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::interleave_record_batch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use bytes::Bytes;
use holdfast_model::aggregate::AggregateStates;
use holdfast_model::block::MetricTableId;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::metric::MetricTable;
use holdfast_model::rows::{Compression, WEIGHT, compress, decode_rows, decompress, encode_rows};
use holdfast_tiers::cold::BlockPlace;
use serde::{Deserialize, Serialize};

/// About, before compression.
const STORED_ROW_BYTES: usize = 64;

#[derive(Debug, Clone, PartialEq)]
pub struct BlockStates {
    pub table: MetricTableId,
    /// With the number of its rows. Without rows, nothing is left of the block.
    pub blocks: Vec<(BlockPlace, u32)>,
    /// As `state_schema` describes them.
    pub rows: RecordBatch,
    /// For each aggregate, one state for each row.
    pub states: Vec<AggregateStates>,
}

/// Window, groups, and the number of source rows.
pub fn state_schema(table: &MetricTable) -> SchemaRef {
    let groups = table.schema.fields().iter().take(1 + table.metric.group.len()).cloned();
    Arc::new(Schema::new(groups.chain([Arc::new(Field::new(WEIGHT, DataType::Int64, false))]).collect::<Vec<_>>()))
}

/// As how many rows each of these counts where files are sized: one for each KiB. A row may have thousands of distinct values.
pub fn row_size(states: &[AggregateStates]) -> usize {
    (states.iter().map(|state| state.bytes() / state.len().max(1)).sum::<usize>() >> 10).max(1)
}

/// The stored form.
#[derive(Serialize, Deserialize)]
struct StoredStates {
    #[serde(with = "codec::byte_string")]
    rows: Bytes,
    /// Blocks and states.
    #[serde(with = "codec::byte_string")]
    rest: Bytes,
}

impl BlockStates {
    /// The number of the first row of each block, and at last that of all rows.
    fn starts(&self) -> Vec<usize> {
        let mut starts = vec![0];
        starts.extend(self.blocks.iter().scan(0, |end, (_, rows)| {
            *end += *rows as usize;
            Some(*end)
        }));
        starts
    }

    /// These blocks, in this order. `wanted`: the number of a part, and of a block in it.
    pub fn gather(parts: &[&Self], wanted: &[(usize, usize)]) -> Self {
        let starts: Vec<Vec<usize>> = parts.iter().map(|part| part.starts()).collect();
        let rows = |(part, block): &(usize, usize)| {
            let (part, block) = (*part, *block);
            (starts[part][block]..starts[part][block + 1]).map(move |row| (part, row))
        };
        let places: Vec<(usize, usize)> = wanted.iter().flat_map(rows).collect();
        let batches: Vec<&RecordBatch> = parts.iter().map(|part| &part.rows).collect();
        let state = |number: usize| {
            let all: Vec<&AggregateStates> = parts.iter().map(|part| &part.states[number]).collect();
            AggregateStates::gather(&all, &places)
        };
        Self {
            table: parts[0].table,
            blocks: wanted.iter().map(|(part, block)| parts[*part].blocks[*block].clone()).collect(),
            rows: interleave_record_batch(&batches, &places).expect("all parts have the columns of one table"),
            states: (0..parts[0].states.len()).map(state).collect(),
        }
    }

    pub fn filter(&self, is_wanted: impl Fn(&(BlockPlace, u32)) -> bool) -> Self {
        let wanted = (0..self.blocks.len()).filter(|block| is_wanted(&self.blocks[*block]));
        Self::gather(&[self], &wanted.map(|block| (0, block)).collect::<Vec<_>>())
    }

    /// All blocks of parts that follow one another. `None`: there are no parts.
    pub fn join(parts: &[&Self]) -> Option<Self> {
        let blocks =
            parts.iter().enumerate().flat_map(|(part, states)| (0..states.blocks.len()).map(move |it| (part, it)));
        (!parts.is_empty()).then(|| Self::gather(parts, &blocks.collect::<Vec<_>>()))
    }

    /// Cuts between blocks, so that each part has about so many rows.
    pub fn cut(&self, most_rows: usize) -> impl Iterator<Item = Self> {
        let (mut from, mut rows) = (0, 0);
        let mut parts = Vec::new();
        for (number, (_, count)) in self.blocks.iter().enumerate() {
            rows += *count as usize;
            if rows >= most_rows || number + 1 == self.blocks.len() {
                parts.push(from..number + 1);
                (from, rows) = (number + 1, 0);
            }
        }
        parts.into_iter().map(|blocks| Self::gather(&[self], &blocks.map(|block| (0, block)).collect::<Vec<_>>()))
    }

    pub fn encode(&self) -> Vec<u8> {
        let rows = encode_rows(&self.rows, Compression::Lz4).into();
        // In one pass: measuring the states first would cost as much as writing them.
        let mut plain = Vec::with_capacity(self.rows.num_rows() * STORED_ROW_BYTES);
        codec::write_bytes(&mut plain, &(&self.blocks, &self.states));
        let rest = compress(&plain).into();
        codec::encode(&StoredStates { rows, rest })
    }

    /// The inverse of `encode`.
    pub fn decode(table: &MetricTable, bytes: &[u8]) -> Result<Self, CodecError> {
        let StoredStates { rows, rest } = codec::decode("states of blocks", bytes)?;
        let rows = decode_rows(&state_schema(table), &rows)?;
        let (blocks, states): (Vec<(BlockPlace, u32)>, Vec<AggregateStates>) =
            codec::from_bytes("states of blocks", &decompress(&rest)?)?;
        let count = blocks.iter().map(|(_, rows)| *rows as usize).sum::<usize>();
        if count != rows.num_rows() || states.iter().any(|state| state.len() != count) {
            return Err(CodecError::malformed("states of blocks", "its parts do not fit together"));
        }
        Ok(Self { table: table.id, blocks, rows, states })
    }
}
