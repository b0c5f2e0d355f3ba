//! What a sender needs to read rows as a gate will. Pure.
//!
//! Invariant: without arrays it is the table's definition alone, since senders of earlier releases refuse other keys.

use std::sync::Arc;

use holdfast_model::schema::{Table, TableConfig};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub struct TableDescription {
    #[serde(flatten)]
    table: TableConfig,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    nested: Vec<TableConfig>,
}

impl TableDescription {
    pub fn of(table: &Table) -> Self {
        Self { table: table.into(), nested: table.nested.iter().map(|it| TableConfig::from(&*it.table)).collect() }
    }

    pub fn table(&self) -> Result<Table, String> {
        let checked = |config| Table::new(config).map_err(|error| error.to_string());
        let mut table = checked(&self.table)?;
        self.nested.iter().try_for_each(|child| table.nest(&Arc::new(checked(child)?)))?;
        Ok(table)
    }
}
