//! Reads the balances of an append-only table's rows from the archive, away from the partition's thread.
//!
//! Invariant: one file is in memory at a time.

use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::id::Key;
use holdfast_tiers::archive::FileError;
use holdfast_tiers::archive::file_bounds::AskedBounds;
use holdfast_tiers::archive::file_service::{Compute, find_table, read_some};
use holdfast_tiers::archive::row_filter::RowFilter;

use super::row_balance::{BalanceJob, RowBalance, RowBalances, add_rows, places_of};
use crate::files::access_service::FileAccess;

pub async fn read(access: &FileAccess<'_, impl Compute>, job: Arc<BalanceJob>) -> Result<RowBalances, FileError> {
    let FileAccess { store, partition, catalog, compute } = *access;
    let table = find_table(catalog, &job.table)?;
    let keys: Vec<Key> = job.places.iter().map(|(_, key)| key.clone()).collect();
    let bounds = AskedBounds::new(None, Some(&keys));
    let filter = RowFilter::new(Some(keys), &(Day::MIN..=Day::MAX), catalog.calendar());
    let mut balances: RowBalances = job.places.iter().map(|place| (place.clone(), RowBalance::default())).collect();
    for name in job.files.iter().filter(|name| bounds.may_be_in(&table, name)) {
        let file = (&*job.table, name.clone());
        let rows = read_some((store, partition), catalog, file, Some(filter.clone()), compute).await?;
        let table = table.clone();
        let calendar = catalog.calendar().clone();
        let add = move || {
            add_rows(&mut balances, &table, &rows, &places_of(&table, &rows, &calendar));
            balances
        };
        balances = compute.run(add).await;
    }
    let calendar = catalog.calendar().clone();
    let add_waiting = move || {
        for rows in &job.waiting {
            let rows = rows.decode(&table).map_err(|error| FileError::unreadable(&job.table, error))?;
            add_rows(&mut balances, &table, &rows, &places_of(&table, &rows, &calendar));
        }
        Ok(balances)
    };
    compute.run(add_waiting).await
}
