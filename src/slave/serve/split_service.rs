//! Makes a partition's snapshot and files from those of its predecessor, for a restore to more partitions.
//!
//! Invariant: the new partition has all of its own keys and nothing of others. It inherits `Applied` and the gaps, so a retry counts
//! once, and what was missing is still reported (design I2, I3).

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::{PartitionId, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::file_service::{self, OffThread, find_table};
use holdfast_tiers::archive::{FileError, FileJob, JobRows};
use holdfast_tiers::cold::PartitionFiles;
use holdfast_tiers::kv::Snapshot;

use crate::closed_days::state_file::StateFile;
use crate::closed_days::state_service;
use crate::file_names::{FileNames, SNAPSHOTS};
use crate::files::access_service::FileAccess;
use crate::files::key_share::KeyShare;
use crate::fold::states::BlockStates;
use crate::key_index::latest_file::LatestFile;
use crate::key_index::run_service;
use crate::partition::snapshot::{self, SinkCheckpoints};
use crate::state::AggregateState;

struct PartitionSplit<'a> {
    from: FileAccess<'a, OffThread>,
    to: FileAccess<'a, OffThread>,
    share: KeyShare,
    names: FileNames,
    state: AggregateState,
}

/// `store` has the predecessor's files, and gets the new ones. Their names differ.
pub async fn split(
    store: &dyn PartitionFiles,
    catalog: &Catalog,
    (predecessor, saved): (PartitionId, &Snapshot),
    share: KeyShare,
) -> Result<Snapshot, FileError> {
    let unreadable = |reason: String| FileError::unreadable(&SNAPSHOTS.into(), reason);
    let (position, checkpoints, watermarks, state) =
        snapshot::decode(catalog, &saved.state).map_err(|error| unreadable(error.to_string()))?;
    checkpoints.map_err(unreadable)?;
    let (access, epoch) = (|partition| FileAccess { store, partition, catalog, compute: &OffThread }, saved.epoch + 1);
    let mut split = PartitionSplit {
        from: access(predecessor),
        to: access(share.partition),
        share,
        names: FileNames::new(epoch),
        state,
    };
    split.state.archive.keep_share(catalog, share).map_err(|error| unreadable(error.to_string()))?;
    split.memory();
    split.archive().await?;
    split.key_index().await?;
    split.closed_days().await?;
    let place = (split.names.next_number(), position);
    Ok(Snapshot {
        epoch,
        state: snapshot::encode(catalog, place, Ok(SinkCheckpoints::default()), &watermarks, &split.state),
    })
}

impl PartitionSplit<'_> {
    fn memory(&mut self) {
        let (state, share, catalog) = (&mut self.state, self.share, self.to.catalog);
        state.settle(catalog, false, usize::MAX);
        let mut others = BTreeMap::<_, Vec<_>>::new();
        for block in state.fold.blocks().filter(|block| !share.has(&block.key)) {
            others.entry(block.table).or_default().push((block.day, block.key));
        }
        others.iter().for_each(|(table, places)| state.fold.take_out(*table, places.iter()));
        state.fold.uncomputed.retain(|_, _, key| share.has(key));
        state.key_index.keep_share(catalog, share);
        state.closed.keep_share(share);

        // A retry brings this partition only a part of the rows that the predecessor got.
        let requests: Vec<_> = state
            .applied
            .iter()
            .map(|(source, _)| source)
            .filter(|it| matches!(it, SourceId::Request(_)))
            .cloned()
            .collect();
        requests
            .iter()
            .for_each(|request| state.applied.add(request, Span::new(Position::ZERO, Position::ANY_ROWS), 0));
        state.receipts.forget_rows();

        // These count the deleted keys of one partition.
        state.archive.doubt_erasure();
        state.key_index.doubt_erasure();
        state.closed.doubt_erasure();
        (state.erasure, state.replaced) = Default::default();
    }

    async fn archive(&mut self) -> Result<(), FileError> {
        let FileAccess { store, partition, catalog, compute } = self.from;
        for file in self.state.archive.files().to_vec() {
            let table = find_table(catalog, &file.table)?;
            let all =
                file_service::read((store, partition), catalog, (&file.table, file.name.clone()), compute).await?;
            let rows = JobRows::Waiting(vec![EncodedRows::encode(&table, &self.share.rows(&table, &all))]);
            let job = FileJob {
                name: self.names.next(&file.table),
                table: file.table,
                rows,
                deleted_keys: Arc::default(),
                first_day: Day::MIN,
            };
            let made = file_service::make((store, self.to.partition), catalog, job, compute).await;
            made.stored?;
            self.state.backfill.replace_file(&file.name, made.file.as_ref());
            self.state.archive.replace_file(&file.name, made.file);
        }
        Ok(())
    }

    async fn key_index(&mut self) -> Result<(), FileError> {
        for (table, runs) in self.state.key_index.runs_mut() {
            let table = find_table(self.to.catalog, table)?;
            for run in runs.iter_mut() {
                let name = self.names.next(&table.name);
                for file in std::mem::take(&mut run.files) {
                    let (table, rows) =
                        (table.clone(), self.share.rows(&table, &run_service::read(&self.from, &table, &file).await?));
                    self.to
                        .extend_run((run, &name), move |name| {
                            (rows.num_rows() > 0).then(|| LatestFile::encode(&table, name, &rows))
                        })
                        .await?;
                }
            }
            runs.retain(|run| !run.files.is_empty());
        }
        Ok(())
    }

    async fn closed_days(&mut self) -> Result<(), FileError> {
        for table in self.to.catalog.metric_tables() {
            let Some(runs) = self.state.closed.runs_mut(table.id) else { continue };
            for run in runs.iter_mut() {
                let name = self.names.next(&table.name);
                for file in std::mem::take(&mut run.files) {
                    let mut parts = Vec::new();
                    for (page, _) in file.pages() {
                        let states = state_service::read_page(&self.from, table.id, &page).await?;
                        parts.push(states.filter(|((_, key), _)| self.share.has(key)));
                    }
                    self.to
                        .extend_run((run, &name), move |name| {
                            StateFile::encode(name, &BlockStates::join(&Vec::from_iter(&parts))?)
                        })
                        .await?;
                }
            }
            runs.retain(|run| !run.files.is_empty());
        }
        Ok(())
    }
}
