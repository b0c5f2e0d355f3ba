//! What a message's schema, or the configuration, says of a field's values. Pure.
//!
//! Invariant: nothing here is derived from a value. A logical type is known only by its full name.

use std::collections::BTreeMap;

use holdfast_model::schema::{ColumnType, MAX_COLUMN_PRECISION};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::rows::column_conversion::{ColumnConversion, DeclaredColumn};

/// An entry of `units`. Times count from 1970: in UTC, or, if local, on the clocks of `datetime_zone`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ValueUnit {
    Days,
    S,
    Ms,
    Us,
    Ns,
    LocalMs,
    LocalUs,
    LocalNs,
    /// A text is a local time, though it ends with `Z`.
    Local,
    /// A text without an offset is in UTC.
    Utc,
    /// A text is a number's digits, not Base64.
    Digits,
    /// A negative number has overflowed.
    Unsigned,
}

impl ValueUnit {
    pub fn fits(self, kind: ColumnType) -> bool {
        match self {
            Self::Days => matches!(kind, ColumnType::Date | ColumnType::Timestamp),
            Self::Digits | Self::Unsigned => {
                matches!(kind, ColumnType::Int | ColumnType::Decimal { .. } | ColumnType::Double)
            }
            _ => kind == ColumnType::Timestamp,
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum FieldForm {
    /// Its JSON says all. With the type that holds it.
    Plain(ColumnType),
    /// As `Plain`, but its logical type may give it another meaning.
    Unknown(ColumnType),
    Unit(ValueUnit),
    /// Kafka Connect's `Timestamp`, in milliseconds. Its documentation defines an instant, but Debezium writes local times so.
    ConnectTimestamp,
    /// A date or a local time, as a text that ends with a meaningless `Z`.
    LocalText(ColumnType),
    /// In Base64, as the next two.
    Decimal {
        scale: i32,
    },
    Bits,
    Bytes,
    /// Of 32 bits.
    Float,
    /// Canal's text of such a column.
    Mysql(DeclaredColumn, ColumnConversion),
}

#[derive(Debug, Clone, PartialEq)]
pub struct FieldType {
    pub form: FieldForm,
    /// The column's default, as JSON.
    pub default: Option<String>,
    /// The schema allows null.
    pub is_optional: bool,
}

/// By name. Empty: the message has no schema.
pub type FieldTypes = BTreeMap<String, FieldType>;

impl FieldType {
    pub fn of_mysql(name: &str, sql_type: &str) -> Self {
        let declared = DeclaredColumn { name: name.into(), sql_type: sql_type.into(), ..DeclaredColumn::default() };
        let conversion = ColumnConversion::of(&declared);
        Self { form: FieldForm::Mysql(declared, conversion), default: None, is_optional: false }
    }

    /// `schema`: Kafka Connect's, or Avro's, which has the same properties behind `connect.`.
    pub fn of_schema(schema: &Value, is_optional: bool) -> Self {
        let property = |name: &str| schema.get(format!("connect.{name}")).unwrap_or(&schema[name]);
        let (base, parameters) = (schema.as_str().or(schema["type"].as_str()), property("parameters"));
        let scale = schema["scale"].as_i64().or_else(|| parameters["scale"].as_str()?.parse().ok());
        let column = parameters["__debezium.source.column.type"].as_str().unwrap_or_default();
        let of_base = match base.unwrap_or_default() {
            "int64" | "long" if column.contains("UNSIGNED") => FieldForm::Unit(ValueUnit::Unsigned),
            "int8" | "int16" | "int32" | "int64" | "int" | "long" => FieldForm::Plain(ColumnType::Int),
            "bytes" | "fixed" => FieldForm::Bytes,
            "float" => FieldForm::Float,
            "double" => FieldForm::Plain(ColumnType::Double),
            "boolean" => FieldForm::Plain(ColumnType::Bool),
            _ => FieldForm::Plain(ColumnType::Text),
        };
        let space = schema["namespace"].as_str();
        let own = schema["name"].as_str().map(|name| space.map_or(name.to_owned(), |space| format!("{space}.{name}")));
        let names = [schema["connect.name"].as_str(), schema["logicalType"].as_str(), own.as_deref()];
        let form = match (names.iter().flatten().find_map(|name| of_logical_type(name, scale)), of_base) {
            (Some(form), _) => form,
            (None, FieldForm::Plain(kind)) if names.iter().any(Option::is_some) => FieldForm::Unknown(kind),
            (None, form) => form,
        };
        Self { form, default: Some(property("default")).filter(|it| !it.is_null()).map(Value::to_string), is_optional }
    }
}

/// Names without a package are Avro's.
fn of_logical_type(name: &str, scale: Option<i64>) -> Option<FieldForm> {
    Some(match name {
        "decimal" if scale.is_none() => FieldForm::Decimal { scale: 0 },
        "decimal" | "org.apache.kafka.connect.data.Decimal" => {
            scale.and_then(|it| it.try_into().ok()).map_or(FieldForm::Bytes, |scale| FieldForm::Decimal { scale })
        }
        "io.debezium.data.VariableScaleDecimal" => FieldForm::Plain(decimal(6)),
        "io.debezium.data.Bits" => FieldForm::Bits,
        "date" | "io.debezium.time.Date" | "org.apache.kafka.connect.data.Date" => FieldForm::Unit(ValueUnit::Days),
        "org.apache.kafka.connect.data.Timestamp" => FieldForm::ConnectTimestamp,
        "local-timestamp-millis" | "io.debezium.time.Timestamp" => FieldForm::Unit(ValueUnit::LocalMs),
        "local-timestamp-micros" | "io.debezium.time.MicroTimestamp" => FieldForm::Unit(ValueUnit::LocalUs),
        "local-timestamp-nanos" | "io.debezium.time.NanoTimestamp" => FieldForm::Unit(ValueUnit::LocalNs),
        "timestamp-millis" => FieldForm::Unit(ValueUnit::Ms),
        "timestamp-micros" => FieldForm::Unit(ValueUnit::Us),
        "timestamp-nanos" => FieldForm::Unit(ValueUnit::Ns),
        "io.debezium.time.ZonedTimestamp" => FieldForm::Plain(ColumnType::Timestamp),
        "io.debezium.time.IsoTimestamp" => FieldForm::LocalText(ColumnType::Timestamp),
        "io.debezium.time.IsoDate" => FieldForm::LocalText(ColumnType::Date),
        _ => return None,
    })
}

impl FieldForm {
    /// The type to propose for it. `None`: its declaration or its values say more.
    pub fn column_type(&self) -> Option<ColumnType> {
        Some(match self {
            Self::Plain(ColumnType::Text) | Self::Mysql(..) | Self::Unit(ValueUnit::Digits) => return None,
            Self::Plain(kind) | Self::Unknown(kind) | Self::LocalText(kind) => *kind,
            Self::Unit(ValueUnit::Days) => ColumnType::Date,
            Self::Unit(ValueUnit::Unsigned) | Self::Bits => ColumnType::Int,
            Self::Unit(_) | Self::ConnectTimestamp => ColumnType::Timestamp,
            Self::Decimal { scale } => decimal(*scale),
            Self::Bytes => ColumnType::Text,
            Self::Float => ColumnType::Double,
        })
    }
}

/// Ten digits stay before the point.
fn decimal(scale: i32) -> ColumnType {
    ColumnType::Decimal { precision: MAX_COLUMN_PRECISION, scale: scale.clamp(0, 18) as u8 }
}
