//! Tells whether an answer to a query has changed. Pure.
//!
//! Invariant: it leaves out what differs from one node or moment to the next: times, and where the answer was read.

use arrow::array::RecordBatch;
use memchr::memmem;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::DELAYED_MS;
use crate::answer;
use crate::consistency::Consistency;
use crate::quality::Quality;

/// `json`: what `answer::json` has made of the two.
pub fn of_answer(json: &[u8], rows: &RecordBatch, quality: &Quality) -> u64 {
    // Within a text, the quotes would be escaped.
    let end_of_rows = memmem::rfind(json, b"],\"quality\":").unwrap_or(json.len());
    let lasting = Quality {
        consistency: Consistency::NothingRead,
        as_of_ms: None,
        as_of_newest_ms: None,
        age_ms: quality.age_ms.map(|age_ms| (age_ms > DELAYED_MS).into()),
        verified_ms: None,
        rows_without_owner: 0,
        served_by: Vec::new(),
        ..quality.clone()
    };
    xxh3_64_with_seed(&json[..end_of_rows], xxh3_64(&answer::json(&rows.slice(0, 0), &lasting, 0)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, StringArray};
    use holdfast_model::doubt::DoubtCode;
    use holdfast_model::mode::{Mode, Modes};

    use super::*;
    use crate::named_data::NamedData;
    use crate::note::AnswerNote;
    use crate::quality::ServedBy;

    fn digest(value: &str, change: impl FnOnce(&mut Quality)) -> u64 {
        let column = Arc::new(StringArray::from(vec![value])) as ArrayRef;
        let rows = RecordBatch::try_from_iter([("name", column)]).expect("a column");
        let mut quality = Quality::current(Modes::default(), 1_000);
        change(&mut quality);
        of_answer(&answer::json(&rows, &quality, 17), &rows, &quality)
    }

    #[test]
    fn rows_and_quality_count_but_not_the_mere_age() {
        let plain = digest("a", |_| {});
        let later = |it: &mut Quality| {
            (it.as_of_ms, it.age_ms, it.served_by) = (Some(9_000), Some(DELAYED_MS), vec![ServedBy::Hot]);
        };
        assert_eq!(digest("a", later), plain);
        let others = [
            digest("b", |_| {}),
            digest("a", |it| it.age_ms = Some(DELAYED_MS + 1)),
            digest("a", |it| it.add_doubt(DoubtCode::Unreadable, "partition 1", NamedData::Nothing)),
            digest("a", |it| it.notes.push(AnswerNote::new("a note", NamedData::Nothing))),
            digest("a", |it| it.modes.cache = Mode::Degraded),
        ];
        assert!(!others.contains(&plain));
    }
}
