//! Counts blocks again from the archive, away from the partition's thread.
//!
//! Invariant: one file is in memory at a time.

use std::sync::Arc;

use holdfast_tiers::archive::FileError;
use holdfast_tiers::archive::file_service::{Compute, find_table, read_some};

use super::refill_job::RefillJob;
use crate::files::access_service::FileAccess;
use crate::fold::Fold;

pub async fn count_again(access: &FileAccess<'_, impl Compute>, job: Arc<RefillJob>) -> Result<Box<Fold>, FileError> {
    let FileAccess { store, partition, catalog, compute } = *access;
    let (table, mut fold) = (find_table(catalog, &job.table)?, Box::new(Fold::new(catalog)));
    for name in &job.files {
        let filter = Some(job.key_filter(catalog.calendar()));
        let rows = read_some((store, partition), catalog, (&job.table, name.clone()), filter, compute).await?;
        let (job, table) = (job.clone(), table.clone());
        let count = move || {
            job.count(&mut fold, &table, &rows);
            fold
        };
        fold = compute.run(count).await;
    }
    let count_waiting = move || {
        for rows in &job.waiting {
            job.count(
                &mut fold,
                &table,
                &rows.decode(&table).map_err(|error| FileError::unreadable(&job.table, error))?,
            );
        }
        Ok(fold)
    };
    compute.run(count_waiting).await
}
