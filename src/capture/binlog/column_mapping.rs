//! Maps the columns of a database's table to those of a `[[table]]`. Pure.
//!
//! Invariant: rows are read only if the log stores them in the way that the table's definition says.

use holdfast_model::column_name::{ColumnNameError, assign_names};
use holdfast_model::schema::Table;

use super::column_definition::TableDefinition;
use super::table_map::{StorageType, TableMap};
use crate::blocking_error::{BlockingError, BlockingErrorKind};
use crate::rows::column_conversion::{ColumnConversion, DeclaredColumn, UsedColumn};
use crate::rows::table_names::TableName;

/// The columns of a captured table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnMapping {
    pub definition: TableDefinition,
    /// One for each column of the `[[table]]`, in its order.
    pub used: Vec<UsedColumn>,
}

/// Where the log's rows have the columns that are read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLayout {
    pub columns: Vec<StorageType>,
    /// The index of each column of the `[[table]]`. If the table keeps a history of its rows, that of the row's end
    /// follows.
    pub indexes: Vec<usize>,
    pub has_row_end: bool,
}

/// The name that MariaDB gives a hidden column.
const ROW_END: &str = "row_end";

/// For each of a row's cells: the `[[table]]`'s column that is read into it, and which of these names that has.
pub fn find_columns(table: &Table, names: &[&str]) -> Result<Vec<(usize, Option<usize>)>, ColumnNameError> {
    // The names of an inherited column are the parent's, and may mean another column here.
    let mut columns = table.columns.clone();
    for column in columns.iter_mut().filter(|column| column.inherited) {
        (column.name, column.was, column.from, column.dropped) = (String::new(), None, Vec::new(), true);
    }
    let found = assign_names(&columns, names)?;
    let is_read = |at: &usize| !columns[*at].dropped && !columns[*at].is_origin();
    // Another column keeps the place of one that is not read.
    let read = |at| [at, table.partition_by].into_iter().chain(0..found.len()).find(is_read).unwrap_or(at);
    Ok((0..found.len()).map(read).map(|at| (at, found[at])).collect())
}

impl ColumnMapping {
    pub fn new(table: &Table, source: &TableName, definition: TableDefinition) -> Result<Self, BlockingError> {
        let (mut used, mut wrong) = (Vec::new(), Vec::new());
        let names: Vec<&str> = definition.columns.iter().map(|column| column.name.as_str()).collect();
        let found = find_columns(table, &names).unwrap_or_else(|error| {
            wrong.push(format!("{source}: {error}"));
            Vec::new()
        });
        for (own, (at, index)) in table.columns.iter().zip(found) {
            let column = &table.columns[at];
            let Some(index) = index else {
                wrong.push(format!("{source} has no column '{}'", column.name));
                continue;
            };
            let declared = &definition.columns[index];
            let conversion = ColumnConversion::of(declared);
            if let Err(reason) = conversion.check_type(column.kind) {
                wrong.push(format!("{source}.{} ({}): {reason}", declared.name, declared.sql_type));
            }
            let schema = own.is_schema_name().then(|| source.database.as_str().into());
            used.push(UsedColumn { index, conversion, schema });
        }
        if wrong.is_empty() {
            return Ok(Self { definition, used });
        }
        let remedy = format!("change the columns of [[table]] '{}', or the database's table", table.name);
        Err(BlockingError::new(BlockingErrorKind::Server, wrong.join("; "), remedy))
    }

    /// The definition to store in checkpoints. Of columns that are not used, only the names and rules are kept.
    pub fn trimmed(&self) -> TableDefinition {
        let mut definition = self.definition.clone();
        for (index, column) in definition.columns.iter_mut().enumerate() {
            if !self.used.iter().any(|used| used.index == index) {
                (column.sql_type, column.charset) = (String::new(), None);
            }
        }
        definition
    }

    /// The database's columns that are read, in the order of the `[[table]]`.
    pub fn read_columns(&self) -> impl Iterator<Item = &DeclaredColumn> {
        self.used.iter().map(|used| &self.definition.columns[used.index])
    }

    /// Where the log's rows have the columns. An error says how the log differs from the definition.
    pub fn layout(&self, map: &TableMap) -> Result<LogLayout, String> {
        let columns = &self.definition.columns;
        let mut indexes = match &map.names {
            Some(names) => {
                let place = |used: &UsedColumn| {
                    let name = &columns[used.index].name;
                    let place = names.iter().position(|known| known.to_lowercase() == name.to_lowercase());
                    place.ok_or_else(|| format!("the log has no column '{name}'"))
                };
                self.used.iter().map(place).collect::<Result<Vec<_>, _>>()?
            }
            None => {
                let (found, known, hidden) = (map.columns.len(), columns.len(), usize::from(self.definition.hidden));
                // Only some versions of MySQL log the hidden columns of indexes on expressions.
                if found != known + hidden && (found != known || self.definition.row_end.is_some()) {
                    return Err(format!("the log has {found} columns, and the definition {}", known + hidden));
                }
                self.used.iter().map(|used| used.index).collect()
            }
        };
        for (used, place) in self.used.iter().zip(&indexes) {
            if !is_stored_as(&used.conversion, map.columns[*place]) {
                let DeclaredColumn { name, sql_type, .. } = &columns[used.index];
                return Err(format!("{name} is declared as {sql_type}, but logged as {:?}", map.columns[*place]));
            }
        }
        if let Some(end) = self.definition.row_end.map(usize::from) {
            let name = columns.get(end).map_or(ROW_END, |column| &column.name);
            let named = map.names.as_ref().map(|names| names.iter().position(|known| known == name));
            indexes.push(named.unwrap_or(Some(end)).ok_or_else(|| format!("the log has no column '{name}'"))?);
        }
        Ok(LogLayout { columns: map.columns.clone(), indexes, has_row_end: self.definition.row_end.is_some() })
    }
}

fn is_stored_as(conversion: &ColumnConversion, physical: StorageType) -> bool {
    match conversion {
        ColumnConversion::Int { .. } => matches!(physical, StorageType::Int(_)),
        ColumnConversion::Decimal => matches!(physical, StorageType::Decimal { .. }),
        ColumnConversion::Float => physical == StorageType::Float,
        ColumnConversion::Double => physical == StorageType::Double,
        ColumnConversion::Utf8
        | ColumnConversion::Latin1
        | ColumnConversion::Encoded(_)
        | ColumnConversion::Binary { .. } => matches!(physical, StorageType::Bytes(_) | StorageType::Compressed(_)),
        ColumnConversion::Enum(_) => matches!(physical, StorageType::Enum(_)),
        ColumnConversion::Set(_) => matches!(physical, StorageType::Set(_)),
        ColumnConversion::Bit => matches!(physical, StorageType::Bit(_)),
        ColumnConversion::Year => physical == StorageType::Year,
        ColumnConversion::Date => physical == StorageType::Date,
        ColumnConversion::DateTime => matches!(physical, StorageType::DateTime2(_) | StorageType::DateTimeOld),
        ColumnConversion::Timestamp => matches!(physical, StorageType::Timestamp2(_) | StorageType::TimestampOld),
        ColumnConversion::Time => matches!(physical, StorageType::Time2(_) | StorageType::TimeOld),
        ColumnConversion::Other(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::schema::TableConfig;

    fn table() -> Table {
        let text = "name = 'orders'\nkey = ['id']\npartition_by = 'id'\ntime = 'at'\ncolumns = { id = 'int', amount = 'decimal(12,2)', at = 'timestamp' }";
        Table::new(&toml::from_str::<TableConfig>(text).expect("a table")).expect("it is consistent")
    }

    fn declared(columns: &[(&str, &str)]) -> TableDefinition {
        let column = |(name, sql_type): &(&str, &str)| DeclaredColumn {
            name: (*name).into(),
            sql_type: (*sql_type).into(),
            ..DeclaredColumn::default()
        };
        TableDefinition { columns: columns.iter().map(column).collect(), ..TableDefinition::default() }
    }

    fn source() -> TableName {
        TableName::new("shop", "orders")
    }

    fn map(columns: &[StorageType], names: Option<&[&str]>) -> TableMap {
        TableMap {
            table_id: 1,
            database: "shop".into(),
            table: "orders".into(),
            columns: columns.to_vec(),
            names: names.map(|names| names.iter().map(|name| (*name).to_owned()).collect()),
        }
    }

    const DECIMAL: StorageType = StorageType::Decimal { precision: 12, scale: 2 };

    #[test]
    fn columns_are_found_by_their_order_or_their_names() {
        let columns =
            declared(&[("at", "datetime(6)"), ("note", "blob"), ("ID", "bigint(20)"), ("amount", "decimal(12,2)")]);
        let mapping = ColumnMapping::new(&table(), &source(), columns).expect("it fits");
        let places = |map: &TableMap| mapping.layout(map).map(|layout| layout.indexes);
        let stored = [StorageType::DateTime2(6), StorageType::Bytes(2), StorageType::Int(8), DECIMAL];
        assert_eq!(places(&map(&stored, None)), Ok(vec![2, 3, 0]));
        let grown = [StorageType::Int(1), StorageType::DateTime2(6), StorageType::Int(8), DECIMAL];
        assert_eq!(places(&map(&grown, Some(&["new", "at", "id", "amount"]))), Ok(vec![2, 3, 1]));
        let turned = [StorageType::Int(8), StorageType::Bytes(2), StorageType::DateTime2(6), DECIMAL];
        for wrong in [map(&turned, None), map(&stored[..3], None), map(&stored, Some(&["a", "b", "id", "amount"]))] {
            assert!(places(&wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn hidden_columns_at_the_end_do_not_move_the_others() {
        let columns = [("id", "int"), ("amount", "decimal(12,2)"), ("at", "datetime")];
        let stored = [StorageType::Int(4), DECIMAL, StorageType::DateTime2(0)];
        let (start, end) = (StorageType::Timestamp2(6), StorageType::Timestamp2(6));
        let layout = |hidden, row_end, more: &[StorageType]| {
            let definition = TableDefinition { hidden, row_end, ..declared(&columns) };
            let mapping = ColumnMapping::new(&table(), &source(), definition).expect("it fits");
            mapping.layout(&map(&[&stored, more].concat(), None)).map(|layout| layout.indexes)
        };
        assert_eq!(layout(1, None, &[StorageType::Int(8)]), Ok(vec![0, 1, 2]), "an index on an expression");
        assert_eq!(layout(1, None, &[]), Ok(vec![0, 1, 2]), "not every server logs it");
        assert_eq!(layout(2, Some(4), &[start, end]), Ok(vec![0, 1, 2, 4]), "a history of rows");
        assert!(layout(2, Some(4), &[]).is_err() && layout(0, None, &[end]).is_err());
    }

    #[test]
    fn one_error_lists_all_columns_that_do_not_fit() {
        let error = ColumnMapping::new(&table(), &source(), declared(&[("id", "bigint"), ("at", "time")]))
            .expect_err("it does not fit");
        let text = error.to_string();
        assert!(text.contains("no column 'amount'") && text.contains("shop.orders.at (time)"), "{text}");
    }
}
