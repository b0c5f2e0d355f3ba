//! What a partition's owner tells a capture of a table. Pure.
//!
//! Invariant: it is of one moment: the rows are exactly those of the sources' spans that it names.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::applied::AppliedDelta;
use holdfast_model::block::Day;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::id::Key;
use holdfast_model::unreadable::{UnreadableCounts, UnreadablePart};
use holdfast_net::envelope::{Bodies, Message};
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use serde::{Deserialize, Serialize};

/// What one partition has of a table.
#[derive(Debug, Clone, PartialEq)]
pub struct CountedTable {
    /// Those that came from a database's log.
    pub sources: AppliedDelta,
    /// It has no rows, and never had any.
    pub is_empty: bool,
    /// Some of its rows were loaded or pushed. Of rows that an earlier release has added up, that is not known.
    pub has_pushed: bool,
    /// The archive has all counted rows from this day on. `Day::MAX`: the cluster keeps no rows.
    pub complete_from: Day,
    /// Only the number of such rows and values is kept.
    pub unreadable: UnreadableCounts,
    /// An earlier release has left rows out. Only a new generation ends that gap.
    pub has_rejected: bool,
    /// If they were asked for.
    pub rows: Option<CountedPlaces>,
}

/// Where a partition's rows of a table are.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CountedPlaces {
    pub files: Vec<Arc<str>>,
    pub waiting: Vec<EncodedRows>,
    /// Rows of these count no more, though files may have some.
    pub deleted_keys: Arc<BTreeSet<Key>>,
}

/// The fields that every release sends. The numbers of unreadable values follow as a body, if there are any.
#[derive(Serialize, Deserialize)]
pub struct CountedTableMeta {
    sources: AppliedDelta,
    is_empty: bool,
    has_pushed: bool,
    complete_from: Day,
    unreadable_rows: i64,
    has_rejected: bool,
    rows: Option<CountedPlaces>,
}

impl Message for CountedTable {
    type Meta = CountedTableMeta;

    fn split(self, bodies: &mut Vec<Bytes>) -> CountedTableMeta {
        let Self { sources, is_empty, has_pushed, complete_from, unreadable, has_rejected, rows } = self;
        let by_column = Vec::from_iter(unreadable.iter().filter_map(|(part, count)| Some((part.column()?, count))));
        bodies.extend((!by_column.is_empty()).then(|| Bytes::from(codec::to_bytes(&by_column))));
        let unreadable_rows =
            unreadable.iter().find(|(part, _)| *part == UnreadablePart::Row).map_or(0, |(_, count)| count);
        CountedTableMeta { sources, is_empty, has_pushed, complete_from, unreadable_rows, has_rejected, rows }
    }

    fn join(meta: CountedTableMeta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        let CountedTableMeta { sources, is_empty, has_pushed, complete_from, unreadable_rows, has_rejected, rows } =
            meta;
        let by_column: Vec<(u16, i64)> = match bodies.rest() {
            0 => Vec::new(),
            rest => codec::from_bytes("unreadable values", &bodies.take(rest as u64)?)?,
        };
        let values = by_column.into_iter().map(|(column, count)| (UnreadablePart::Value { column }, count));
        let unreadable = values.chain([(UnreadablePart::Row, unreadable_rows)]).collect();
        Ok(Self { sources, is_empty, has_pushed, complete_from, unreadable, has_rejected, rows })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(unreadable: &[(UnreadablePart, i64)]) -> CountedTable {
        CountedTable {
            sources: AppliedDelta::default(),
            is_empty: false,
            has_pushed: false,
            complete_from: 3,
            unreadable: unreadable.iter().copied().collect(),
            has_rejected: true,
            rows: None,
        }
    }

    #[test]
    fn only_unreadable_values_add_to_the_message_that_earlier_releases_know() {
        use holdfast_net::envelope::{decode, encode};

        let of_rows = counted(&[(UnreadablePart::Row, 2)]);
        let mut bodies = Vec::new();
        let released = (AppliedDelta::default(), false, false, 3 as Day, 2_i64, true, None::<CountedPlaces>);
        assert_eq!(codec::to_bytes(&of_rows.clone().split(&mut bodies)), codec::to_bytes(&released));
        assert!(bodies.is_empty());
        for sent in [of_rows, counted(&[(UnreadablePart::Row, 2), (UnreadablePart::Value { column: 4 }, -1)])] {
            assert_eq!(decode::<CountedTable>("it", encode(sent.clone()).to_bytes()).expect("it is whole"), sent);
        }
    }
}
