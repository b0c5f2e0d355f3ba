//! Errors with the numbers by which MySQL's clients tell them apart. Pure.
//!
//! Invariant: an error in a statement points into the text that the client sent.

use holdfast_model::sql_error::SqlError;
use sqlparser::tokenizer::Location;

use crate::QueryError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorCode {
    TooManyConnections = 1040,
    AccessDenied = 1045,
    UnknownCommand = 1047,
    UnknownDatabase = 1049,
    UnknownColumn = 1054,
    Syntax = 1064,
    UnknownConnection = 1094,
    TooBig = 1104,
    Other = 1105,
    Forbidden = 1142,
    UnknownTable = 1146,
    PacketTooLarge = 1153,
    UnknownVariable = 1193,
    WrongArguments = 1210,
    LimitReached = 1226,
    WrongValue = 1231,
    NotSupported = 1235,
    UnknownStatement = 1243,
    ReadOnly = 1290,
    Interrupted = 1317,
    TooManyStatements = 1461,
    /// MySQL's number for conditions that an application defines.
    Quality = 1644,
    OutOfRange = 1690,
    Malformed = 1835,
    Deadline = 3024,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientError {
    pub code: ErrorCode,
    pub message: String,
}

/// Messages quote what clients sent, and a session keeps the last one.
const MOST_MESSAGE_CHARACTERS: usize = 2_000;

impl ErrorCode {
    pub fn because(self, message: impl AsRef<str>) -> ClientError {
        ClientError { code: self, message: message.as_ref().chars().take(MOST_MESSAGE_CHARACTERS).collect() }
    }

    /// With line, column and caret. `at`: in bytes.
    pub fn at(self, text: &str, at: usize, message: impl Into<String>) -> ClientError {
        let lines = || text[..at].split('\n');
        let column = lines().next_back().map_or(0, |line| line.chars().count()) + 1;
        self.because(SqlError::at(text, Location::new(lines().count() as u64, column as u64), message).to_string())
    }

    pub fn sql_state(self) -> &'static str {
        match self {
            Self::TooManyConnections => "08004",
            Self::PacketTooLarge => "08S01",
            Self::AccessDenied => "28000",
            Self::UnknownTable => "42S02",
            Self::UnknownColumn => "42S22",
            Self::Interrupted => "70100",
            Self::Quality => "45000",
            Self::OutOfRange => "22003",
            Self::Syntax | Self::UnknownDatabase | Self::Forbidden | Self::WrongValue | Self::NotSupported => "42000",
            _ => "HY000",
        }
    }
}

impl From<QueryError> for ClientError {
    fn from(error: QueryError) -> Self {
        let code = match &error {
            QueryError::QualityNotMet(reason) => {
                let way_out = "to get it as it is: set holdfast_require = 'any', holdfast_max_age = default";
                return ErrorCode::Quality.because(format!("{reason}; {way_out}"));
            }
            QueryError::RowsForbidden | QueryError::Keys(_) => ErrorCode::Forbidden,
            QueryError::Value(_) | QueryError::Overflow(_) | QueryError::Doubt(_) => ErrorCode::OutOfRange,
            QueryError::TooLong { .. }
            | QueryError::RowsLimit(_)
            | QueryError::ScanLimit(_)
            | QueryError::WorkMemory(_) => ErrorCode::TooBig,
            QueryError::Deadline(_) => ErrorCode::Deadline,
            QueryError::Refused(_) | QueryError::NodeMemory => ErrorCode::LimitReached,
            _ => ErrorCode::Other,
        };
        code.because(error.to_string())
    }
}
