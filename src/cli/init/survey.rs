//! What a look at a database's table or at a file has shown. Pure.
//!
//! Invariant: it holds facts. What they suggest is decided in `proposal`, for both alike.

use holdfast_capture::rows::column_conversion::DeclaredColumn;
use holdfast_model::schema::ColumnType;

use super::meaning;
use super::proposal::means;
use super::spare::SpareReason;
use crate::ingest_file::listed;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnwantedReason {
    Secret,
    Personal,
    LongTexts,
}

impl UnwantedReason {
    pub fn text(self) -> &'static str {
        match self {
            Self::Secret => "it may hold secrets",
            Self::Personal => "it may hold personal data",
            Self::LongTexts => "it holds long texts",
        }
    }

    /// Then the user is told if the column is read all the same.
    pub fn is_sensitive(self) -> bool {
        matches!(self, Self::Secret | Self::Personal)
    }
}

#[derive(Clone)]
pub struct TableSurvey {
    pub name: String,
    pub columns: Vec<SurveyedColumn>,
    /// The key that a database declares, perhaps none. `None`: it is a file, and only its rows can tell.
    pub declared_key: Option<Vec<String>>,
    /// It was looked at, and has no rows.
    pub is_empty: bool,
    pub remarks: Vec<String>,
}

#[derive(Clone)]
pub struct SurveyedColumn {
    /// As the source writes it.
    pub name: String,
    /// Or why it cannot be read.
    pub kind: Result<ColumnType, String>,
    /// Its numbers can be read as times, such as Unix time.
    pub may_be_time: bool,
    /// If they are times: 1, or 1000 for milliseconds.
    pub ticks_in_second: i64,
    /// Its type in the database is a whole number of 64 bits.
    pub is_bigint: bool,
    /// Its times are instants, which a session shows in its zone.
    pub has_zone: bool,
    pub source_type: SourceType,
    pub may_be_null: bool,
    /// Why it is left out, unless a flag names it.
    pub is_unwanted: Option<UnwantedReason>,
    /// Why it is left out, unless something uses it. Unlike an unwanted one, it can be guessed.
    pub is_spare: Option<SpareReason>,
    /// It is read even if it is unwanted or spare.
    pub is_needed: bool,
    /// The source's type allows more digits than `kind`.
    pub is_narrowed: bool,
    /// The column of the parent's `[[table]]` that has its values.
    pub inherited_from: Option<String>,
    /// Of a status: those that were seen, or all that its type allows.
    pub values: Vec<String>,
    pub has_all_values: bool,
    /// Of a status that is a number.
    pub unsold: Option<UnsoldStatuses>,
    /// Of a discount, if a row has one.
    pub discounts: Option<DiscountForm>,
    /// A hash of each row's value, if it may be part of a file's key.
    pub hashes: Vec<u64>,
    /// What to know of it, if it is read.
    pub remark: Option<String>,
}

/// A type whose values its database treats otherwise than holdfast treats what it captures of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceType {
    /// Any other.
    Plain,
    /// PostgreSQL's `varchar`.
    Varying,
    /// PostgreSQL's `char(n)`, which is captured without its padding.
    Padded,
    /// A `citext`.
    Caseless,
    /// Also MySQL's `set`.
    Enum,
    Uuid,
    /// Its texts have the order of its values.
    TimeOfDay,
    /// Such as an `interval`. Other texts stand for the same value, and values have an order of their own.
    Printed,
    /// A float of 32 bits.
    Real,
    /// MySQL's `double(m,d)`, which it compares to `d` digits.
    FixedDouble,
    ZeroFilled,
    /// MySQL's `datetime` or `timestamp` with fractions of a second.
    Fractional,
    /// MySQL's `year`, which takes 26 for 2026.
    Year,
}

impl SourceType {
    /// By the server's own name of a type that is no enum and no domain.
    pub fn of_postgres(type_name: &str) -> Self {
        match type_name {
            "varchar" => Self::Varying,
            "bpchar" => Self::Padded,
            "citext" => Self::Caseless,
            "uuid" => Self::Uuid,
            "time" => Self::TimeOfDay,
            "timetz" | "interval" | "inet" | "cidr" | "macaddr" | "jsonb" | "bytea" => Self::Printed,
            "float4" => Self::Real,
            _ => Self::Plain,
        }
    }

    pub fn of_mysql(declared: &DeclaredColumn) -> Self {
        match declared.base() {
            "enum" | "set" => Self::Enum,
            "time" if declared.sql_type.contains('(') => Self::Printed,
            "time" => Self::TimeOfDay,
            "datetime" | "timestamp" if declared.sql_type.contains('(') => Self::Fractional,
            "float" => Self::Real,
            "double" if declared.sql_type.contains('(') => Self::FixedDouble,
            "year" => Self::Year,
            _ if declared.sql_type.ends_with("zerofill") => Self::ZeroFilled,
            _ => Self::Plain,
        }
    }
}

/// The numbers that mean no sale.
#[derive(Debug, Clone)]
pub struct UnsoldStatuses {
    pub numbers: Vec<i64>,
    /// How that is known.
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiscountForm {
    /// All lie between 0 and 1.
    Fractions,
    Others,
}

impl SurveyedColumn {
    pub fn new(name: String, kind: Result<ColumnType, String>) -> Self {
        Self {
            name,
            kind,
            may_be_time: false,
            ticks_in_second: 1,
            is_bigint: false,
            has_zone: false,
            source_type: SourceType::Plain,
            may_be_null: false,
            is_unwanted: None,
            is_spare: None,
            is_needed: false,
            is_narrowed: false,
            inherited_from: None,
            values: Vec::new(),
            has_all_values: false,
            unsold: None,
            discounts: None,
            hashes: Vec::new(),
            remark: None,
        }
    }

    pub fn is_int_or_text(&self) -> bool {
        matches!(self.kind, Ok(ColumnType::Int | ColumnType::Text))
    }

    pub fn is_number(&self) -> bool {
        matches!(self.kind, Ok(ColumnType::Int | ColumnType::Decimal { .. } | ColumnType::Double))
    }

    pub fn is_time(&self) -> bool {
        matches!(self.kind, Ok(ColumnType::Timestamp | ColumnType::Date))
    }

    pub fn looks_like_time(&self) -> bool {
        self.is_time() || self.may_be_time && meaning::is_time(&self.name)
    }

    pub fn read_as_time(&mut self) {
        if self.may_be_time && !self.is_time() {
            (self.kind, self.remark) = (Ok(ColumnType::Timestamp), Some("has numbers, which are read as times".into()));
        }
    }
}

/// Takes the columns that `--keep` names, as `name` or `table.name`.
pub fn keep_columns(tables: &mut [&mut TableSurvey], kept: &[String]) -> Result<(), String> {
    for flag in kept {
        let mut is_found = false;
        for table in tables.iter_mut() {
            let own = table.own_part(flag).unwrap_or(flag);
            for column in table.columns.iter_mut().filter(|column| means(Some(own), &column.name)) {
                column.kind.as_ref().map_err(|reason| format!("--keep: '{flag}' cannot be read: {reason}"))?;
                (column.is_unwanted, column.is_needed, is_found) = (None, true, true);
            }
        }
        if !is_found {
            let names: Vec<&String> = tables.iter().map(|table| &table.name).collect();
            return Err(format!("--keep: there is no column '{flag}' in {}", listed(&names)));
        }
    }
    Ok(())
}

impl TableSurvey {
    pub fn key(&self) -> &[String] {
        self.declared_key.as_deref().unwrap_or_default()
    }

    /// The column of `table.column`, if this is the table.
    pub fn own_part<'a>(&self, flag: &'a str) -> Option<&'a str> {
        flag.rsplit_once('.').filter(|(table, _)| means(Some(table), &self.name)).map(|(_, column)| column)
    }

    pub fn has_column(&self, flag: &str) -> bool {
        self.columns.iter().any(|column| means(Some(flag), &column.name))
    }

    /// Do two rows of a file have the same values in all these columns?
    pub fn repeats(&self, columns: &[usize]) -> bool {
        let rows = columns.iter().map(|column| self.columns[*column].hashes.len()).min().unwrap_or(0);
        let hash = |row: usize| {
            let mix =
                |hash: u64, column: &usize| hash.rotate_left(23).wrapping_mul(31) ^ self.columns[*column].hashes[row];
            columns.iter().fold(0, mix)
        };
        let mut hashes: Vec<u64> = (0..rows).map(hash).collect();
        hashes.sort_unstable();
        hashes.windows(2).any(|pair| pair[0] == pair[1])
    }
}
