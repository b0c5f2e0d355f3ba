//! What a look at a database's table or at a file has shown. Pure.
//!
//! Invariant: it holds facts. What they suggest is decided in `proposal`, for both alike.

use holdfast_model::schema::ColumnType;

#[derive(Clone)]
pub struct TableSurvey {
    pub name: String,
    pub columns: Vec<SurveyedColumn>,
    /// The key that a database declares, perhaps none. `None`: it is a file, and only its rows can tell.
    pub declared_key: Option<Vec<String>>,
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
    pub may_be_null: bool,
    /// Why it is left out, unless a flag names it.
    pub is_unwanted: Option<&'static str>,
    /// A hash of each row's value, if it may be part of a file's key.
    pub hashes: Vec<u64>,
    /// What to know of it, if it is read.
    pub remark: Option<String>,
}

impl SurveyedColumn {
    pub fn new(name: String, kind: Result<ColumnType, String>) -> Self {
        Self { name, kind, may_be_time: false, may_be_null: false, is_unwanted: None, hashes: Vec::new(), remark: None }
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
}

impl TableSurvey {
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
