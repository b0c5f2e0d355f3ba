//! The list of frequent queries in cold storage.
//!
//! Invariant: what a save has confirmed, every later owner loads. An owner leaves its mark before it looks for the list, and looks for later
//! marks after it has written one: so one of two owners sees the other. The list is there twice, so that one damaged file loses no pin.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::id::{Epoch, PartitionId, Tip};
use holdfast_tiers::TierError;
use holdfast_tiers::cold::parquet_objects::archive_path;
use holdfast_tiers::cold::{Cold, TIER};
use tracing::warn;

use super::frequent_queries::FrequentQueries;
use super::unpack;
use crate::serve::offload_service::in_background;

/// Every cluster has this partition.
const HOME: PartitionId = PartitionId(0);
/// No table can have this name. Names in it have no hyphen, or slaves would take them for their own.
const FOLDER: &str = "frequent-queries";
const MARK: &str = "owner";
const COPIES: [&str; 2] = ["list", "spare"];

pub struct ListFiles {
    cold: Arc<dyn Cold>,
    /// This owner's epoch, and the number of its last save.
    last: Tip,
}

fn name(Tip { epoch, number }: Tip, kind: &str) -> Arc<str> {
    format!("{FOLDER}/{epoch}.{number}.{kind}").into()
}

fn parse(name: &str) -> Option<Tip> {
    let mut parts = name.strip_prefix(FOLDER)?.strip_prefix('/')?.split('.').map(str::parse);
    Some(Tip::new(parts.next()?.ok()?, parts.next()?.ok()?))
}

impl ListFiles {
    pub async fn open(cold: Arc<dyn Cold>, epoch: Epoch) -> Result<(Self, FrequentQueries), TierError> {
        let mut files = Self { cold, last: Tip::new(epoch, 0) };
        files.cold.put_file(HOME, name(files.last, MARK), Bytes::from_static(b"\n")).await?;
        let found = files.files().await?;
        files.last = found.iter().map(|(tip, _)| *tip).fold(files.last, Tip::max);
        let (marks, lists): (Vec<_>, Vec<_>) = found.into_iter().partition(|(_, name)| name.ends_with(MARK));
        let earlier = marks.into_iter().filter(|(tip, _)| tip.epoch < epoch).map(|(_, name)| name);
        files.remove(earlier.collect()).await?;
        for (_, name) in lists.into_iter().rev() {
            let is_gone = || TierError::Busy { tier: TIER, reason: "an earlier owner still saves the list".into() };
            let bytes = files.cold.file(HOME, name.clone()).await?.ok_or_else(is_gone)?;
            let failed = |error: &dyn ToString| TierError::Busy { tier: TIER, reason: error.to_string() };
            match in_background(move || unpack("list of queries", &bytes)).await.map_err(|error| failed(&error))? {
                Ok(list) => return Ok((files, list)),
                Err(error) => {
                    let file = archive_path(HOME, &name)?;
                    warn!(file, %error, "cannot read the frequent queries; if the other copy is damaged too, pin them again");
                }
            }
        }
        Ok((files, FrequentQueries::default()))
    }

    /// In order. An error if a later owner was here.
    async fn files(&self) -> Result<Vec<(Tip, Arc<str>)>, TierError> {
        let names = self.cold.files(HOME, FOLDER.into()).await?;
        let mut files: Vec<_> = names.into_iter().filter_map(|name| Some((parse(&name)?, name))).collect();
        files.sort_unstable();
        match files.last() {
            Some((found, _)) if found.epoch > self.last.epoch => Err(TierError::Fenced { tier: TIER, found: *found }),
            _ => Ok(files),
        }
    }

    async fn remove(&self, names: Vec<Arc<str>>) -> Result<(), TierError> {
        if names.is_empty() { Ok(()) } else { self.cold.remove_files(HOME, names).await }
    }

    /// Removes all earlier lists.
    pub async fn save(&mut self, list: Bytes) -> Result<(), TierError> {
        self.last.number += 1;
        for kind in COPIES {
            self.cold.put_file(HOME, name(self.last, kind), list.clone()).await?;
        }
        let earlier = self.files().await?.into_iter().filter(|(tip, _)| *tip < self.last);
        self.remove(earlier.map(|(_, name)| name).collect()).await
    }
}
