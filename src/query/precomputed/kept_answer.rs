//! Answers that are kept for later: their names, their stored form, and which of them may be given. Pure.
//!
//! Invariant: an answer is given as exact only for the rows that it was computed over. It has nothing of a key that was deleted since, and
//! nothing of a day that is no longer kept.

use std::collections::BTreeSet;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use holdfast_model::block::Day;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::format::sections::Sections;
use holdfast_model::id::Key;
use holdfast_model::mode::Modes;
use holdfast_model::rows::{Compression, decode_rows, encode_rows};
use holdfast_rpc::caller::Caller;
use holdfast_tiers::cache::{AnswerId, EncodedAnswers};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::date_habit::DatedText;
use super::stored_quality::{StoredQuality, sections_of};
use super::{pack, unpack};
use crate::coverage::Coverage;
use crate::failure_reason::FailureReason;
use crate::named_data::NamedData;
use crate::quality::{Quality, ServedBy, UnavailablePart};
use crate::text;

/// A longer text is not precomputed.
pub(super) const TEXT_BYTES: usize = 16 << 10;
const WHAT: &str = "precomputed answer";

/// The id of a caller's answers to a text with any dates, and the text in its parts. `None`: it cannot be precomputed.
pub fn identify(caller: &Caller, text: &str) -> Option<(AnswerId, DatedText)> {
    let dated = (text.len() <= TEXT_BYTES).then(|| DatedText::of(text))?;
    // Otherwise two texts could have the same parts.
    if DatedText::written(&dated.template, &dated.dates)? != text {
        return None;
    }
    // A cryptographic hash: callers choose their texts, and must not be able to hit another's id.
    let mut digest = Sha256::new_with_prefix(codec::to_bytes(&(caller, &dated.template)));
    // A stored caller lacks it. Without one, ids stay those of earlier releases.
    if let Some(list) = &caller.list {
        digest.update(codec::to_bytes(list));
    }
    let digest = digest.finalize();
    Some((AnswerId(*digest.first_chunk()?), dated))
}

/// How many of the deleted keys a query reads. `keys`: `None` for all.
pub fn deleted_among(keys: Option<&[Key]>, deleted: &BTreeSet<Key>) -> usize {
    keys.map_or(deleted.len(), |keys| keys.iter().filter(|key| deleted.contains(key)).count())
}

/// What an answer is the answer to, beside its id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerSubject {
    pub dates: Vec<Day>,
    pub coverage: Coverage,
    /// By `deleted_among`. Keys are deleted permanently, so it only grows.
    pub deleted: usize,
    /// What `now()` was.
    pub at_ms: i64,
}

#[derive(Debug, Clone)]
pub struct KeptAnswer {
    pub subject: AnswerSubject,
    pub rows: RecordBatch,
    pub quality: Quality,
}

#[derive(Serialize, Deserialize)]
struct StoredAnswer {
    subject: AnswerSubject,
    #[serde(with = "codec::byte_string")]
    rows: Bytes,
    quality: StoredQuality,
}

impl AnswerSubject {
    /// May its answer stand for this one's, at least with a caveat? `kept_from_us`: earlier windows have expired.
    fn stands_for(&self, wanted: &Self, kept_from_us: i64) -> bool {
        let (ours, theirs) = (self.coverage, wanted.coverage);
        (&self.dates, self.deleted, ours.table, ours.selection)
            == (&wanted.dates, wanted.deleted, theirs.table, theirs.selection)
            && (ours == theirs || self.at_ms <= wanted.at_ms && ours.first_us >= kept_from_us)
    }
}

impl KeptAnswer {
    pub fn size(&self) -> usize {
        self.rows.get_array_memory_size() + (1 << 10)
    }

    pub fn encode_all(answers: Vec<Self>) -> EncodedAnswers {
        let has_sections = answers.iter().any(|answer| answer.quality.cluster_version.has_sections());
        let sections: Vec<Sections> = answers.iter().map(|answer| sections_of(&answer.quality)).collect();
        let stored = |Self { subject, rows, quality }| StoredAnswer {
            subject,
            rows: encode_rows(&rows, Compression::Plain).into(),
            quality: StoredQuality::of(quality),
        };
        let stored: Vec<StoredAnswer> = answers.into_iter().map(stored).collect();
        EncodedAnswers(if has_sections { pack(&(stored, sections)) } else { pack(&stored) })
    }

    /// Only those with the dates, the table and the selection of `wanted`, whose answers have `schema`.
    pub fn decode_all(
        encoded: &EncodedAnswers,
        wanted: &AnswerSubject,
        schema: &SchemaRef,
    ) -> Result<Vec<Self>, CodecError> {
        let (stored, mut sections): (Vec<StoredAnswer>, Vec<Sections>) =
            unpack(WHAT, &encoded.0).or_else(|_| unpack(WHAT, &encoded.0).map(|stored| (stored, Vec::new())))?;
        sections.resize_with(stored.len(), Sections::default);
        let kept = |(StoredAnswer { subject, rows, quality }, sections)| {
            Ok(Self { subject, rows: decode_rows(schema, &rows)?, quality: quality.into_quality(sections)? })
        };
        let asked = |it: &AnswerSubject| (it.coverage.table, it.coverage.selection);
        let is_of_use = |it: &StoredAnswer| it.subject.dates == wanted.dates && asked(&it.subject) == asked(wanted);
        stored.into_iter().zip(sections).filter(|(answer, _)| is_of_use(answer)).map(kept).collect()
    }

    /// The best of these answers for `wanted`, with the quality that it has now.
    pub fn choose(answers: Vec<Self>, wanted: &AnswerSubject, kept_from_us: i64, modes: Modes) -> Option<Self> {
        let rank = |it: &Self| {
            let is_same = it.subject.coverage == wanted.coverage;
            (is_same && it.quality.exact, is_same, it.subject.coverage.first_us, it.quality.as_of_ms)
        };
        let mut best = answers.into_iter().filter(|it| it.subject.stands_for(wanted, kept_from_us)).max_by_key(rank)?;
        let quality = &mut best.quality;
        (quality.served_by, quality.modes) = (vec![ServedBy::Precomputed], modes);
        quality.age_ms = quality.as_of_ms.map(|as_of_ms| wanted.at_ms.saturating_sub(as_of_ms).max(0));
        if best.subject.coverage != wanted.coverage {
            let doubt = Doubt::new(DoubtCode::PrecomputedEarlier, "").with_detail(text::rfc3339_ms(best.subject.at_ms));
            let what = "the windows that the query means now";
            let reason = FailureReason::own(doubt.reason());
            quality.add_unavailable(UnavailablePart::new(doubt.code, what, reason, NamedData::Nothing));
        }
        Some(best)
    }
}
