//! Definitions that change while the serving database is in use. The part of `mysql` that deals with them.
//!
//! Invariant: a definition that the database cannot hold is refused before it is in force.

use std::sync::Arc;

use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use tracing::error;

use super::mysql::{MysqlHot, shutting_down, task_result};
use super::mysql_migration::check_tables;
use super::mysql_table::{SqlTable, tables};
use crate::mysql_pool::MysqlError;

/// The SQL tables of all definitions, by id.
pub fn sql_tables(catalog: &Catalog) -> Result<Vec<(MetricTableId, Arc<SqlTable>)>, MysqlError> {
    Ok(tables(catalog)?.into_iter().map(|table| (table.id, Arc::new(table))).collect())
}

impl MysqlHot {
    /// An error says what to change.
    pub(super) async fn can_hold(&self, catalog: Arc<Catalog>) -> Result<(), String> {
        let database = Arc::clone(&self.database);
        let checked = self.runtime.spawn(async move {
            let tables = tables(&catalog)?;
            let mut lease = database.writer().await?;
            check_tables(lease.conn(), &tables).await?;
            lease.give_back();
            Ok::<_, MysqlError>(())
        });
        let checked = task_result(checked.await).unwrap_or_else(shutting_down);
        checked.map_err(|error| format!("the serving database: {error}"))
    }

    /// The next call makes what is missing.
    pub(super) fn use_definitions(&self, catalog: &Catalog) {
        match sql_tables(catalog) {
            Ok(tables) => self.database.tables.define(tables),
            Err(error) => return error!(%error, "the serving database cannot hold a new metric"),
        }
        let database = Arc::clone(&self.database);
        self.runtime.spawn(async move { database.require_check().await });
    }
}
