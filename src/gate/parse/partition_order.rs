//! The permutation that sorts the rows of a request by partition. Pure.
//!
//! Invariant: the rows of a partition keep their order. All partitions of a column share one buffer: a buffer for each would cost an
//! allocation and a growing vector per partition and column.

use std::ops::Range;

use holdfast_model::id::PartitionId;

/// The partition of each row, in the order of the request.
#[derive(Debug)]
pub struct RowPartitions {
    partition_of: Vec<u16>,
    /// The number of rows of each partition.
    counts: Vec<u32>,
}

/// The order of rows after sorting by partition.
#[derive(Debug)]
pub struct PartitionOrder {
    /// For each row, its new index.
    new_index: Vec<u32>,
    /// For each partition, the index of its first row; then the number of all rows.
    starts: Vec<u32>,
}

impl RowPartitions {
    pub fn new(partitions: u16) -> Self {
        Self { partition_of: Vec::new(), counts: vec![0; usize::from(partitions)] }
    }

    /// Adds the next row. At most 2^32 − 1: a request is limited to less.
    #[inline]
    pub fn push(&mut self, partition: PartitionId) {
        self.partition_of.push(partition.0);
        self.counts[usize::from(partition.0)] += 1;
    }

    pub fn len(&self) -> usize {
        self.partition_of.len()
    }

    pub fn partitions(&self) -> u16 {
        self.counts.len() as u16
    }

    /// A counting sort.
    pub fn into_order(self) -> PartitionOrder {
        let mut next = 0;
        let mut starts: Vec<u32> = vec![0];
        starts.extend(self.counts.iter().map(|count| {
            next += count;
            next
        }));
        let mut next_free = starts.clone();
        let place = |partition: &u16| {
            let place = &mut next_free[usize::from(*partition)];
            *place += 1;
            *place - 1
        };
        PartitionOrder { new_index: self.partition_of.iter().map(place).collect(), starts }
    }
}

impl PartitionOrder {
    /// The rows of each partition that has any, as a range of new indexes.
    pub fn parts(&self) -> impl Iterator<Item = (PartitionId, Range<usize>)> {
        let ranges = self.starts.windows(2).map(|ends| ends[0] as usize..ends[1] as usize).enumerate();
        ranges.filter(|(_, range)| !range.is_empty()).map(|(index, range)| (PartitionId(index as u16), range))
    }

    /// Sorts a column of plain values.
    pub fn values<T: Copy + Default>(&self, values: &[T]) -> Vec<T> {
        let mut sorted = vec![T::default(); values.len()];
        for (value, place) in values.iter().zip(&self.new_index) {
            sorted[*place as usize] = *value;
        }
        sorted
    }

    /// Sorts a column of texts. Returns the start of each text, the end of the last, and the bytes of all.
    pub fn texts(&self, ends: &[usize], bytes: &[u8]) -> (Vec<i32>, Vec<u8>) {
        let mut offsets = vec![0; ends.len() + 1];
        let mut from = 0;
        for (end, place) in ends.iter().zip(&self.new_index) {
            offsets[*place as usize + 1] = i32::try_from(end - from).expect("a request is limited to less than 2 GiB");
            from = *end;
        }
        let mut total = 0;
        for offset in &mut offsets {
            total += *offset;
            *offset = total;
        }
        let mut sorted = vec![0; bytes.len()];
        let mut from = 0;
        for (end, place) in ends.iter().zip(&self.new_index) {
            let to = offsets[*place as usize] as usize;
            sorted[to..to + end - from].copy_from_slice(&bytes[from..*end]);
            from = *end;
        }
        (offsets, sorted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_partition_has_its_rows_in_their_order(rows in prop::collection::vec((0u16..5, "[a-c]{0,3}"), 0..50)) {
            let mut partitions = RowPartitions::new(5);
            rows.iter().for_each(|(partition, _)| partitions.push(PartitionId(*partition)));
            let order = partitions.into_order();
            let numbers = order.values(&(0..rows.len()).collect::<Vec<_>>());
            let all: String = rows.iter().map(|(_, text)| text.as_str()).collect();
            let ends: Vec<usize> = rows.iter().scan(0, |end, (_, text)| { *end += text.len(); Some(*end) }).collect();
            let (offsets, bytes) = order.texts(&ends, all.as_bytes());
            let mut seen = 0;
            for (partition, range) in order.parts() {
                let expected: Vec<usize> = (0..rows.len()).filter(|row| rows[*row].0 == partition.0).collect();
                prop_assert_eq!(&numbers[range.clone()], &expected);
                for (place, row) in range.clone().zip(expected) {
                    prop_assert_eq!(&bytes[offsets[place] as usize..offsets[place + 1] as usize], rows[row].1.as_bytes());
                }
                seen += range.len();
            }
            prop_assert_eq!(seen, rows.len());
        }
    }
}
