//! Reads and writes the files of one partition, for the runs of the key index and of closed days.
//!
//! Invariant: a read gives all the bytes that were asked for, or an error that names the file.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::PartitionId;
use holdfast_tiers::archive::FileError;
use holdfast_tiers::archive::file_service::Compute;
use holdfast_tiers::cold::PartitionFiles;

use super::run::{Run, RunFile};

/// Where a partition's files are, and what work on them needs.
pub struct FileAccess<'a, C> {
    pub store: &'a dyn PartitionFiles,
    pub partition: PartitionId,
    pub catalog: &'a Catalog,
    pub compute: &'a C,
}

impl<C: Compute> FileAccess<'_, C> {
    pub async fn read(&self, name: &Arc<str>) -> Result<Bytes, FileError> {
        self.store.file(self.partition, name.clone()).await?.ok_or_else(|| FileError::missing(name))
    }

    pub async fn read_part(&self, name: &Arc<str>, part: Range<u64>) -> Result<Bytes, FileError> {
        let found = self.store.file_part(self.partition, name.clone(), part.clone()).await?;
        let bytes = found.ok_or_else(|| FileError::missing(name))?;
        match bytes.len() as u64 == part.end - part.start {
            true => Ok(bytes),
            false => Err(FileError::unreadable(name, "it is cut short")),
        }
    }

    /// Adds a file to a run that is being made. `encode` gets its name, and gives `None` if there is nothing to write.
    pub async fn extend_run<F: RunFile + Send + 'static>(
        &self,
        (run, run_name): (&mut Run<F>, &str),
        encode: impl FnOnce(Arc<str>) -> Option<(F, Bytes)> + Send + 'static,
    ) -> Result<(), FileError> {
        let name: Arc<str> = format!("{run_name}-{}{}", run.files.len(), F::SUFFIX).into();
        if let Some((file, bytes)) = self.compute.run(move || encode(name)).await {
            self.store.put_file(self.partition, file.name().clone(), bytes).await?;
            run.files.push(Arc::new(file));
        }
        Ok(())
    }
}
