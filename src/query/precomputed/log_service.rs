//! A node's log of cold queries on its disk, and on its way to the node that analyses it.
//!
//! Invariant: a segment stays on disk until a saved list has it. The disk holds a bounded number of them; beyond that the oldest go, which is
//! logged.

use std::collections::BTreeMap;
use std::path::PathBuf;

use holdfast_model::task::NodeName;
use holdfast_runtime::durable;
use tracing::warn;

use super::analysis_message::{AnalysisReply, AnalysisRequest, AskAnalysis, NumberedSegment};
use super::cold_log::LogSegment;
use super::pack;
use crate::serve::offload_service::in_background;

const MOST_SEGMENTS: usize = 10_000;
const MOST_BYTES: u64 = 64 << 20;
/// One request has about so much.
const REQUEST_BYTES: u64 = 1 << 20;

pub struct LogFiles {
    folder: PathBuf,
    node: NodeName,
    /// Their sizes, by number.
    segments: BTreeMap<u64, u64>,
    last_number: u64,
    /// What the owner has, by its last reply.
    merged: u64,
}

fn name(number: u64) -> String {
    format!("{number}.log")
}

impl LogFiles {
    pub fn open(folder: PathBuf, node: NodeName) -> Self {
        let numbered = |(name, size): (String, u64)| Some((name.strip_suffix(".log")?.parse().ok()?, size));
        let segments: BTreeMap<u64, u64> = durable::finished_files(&folder).into_iter().filter_map(numbered).collect();
        let last_number = segments.keys().next_back().copied().unwrap_or(0);
        Self { folder, node, segments, last_number, merged: 0 }
    }

    pub fn len(&self) -> usize {
        self.segments.len()
    }

    pub async fn append(&mut self, now_ms: i64, segment: LogSegment) {
        // Times, so that they grow also when a node begins with an empty folder.
        let number = (self.last_number.max(self.merged) + 1).max(now_ms.unsigned_abs());
        self.last_number = number;
        let folder = self.folder.clone();
        let write = move || {
            let bytes = pack(&segment);
            durable::create_dir_if_missing(&folder)?;
            durable::replace(&folder.join(name(number)), &bytes).map(|()| bytes.len() as u64)
        };
        match in_background(write).await.unwrap_or_else(|error| Err(std::io::Error::other(error))) {
            Ok(size) => drop(self.segments.insert(number, size)),
            Err(error) => {
                warn!(%error, folder = %self.folder.display(), "cannot write the query log; some queries are not precomputed")
            }
        }
        while self.segments.len() > MOST_SEGMENTS || self.segments.values().sum::<u64>() > MOST_BYTES {
            warn!("the query log is full, since it cannot be saved in the cold tier; dropping its oldest part");
            let oldest = self.segments.keys().next().copied().unwrap_or(number);
            self.remove_through(oldest);
        }
    }

    fn remove_through(&mut self, last: u64) {
        let later = self.segments.split_off(&(last + 1));
        for number in std::mem::replace(&mut self.segments, later).into_keys() {
            // One that stays is sent again after a restart, and ignored.
            let _ = std::fs::remove_file(self.folder.join(name(number)));
        }
    }

    /// Sends what the owner lacks, and removes what it has saved.
    pub async fn send(&mut self, ask: &AskAnalysis) -> Result<(), String> {
        while !self.segments.is_empty() {
            let mut bytes = 0;
            let unsent = self.segments.range(self.merged + 1..);
            let fits = |(_, size): &(&u64, &u64)| {
                bytes += **size;
                bytes - **size < REQUEST_BYTES
            };
            let numbers: Vec<u64> = unsent.take_while(fits).map(|(number, _)| *number).collect();
            let folder = self.folder.clone();
            // The owner names a segment that it cannot read, and passes it.
            let read = move |number| {
                NumberedSegment(number, std::fs::read(folder.join(name(number))).unwrap_or_default().into())
            };
            let segments = in_background(move || numbers.into_iter().map(read).collect())
                .await
                .map_err(|error| error.to_string())?;
            let request = AnalysisRequest::Log { node: self.node.clone(), after: self.merged, segments };
            let AnalysisReply::Logged { merged, saved } = ask(request).await? else {
                return Err("the reply is to another request".into());
            };
            let has_moved = std::mem::replace(&mut self.merged, merged) != merged;
            self.remove_through(saved);
            if !has_moved || merged >= self.last_number {
                break;
            }
        }
        Ok(())
    }
}
