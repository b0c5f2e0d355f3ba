//! Asks the database how the texts in changed rows' keys compare with a chunk's bounds.
//!
//! Invariant: it connects only for a key with a text, and its questions read no table.

use std::cmp::Ordering;

use arrow::array::RecordBatch;
use tokio::time::sleep;

use super::chunked_snapshot_service::{ChunkedTable, MOST_FAILURES};
use crate::blocking_error::WorkError;
use crate::chunks::chunk_buffer::ChunkRows;
use crate::chunks::key_bound::KeyBound;
use crate::chunks::key_comparison::{KeyComparison, TextQuestion};
use crate::interface::SourceSession;

/// In one statement. Even the longest keys of MySQL then fit into its smallest usual packet.
const MOST_TEXTS: usize = 500;

pub struct TextOrder<'a> {
    table: ChunkedTable<'a>,
    session: Option<Box<dyn SourceSession>>,
}

impl<'a> TextOrder<'a> {
    pub fn new(table: ChunkedTable<'a>) -> Self {
        Self { table, session: None }
    }

    /// It holds for these rows.
    pub async fn comparison(
        &mut self,
        bound: Option<&KeyBound>,
        rows: &[RecordBatch],
    ) -> Result<Option<KeyComparison>, WorkError> {
        let Some(mut comparison) = bound.map(KeyComparison::new) else { return Ok(None) };
        self.extend(&mut comparison, rows).await.map(|()| Some(comparison))
    }

    /// Of the parts of a chunk, what lies below its end.
    pub async fn below(
        &mut self,
        parts: Vec<ChunkRows>,
        until: Option<&KeyBound>,
    ) -> Result<Vec<ChunkRows>, WorkError> {
        let all = || parts.iter().flat_map(|part| &part.rows).map(|(_, rows)| rows);
        let last_rows = Vec::from_iter(all().map(|rows| rows.slice(rows.num_rows() - 1, 1)));
        let Some(mut until) = self.comparison(until, &last_rows).await? else { return Ok(parts) };
        let reaching = Vec::from_iter(all().filter(|rows| !until.is_above(rows, rows.num_rows() - 1)).cloned());
        self.extend(&mut until, &reaching).await?;
        Ok(parts.into_iter().map(|part| part.below(&until)).collect())
    }

    async fn extend(&mut self, comparison: &mut KeyComparison, rows: &[RecordBatch]) -> Result<(), WorkError> {
        for question in comparison.questions(rows) {
            let mut failures = 0;
            // The changes have left their tap, so giving up would end the whole attempt.
            let answer = loop {
                match self.ask(&question).await {
                    Err(WorkError::Failed(_)) if failures < MOST_FAILURES => failures += 1,
                    answer => break answer?,
                }
                sleep(self.table.parts.settings.retry().delay(failures).duration()).await;
            };
            comparison.learn(question, answer);
        }
        Ok(())
    }

    async fn ask(&mut self, question: &TextQuestion) -> Result<Vec<Ordering>, WorkError> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => self.table.session().await?,
        };
        let mut answer = Vec::new();
        for texts in question.texts.chunks(MOST_TEXTS) {
            answer.extend(session.compare_texts(&question.collation, &question.bound, texts).await?);
        }
        if answer.len() != question.texts.len() {
            return Err(WorkError::Failed("the database has not compared all keys".into()));
        }
        self.session = Some(session);
        Ok(answer)
    }
}
