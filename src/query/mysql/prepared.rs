//! A connection's prepared statements, and the values of their parameters. Pure.
//!
//! Invariant: a value becomes one token after the text was split into tokens, so no value is ever read as SQL. The number of statements and
//! their memory are limited, and that memory is reserved.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::error::{ClientError, ErrorCode};
use super::lexer::is_number;
use super::packet::{PayloadReader, utf8};
use super::results::types;
use super::settings::MysqlLimits;
use super::tree::SqlLiteral;

const UNSIGNED: u8 = 0x80;
/// For each piece of a parameter, besides its bytes.
const PIECE_OVERHEAD_BYTES: usize = 64;
/// For each statement, besides its text.
const STATEMENT_OVERHEAD_BYTES: usize = 256;

/// Sets the bytes that a connection's statements have of their client's share. False: they do not get so many.
pub type ReserveBytes = Box<dyn FnMut(usize) -> bool + Send>;

#[derive(Default)]
struct Statement {
    text: Arc<str>,
    parameters: usize,
    /// Two bytes for each parameter. Clients send them only when they change.
    types: Vec<u8>,
    /// Values that were sent ahead in pieces, by parameter.
    pieces: BTreeMap<usize, Vec<u8>>,
    pieces_bytes: usize,
    /// Pieces get no reply, so the next execution tells why one was refused.
    refused_piece: Option<FullMemory>,
}

#[derive(Clone, Copy)]
enum FullMemory {
    OfConnection,
    OfClient,
}

impl From<FullMemory> for ClientError {
    fn from(full: FullMemory) -> Self {
        ErrorCode::TooManyStatements.because(match full {
            FullMemory::OfConnection => {
                "the connection's prepared statements take too much memory ([mysql.limits] statement_memory)"
            }
            FullMemory::OfClient => {
                "prepared statements take too much of the node's memory; close some, or raise [query] unread_memory"
            }
        })
    }
}

#[derive(Default)]
pub struct PreparedStatements {
    by_id: BTreeMap<u32, Statement>,
    last_id: u32,
    /// Of texts and pieces.
    bytes: usize,
    /// Of all statements. The type of each is kept.
    parameters: usize,
    reserve: Option<ReserveBytes>,
}

impl PreparedStatements {
    pub fn reserving(reserve: ReserveBytes) -> Self {
        Self { reserve: Some(reserve), ..Self::default() }
    }

    /// Reserves what is kept now, and `more`.
    fn reserve(&mut self, more: usize) -> bool {
        let bytes = self.bytes + 2 * self.parameters + self.by_id.len() * STATEMENT_OVERHEAD_BYTES + more;
        self.reserve.as_mut().is_none_or(|reserve| reserve(bytes))
    }

    /// `statement_memory` does not count the overhead.
    fn take(&mut self, bytes: usize, overhead: usize, limits: &MysqlLimits) -> Result<(), FullMemory> {
        if self.bytes + bytes > limits.statement_memory.bytes() {
            return Err(FullMemory::OfConnection);
        }
        if !self.reserve(bytes + overhead) {
            return Err(FullMemory::OfClient);
        }
        self.bytes += bytes;
        Ok(())
    }

    fn free(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.reserve(0);
    }

    pub fn add(&mut self, text: Arc<str>, parameters: usize, limits: &MysqlLimits) -> Result<u32, ClientError> {
        if self.by_id.len() >= limits.statements {
            let reason = format!(
                "the connection has {} prepared statements ([mysql.limits] statements); close some",
                limits.statements
            );
            return Err(ErrorCode::TooManyStatements.because(reason));
        }
        let used_up = || ErrorCode::TooManyStatements.because("the numbers for statements are used up; connect again");
        self.last_id = self.last_id.checked_add(1).ok_or_else(used_up)?;
        self.take(text.len(), 2 * parameters + STATEMENT_OVERHEAD_BYTES, limits)?;
        self.parameters += parameters;
        self.by_id.insert(self.last_id, Statement { text, parameters, ..Statement::default() });
        Ok(self.last_id)
    }

    fn get(&mut self, id: u32) -> Result<&mut Statement, ClientError> {
        self.by_id
            .get_mut(&id)
            .ok_or_else(|| ErrorCode::UnknownStatement.because(format!("there is no prepared statement {id}")))
    }

    pub fn close(&mut self, id: u32) {
        let Some(closed) = self.by_id.remove(&id) else { return };
        self.parameters -= closed.parameters;
        self.free(closed.text.len() + closed.pieces_bytes);
    }

    /// Their numbers are not used again.
    pub fn close_all(&mut self) {
        self.by_id.clear();
        self.parameters = 0;
        self.free(self.bytes);
    }

    pub fn forget_pieces(&mut self, id: u32) -> Result<(), ClientError> {
        let statement = self.get(id)?;
        statement.pieces.clear();
        statement.refused_piece = None;
        let freed = std::mem::take(&mut statement.pieces_bytes);
        self.free(freed);
        Ok(())
    }

    pub fn add_piece(&mut self, id: u32, parameter: usize, piece: &[u8], limits: &MysqlLimits) {
        if self.by_id.get(&id).is_none_or(|statement| statement.refused_piece.is_some()) {
            return;
        }
        let bytes = piece.len() + PIECE_OVERHEAD_BYTES;
        let taken = self.take(bytes, 0, limits);
        let statement = self.by_id.get_mut(&id).expect("it was just found");
        statement.refused_piece = taken.err();
        if taken.is_ok() {
            statement.pieces.entry(parameter).or_default().extend_from_slice(piece);
            statement.pieces_bytes += bytes;
        }
    }

    /// The text, and the values in the rest of a `COM_STMT_EXECUTE`.
    pub fn bind(&mut self, id: u32, payload: PayloadReader<'_>) -> Result<(Arc<str>, Vec<SqlLiteral>), ClientError> {
        let statement = self.get(id)?;
        let bound = statement.values(payload).map(|values| (statement.text.clone(), values));
        self.forget_pieces(id).and(bound)
    }
}

impl Statement {
    fn values(&mut self, mut payload: PayloadReader<'_>) -> Result<Vec<SqlLiteral>, ClientError> {
        let nulls = payload.take(self.parameters.div_ceil(8))?;
        if self.parameters > 0 && payload.int(1)? != 0 {
            self.types = payload.take(self.parameters * 2)?.to_vec();
        }
        if let Some(full) = self.refused_piece {
            return Err(full.into());
        }
        let value = |index: usize| match (self.pieces.get(&index), self.types.get(index * 2..index * 2 + 2)) {
            (Some(pieces), _) => Ok(SqlLiteral::Text(utf8(pieces)?.into())),
            _ if nulls[index / 8] >> (index % 8) & 1 == 1 => Ok(SqlLiteral::Null),
            (_, Some(kind)) => read_value(kind[0], kind[1] & UNSIGNED != 0, &mut payload),
            (_, None) => Err(ErrorCode::WrongArguments.because("the types of the parameters were never sent")),
        };
        (0..self.parameters).map(value).collect()
    }
}

fn read_value(kind: u8, is_unsigned: bool, payload: &mut PayloadReader<'_>) -> Result<SqlLiteral, ClientError> {
    let mut int = |length: usize| {
        let unused = 64 - length * 8;
        payload
            .int(length)
            .map(|bits| if is_unsigned { bits.to_string() } else { ((bits << unused) as i64 >> unused).to_string() })
    };
    let number = match kind {
        types::TINY => int(1)?,
        types::SHORT | types::YEAR => int(2)?,
        types::LONG | types::INT24 => int(4)?,
        types::LONG_LONG => int(8)?,
        types::FLOAT => f32::from_bits(payload.int(4)? as u32).to_string(),
        types::DOUBLE => f64::from_bits(payload.int(8)?).to_string(),
        types::DECIMAL | types::NEW_DECIMAL => utf8(payload.counted()?)?.into(),
        types::NULL => return Ok(SqlLiteral::Null),
        types::DATE | types::DATETIME | types::TIMESTAMP | types::TIME => {
            return Ok(SqlLiteral::Text(time_text(kind, payload.counted()?)));
        }
        _ => return Ok(SqlLiteral::Text(utf8(payload.counted()?)?.into())),
    };
    match is_number(&number) {
        true => Ok(SqlLiteral::Number(number)),
        false => Err(ErrorCode::WrongArguments.because(format!("the parameter '{number}' is not a number"))),
    }
}

fn time_text(kind: u8, bytes: &[u8]) -> String {
    // Zeros at the end are left out.
    let mut fields = PayloadReader(bytes);
    let mut next = |length| fields.int(length).unwrap_or(0);
    if kind == types::TIME {
        let sign = if next(1) == 0 { "" } else { "-" };
        return format!("{sign}{:02}:{:02}:{:02}", next(4) * 24 + next(1), next(1), next(1));
    }
    let date = format!("{:04}-{:02}-{:02}", next(2), next(1), next(1));
    if kind == types::DATE {
        date
    } else {
        format!("{date} {:02}:{:02}:{:02}.{:06}", next(1), next(1), next(1), next(4))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::super::tests::session;
    use super::*;

    #[test]
    fn i6_statements_and_pieces_are_reserved_until_they_are_dropped() {
        let limits = session(0).variables.facts.limits.clone();
        let reserved = Arc::new(AtomicUsize::new(0));
        let own = reserved.clone();
        let mut all = PreparedStatements::reserving(Box::new(move |bytes| {
            own.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |_| (bytes <= 700).then_some(bytes)).is_ok()
        }));
        let [first, second, third] = [(); 3].map(|()| all.add("select ?".into(), 1, &limits).ok());
        assert_eq!([first, second, third], [Some(1), Some(2), None]);
        all.add_piece(1, 0, &[b'x'; 100], &limits);
        all.add_piece(1, 0, &[b'x'; 100], &limits);
        assert_eq!(reserved.load(Ordering::Relaxed), 696);
        assert!(all.bind(1, PayloadReader(&[0, 0])).is_err_and(|error| error.message.contains("unread_memory")));
        all.close(2);
        assert_eq!(reserved.load(Ordering::Relaxed), 266);
        all.close_all();
        assert_eq!(reserved.load(Ordering::Relaxed), 0);
    }
}
