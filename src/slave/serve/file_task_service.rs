//! Carries out a partition's tasks on files: for its actor, and in the simulator.
//!
//! Invariant: a task ends with a result, whatever the store does.

use holdfast_tiers::archive::FileError;
use holdfast_tiers::archive::declared_losses::{DECLARED_LOSSES, DeclaredLosses};
use holdfast_tiers::archive::file_service::{self, Compute, find_table};

use crate::archive::{balance_service, refill_service};
use crate::closed_days::state_service;
use crate::files::access_service::FileAccess;
use crate::files::unreadable::FileHealth;
use crate::key_index::{lookup_service, run_service};
use crate::partition::file_tasks::{FileResult, FileTask, NamedFile};

pub async fn run(access: &FileAccess<'_, impl Compute>, task: FileTask) -> FileResult {
    let FileAccess { store, partition, catalog, compute } = *access;
    match task {
        FileTask::MakeFile(job) => {
            FileResult::FileMade(job.name.clone(), file_service::make((store, partition), catalog, job, compute).await)
        }
        FileTask::ReadFile { table, name } => {
            let rows = file_service::read((store, partition), catalog, (&table, name.clone()), compute).await;
            FileResult::FileRead { table, name, rows }
        }
        FileTask::Refill(job) => FileResult::Refilled(job.clone(), refill_service::count_again(access, job).await),
        FileTask::ReadBalances(job) => FileResult::BalancesRead(job.clone(), balance_service::read(access, job).await),
        FileTask::MakeRun(job) => FileResult::RunMade(job.name.clone(), run_service::make(access, job).await),
        FileTask::FindRows(wanted) => {
            FileResult::RowsFound(wanted.clone(), lookup_service::find(access, &wanted).await)
        }
        FileTask::MakeStates(job) => FileResult::StatesMade(job.name.clone(), state_service::make(access, job).await),
        FileTask::FindStates(wanted) => {
            FileResult::StatesFound(wanted.clone(), state_service::find(access, &wanted).await)
        }
        FileTask::ReadStates(reason, reader) => {
            FileResult::StatesRead(reason, state_service::read_next(access, reader).await)
        }
        FileTask::List => FileResult::Listed(store.files(partition, "".into()).await),
        FileTask::Check { file, now_ms } => {
            FileResult::Checked(file.name().clone(), check(access, &file, now_ms).await)
        }
        FileTask::Remove(names) => {
            FileResult::Removed(store.remove_files(partition, names.clone()).await.map(|()| names))
        }
    }
}

async fn check(access: &FileAccess<'_, impl Compute>, file: &NamedFile, now_ms: i64) -> FileHealth {
    let is_declared = async || {
        let declared = access.read(&DECLARED_LOSSES.into()).await;
        declared.is_ok_and(|bytes| DeclaredLosses::decode(&bytes).include(file.name(), now_ms))
    };
    match read_all(access, file).await {
        Ok(()) => FileHealth::Whole,
        Err(FileError::Unreadable { .. }) if is_declared().await => FileHealth::DeclaredLost,
        Err(_) => FileHealth::Unreadable,
    }
}

async fn read_all(access: &FileAccess<'_, impl Compute>, file: &NamedFile) -> Result<(), FileError> {
    let FileAccess { store, partition, catalog, compute } = *access;
    match file {
        NamedFile::Rows { table, name } => {
            file_service::read((store, partition), catalog, (table, name.clone()), compute).await.map(drop)
        }
        NamedFile::Keys { table, file } => {
            run_service::read(access, &find_table(catalog, table)?, file).await.map(drop)
        }
        NamedFile::States(file) => {
            for (page, _) in file.pages() {
                state_service::read_page(access, file.table, &page).await?;
            }
            Ok(())
        }
    }
}
