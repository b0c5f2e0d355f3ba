//! What the declaration of a database's table shows. Pure.
//!
//! Invariant: types are those that capture converts to.

use holdfast_capture::rows::column_conversion::{ColumnConversion, DeclaredColumn};
use holdfast_model::schema::{ColumnType, MAX_COLUMN_PRECISION};

use super::meaning;
use super::survey::{SourceType, SurveyedColumn, TableSurvey, UnwantedReason};

/// Leaves room for a migration that widens an amount.
const LEAST_PRECISION: u8 = 18;

/// `columns`: each with whether it may be null.
pub fn declared(table: &str, columns: &[(DeclaredColumn, bool)], mut key: Vec<String>) -> TableSurvey {
    let column = |(declared, may_be_null): &(DeclaredColumn, bool)| {
        let (kind, remark) = column_type(declared);
        let is_unwanted = match declared.base() {
            _ if meaning::is_secret(&declared.name) => Some(UnwantedReason::Secret),
            _ if meaning::is_personal(table, &declared.name, kind == Ok(ColumnType::Text)) => {
                Some(UnwantedReason::Personal)
            }
            "text" | "mediumtext" | "longtext" => Some(UnwantedReason::LongTexts),
            _ => None,
        };
        let may_be_time = ["int", "bigint"].contains(&declared.base());
        let kind = kind.map_err(|reason| format!("{}: {reason}", declared.base()));
        let labels = declared.sql_type.strip_prefix("enum('").and_then(|rest| rest.strip_suffix("')"));
        SurveyedColumn {
            values: labels.iter().flat_map(|it| it.split("','")).map(|label| label.replace("''", "'")).collect(),
            has_all_values: labels.is_some(),
            may_be_null: *may_be_null,
            may_be_time,
            has_zone: declared.base() == "timestamp",
            source_type: SourceType::of_mysql(declared),
            is_bigint: declared.base() == "bigint",
            is_unwanted,
            is_narrowed: remark.is_some(),
            remark,
            ..SurveyedColumn::new(declared.name.clone(), kind)
        }
    };
    // That of a table with a history of its rows has a hidden column, too.
    key.retain(|name| columns.iter().any(|(it, _)| it.name == *name));
    let columns = columns.iter().map(column).collect();
    TableSurvey { name: table.to_owned(), columns, declared_key: Some(key), is_empty: false, remarks: Vec::new() }
}

/// The type that holds a column's values, and a remark if it may not hold all.
pub fn column_type(declared: &DeclaredColumn) -> (Result<ColumnType, String>, Option<String>) {
    let mut digits = declared.arguments().unwrap_or("").split(',').map(|part| part.trim().parse::<u8>().ok());
    let (precision, scale) = (digits.next().flatten().unwrap_or(10), digits.next().flatten().unwrap_or(0));
    // Of more digits than a column has, ten stay before the point, as far as there were as many.
    let fitting_scale = scale.min(MAX_COLUMN_PRECISION - precision.saturating_sub(scale).min(10));
    let decimal =
        ColumnType::Decimal { precision: precision.clamp(LEAST_PRECISION, MAX_COLUMN_PRECISION), scale: fitting_scale };
    let conversion = ColumnConversion::of(declared);
    let kinds =
        [ColumnType::Int, decimal, ColumnType::Double, ColumnType::Text, ColumnType::Timestamp, ColumnType::Date];
    let kind = kinds.into_iter().find(|kind| conversion.check_type(*kind).is_ok());
    let remark = (kind == Some(decimal) && precision > MAX_COLUMN_PRECISION).then(|| {
        format!("is {}, and read as {decimal}; answers state a row with more digits as missing", declared.sql_type)
    });
    (kind.ok_or_else(|| conversion.check_type(ColumnType::Text).err().unwrap_or_default()), remark)
}
