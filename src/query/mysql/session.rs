//! One client's session after its login: commands in, packets and requests to the service out. Pure.
//!
//! Invariant: every command that expects a reply gets exactly one. An error ends the statements behind it, and leaves the session usable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use holdfast_model::catalog::Catalog;
use holdfast_model::sql_error::SqlErrorKind;
use holdfast_model::work_limit::Unlimited;
use holdfast_rpc::caller::Caller;
use holdfast_tiers::cache::sharded_cache::ShardedCache;

use super::error::{ClientError, ErrorCode};
use super::login::{DEPRECATE_EOF, MULTI_STATEMENTS};
use super::packet::{PacketWriter, PayloadReader, utf8, write_counted};
use super::prepared::{PreparedStatements, ReserveBytes};
use super::reading::{ReadStatement, StatementUse, UnreadStatement};
use super::results::{self, ReplyEnd, UnsentRows, write_column, write_header};
use super::statement::{ClientStatement, StatementScope};
use super::translation::{ItemName, Translation};
use super::tree::SqlLiteral;
use super::variables::{ConnectionFacts, SessionVariables, VERSION};
use crate::QueryError;
use crate::quality::Quality;

const QUIT: u8 = 1;
const INIT_DB: u8 = 2;
pub const QUERY: u8 = 3;
const FIELD_LIST: u8 = 4;
const STATISTICS: u8 = 9;
const PROCESS_KILL: u8 = 12;
const PING: u8 = 14;
pub const PREPARE: u8 = 22;
pub const EXECUTE: u8 = 23;
const SEND_LONG_DATA: u8 = 24;
const CLOSE: u8 = 25;
const RESET: u8 = 26;
const SET_OPTION: u8 = 27;
const FETCH: u8 = 28;
const RESET_CONNECTION: u8 = 31;

/// By all that a translation depends on. Sessions share it.
pub type TranslationCache = ShardedCache<Vec<u8>, Arc<Translation>>;

/// What a command meets.
pub struct CommandContext<'a> {
    pub catalog: &'a Catalog,
    pub caller: &'a Arc<Caller>,
    pub translations: &'a TranslationCache,
    pub now_ms: i64,
}

/// What the service is to do next.
pub enum Effect {
    /// Send what is written; then `resume`, if the session `has_more`.
    Send,
    Close,
    /// Then `understood`.
    Read(UnreadStatement),
    /// Then `answered`.
    Answer(Arc<Translation>),
    /// Then `described`. With the number of parameters.
    Describe(Translation, usize),
    Sleep(Duration, String),
    ListConnections,
    Kill {
        id: u32,
        ends_connection: bool,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RowForm {
    Text,
    Binary,
    /// Binary, when they are fetched for this statement.
    Cursor(u32),
}

pub struct MysqlSession {
    pub variables: SessionVariables,
    pub out: PacketWriter,
    capabilities: u32,
    is_in_transaction: bool,
    warnings: Vec<(&'static str, ClientError)>,
    prepared: PreparedStatements,
    /// By statement, with the time of their last use.
    cursors: BTreeMap<u32, (UnsentRows, i64)>,
    /// How the present command wants its rows.
    form: RowForm,
    unsent: Option<UnsentRows>,
    /// The command's statements behind the present one.
    rest: String,
}

fn plain_columns(schema: &Schema) -> impl ExactSizeIterator<Item = (&str, &DataType)> {
    schema.fields().iter().map(|field| (field.name().as_str(), field.data_type()))
}

impl MysqlSession {
    pub fn new(facts: ConnectionFacts, capabilities: u32) -> Self {
        let (variables, (out, warnings, prepared, cursors, rest)) = (SessionVariables::new(facts), Default::default());
        Self {
            variables,
            out,
            capabilities,
            is_in_transaction: false,
            warnings,
            prepared,
            cursors,
            form: RowForm::Text,
            unsent: None,
            rest,
        }
    }

    /// Without this, only the connection's own limits apply to prepared statements.
    pub(super) fn reserving(self, reserve: ReserveBytes) -> Self {
        Self { prepared: PreparedStatements::reserving(reserve), ..self }
    }

    pub fn command(&mut self, payload: &[u8], context: &CommandContext<'_>) -> Result<Effect, ClientError> {
        (self.out.sequence, self.form) = (1, RowForm::Text);
        self.close_unread_cursors(context.now_ms);
        let mut payload = PayloadReader(payload);
        match payload.int(1)? as u8 {
            QUERY => self.run(utf8(payload.0)?, &[], context),
            PREPARE => Ok(self.unread(utf8(payload.0)?, &[], StatementUse::Prepare)),
            command @ (EXECUTE | SEND_LONG_DATA | CLOSE | RESET | FETCH) => {
                self.use_prepared(command, payload, context)
            }
            QUIT => Ok(Effect::Close),
            PING => Ok(self.ok()),
            INIT_DB => {
                self.variables.uses_catalog = self.variables.is_catalog(utf8(payload.0)?)?;
                Ok(self.ok())
            }
            FIELD_LIST => self.list_fields(utf8(payload.terminated())?, context),
            STATISTICS => {
                self.out.parts(&[b"Server: ", VERSION.as_bytes()]);
                Ok(Effect::Send)
            }
            PROCESS_KILL => Ok(Effect::Kill { id: payload.int(4)? as u32, ends_connection: true }),
            SET_OPTION => {
                self.capabilities =
                    self.capabilities & !MULTI_STATEMENTS | if payload.int(2)? == 0 { MULTI_STATEMENTS } else { 0 };
                self.end().after_rows(&mut self.out);
                Ok(Effect::Send)
            }
            RESET_CONNECTION => {
                let uses_catalog = self.variables.uses_catalog;
                self.variables = SessionVariables::new(self.variables.facts.clone());
                self.variables.uses_catalog = uses_catalog;
                (self.is_in_transaction, self.warnings, self.cursors) = Default::default();
                self.prepared.close_all();
                Ok(self.ok())
            }
            other => {
                Err(ErrorCode::UnknownCommand.because(format!("command {other} of MySQL's protocol is not supported")))
            }
        }
    }

    fn use_prepared(
        &mut self,
        command: u8,
        mut payload: PayloadReader<'_>,
        context: &CommandContext<'_>,
    ) -> Result<Effect, ClientError> {
        let id = payload.int(4)? as u32;
        let cursor = self.cursors.remove(&id);
        match command {
            EXECUTE => {
                let (flags, _iterations) = (payload.int(1)?, payload.int(4)?);
                self.form = if flags & 1 == 1 { RowForm::Cursor(id) } else { RowForm::Binary };
                let (text, values) = self.prepared.bind(id, payload)?;
                return self.run(&text, &values, context);
            }
            FETCH => {
                let reason = "the statement has no open cursor; one that is not read is closed after [mysql.limits] unread_timeout";
                let (mut rows, _) = cursor.ok_or_else(|| ErrorCode::UnknownStatement.because(reason))?;
                rows.due.end = (rows.due.start + payload.int(4)? as usize).min(rows.rows.num_rows());
                self.form = RowForm::Cursor(id);
                self.write_rows(rows, context.now_ms);
            }
            SEND_LONG_DATA => {
                self.prepared.add_piece(id, payload.int(2)? as usize, payload.0, &self.variables.facts.limits)
            }
            CLOSE => self.prepared.close(id),
            _ => return self.prepared.forget_pieces(id).map(|()| self.ok()),
        }
        Ok(Effect::Send)
    }

    pub fn has_cursors(&self) -> bool {
        !self.cursors.is_empty()
    }

    pub fn wants_cursor(&self) -> bool {
        matches!(self.form, RowForm::Cursor(_))
    }

    pub fn close_unread_cursors(&mut self, now_ms: i64) {
        let limit = self.variables.facts.limits.unread_timeout;
        self.cursors.retain(|_, (_, used_ms)| now_ms.abs_diff(*used_ms) < limit.0);
    }

    /// Are rows or statements of the present command left?
    pub fn has_more(&self) -> bool {
        self.unsent.is_some() || !self.rest.is_empty()
    }

    pub fn resume(&mut self, context: &CommandContext<'_>) -> Result<Effect, ClientError> {
        if let Some(rows) = self.unsent.take() {
            return Ok(self.write_rows(rows, context.now_ms));
        }
        let text = std::mem::take(&mut self.rest);
        self.run(&text, &[], context)
    }

    fn unread(&self, text: &str, values: &[SqlLiteral], used_to: StatementUse) -> Effect {
        let variables = self.variables.clone();
        let warnings = self.warnings.clone();
        Effect::Read(UnreadStatement { text: text.into(), values: values.into(), variables, warnings, used_to })
    }

    fn translation_key(&self, text: &str, values: &[SqlLiteral]) -> Vec<u8> {
        let mut key = Vec::with_capacity(text.len() + 64);
        key.push(self.variables.uses_catalog.into());
        key.extend_from_slice(&self.variables.select_limit.map_or(u64::MAX, u64::from).to_le_bytes());
        write_counted(&mut key, self.variables.clocks().name());
        write_counted(&mut key, text);
        for value in values {
            key.push(matches!(value, SqlLiteral::Text(_)).into());
            write_counted(&mut key, value.as_str());
        }
        key
    }

    fn run(&mut self, text: &str, values: &[SqlLiteral], context: &CommandContext<'_>) -> Result<Effect, ClientError> {
        let key = self.translation_key(text, values);
        if let Some(known) = context.translations.get(&key) {
            return Ok(Effect::Answer(known));
        }
        Ok(self.unread(
            text,
            values,
            StatementUse::Run { key, allows_several: self.capabilities & MULTI_STATEMENTS != 0 },
        ))
    }

    pub fn understood(&mut self, read: ReadStatement, context: &CommandContext<'_>) -> Result<Effect, ClientError> {
        let (statement, key) = match read {
            ReadStatement::ToPrepare { text, statement, parameters } => {
                return self.prepare(text, statement, parameters);
            }
            ReadStatement::ToRun { statement, rest, key } => {
                self.rest = rest;
                (statement, key)
            }
        };
        let effect = self.carry_out(statement, context.now_ms);
        if let Effect::Answer(translation) = &effect
            && !translation.reads_session
            && self.rest.is_empty()
        {
            let bytes = key.capacity() + translation.bytes();
            context.translations.insert(key, translation.clone(), bytes);
        }
        Ok(effect)
    }

    fn carry_out(&mut self, statement: ClientStatement, now_ms: i64) -> Effect {
        if !matches!(statement, ClientStatement::Warnings(_)) {
            self.warnings.clear();
        }
        match statement {
            ClientStatement::Query(translation) => Effect::Answer(Arc::new(translation)),
            ClientStatement::Listing(rows) | ClientStatement::Warnings(rows) => self.list(rows, now_ms),
            ClientStatement::Connections => Effect::ListConnections,
            ClientStatement::Kill { id, ends_connection } => Effect::Kill { id, ends_connection },
            ClientStatement::Sleep(length, name) => Effect::Sleep(length, name),
            ClientStatement::Set(variables, warnings) => {
                self.variables = variables;
                self.warnings.extend(warnings.iter().map(|it| ("Warning", ErrorCode::NotSupported.because(it))));
                self.ok()
            }
            ClientStatement::Transaction { is_open } => {
                self.is_in_transaction = is_open;
                self.ok()
            }
        }
    }

    fn prepare(
        &mut self,
        text: Arc<str>,
        statement: Option<ClientStatement>,
        parameters: usize,
    ) -> Result<Effect, ClientError> {
        let schema = match statement {
            Some(ClientStatement::Query(translation)) => return Ok(Effect::Describe(translation, parameters)),
            Some(ClientStatement::Listing(rows) | ClientStatement::Warnings(rows)) => rows.schema(),
            Some(ClientStatement::Sleep(_, name)) => {
                Arc::new(Schema::new(vec![Field::new(name, DataType::Int64, false)]))
            }
            _ => Arc::new(Schema::empty()),
        };
        self.add_prepared(text, parameters, plain_columns(&schema).collect())
    }

    /// A plan may need the value or type of a parameter. Then the columns are told as texts; each execution tells them again.
    pub fn described(
        &mut self,
        query: &Translation,
        parameters: usize,
        columns: Result<SchemaRef, QueryError>,
    ) -> Result<Effect, ClientError> {
        let schema = match columns {
            Err(QueryError::Sql(error)) if parameters > 0 && error.kind == SqlErrorKind::Invalid => {
                let named = query.names.iter().filter(|_| !query.names.contains(&ItemName::All));
                Arc::new(Schema::new(named.map(|_| Field::new("", DataType::Utf8, true)).collect::<Vec<_>>()))
            }
            other => other.map_err(|error| query.error(error))?,
        };
        self.add_prepared(query.source.clone(), parameters, query.columns(&schema).collect())
    }

    fn add_prepared(
        &mut self,
        text: Arc<str>,
        parameters: usize,
        columns: Vec<(&str, &DataType)>,
    ) -> Result<Effect, ClientError> {
        let (Ok(column_count), Ok(parameter_count)) = (u16::try_from(columns.len()), u16::try_from(parameters)) else {
            return Err(
                ErrorCode::TooBig.because("a prepared statement may have 65,535 parameters, and as many columns")
            );
        };
        let id = self.prepared.add(text, parameters, &self.variables.facts.limits)?;
        self.out.parts(&[
            &[0],
            &id.to_le_bytes(),
            &column_count.to_le_bytes(),
            &parameter_count.to_le_bytes(),
            &[0; 3],
        ]);
        for list in [vec![("?", &DataType::Utf8); parameters], columns].iter().filter(|list| !list.is_empty()) {
            list.iter().for_each(|(name, kind)| self.out.packet(|out| write_column(out, name, kind)));
            self.end().after_columns(&mut self.out);
        }
        Ok(Effect::Send)
    }

    fn list_fields(&mut self, table: &str, context: &CommandContext<'_>) -> Result<Effect, ClientError> {
        let CommandContext { catalog, caller, now_ms, .. } = *context;
        let variables = &self.variables;
        let scope = StatementScope {
            text: "",
            values: &[],
            variables,
            warnings: &[],
            catalog,
            caller,
            now_ms,
            limit: &Unlimited,
        };
        let columns = scope.table(self.variables.database(), table)?.columns(context.catalog);
        for column in columns {
            self.out.packet(|out| {
                write_column(out, column.field.name(), column.field.data_type());
                // It has no default.
                out.push(0xfb);
            });
        }
        self.end().after_rows(&mut self.out);
        Ok(Effect::Send)
    }

    pub fn answered(&mut self, query: &Translation, rows: UnsentRows, quality: Quality, now_ms: i64) -> Effect {
        self.warnings = quality.notes.iter().map(|note| ("Note", ErrorCode::Other.because(&note.text))).collect();
        if !quality.exact {
            self.warnings.push((
                "Warning",
                ErrorCode::Quality.because(format!("the answer is not exact: {}", quality.first_reason())),
            ));
        }
        if query.reads_tables {
            self.variables.quality = Some(quality);
        }
        write_header(query.columns(rows.rows.schema_ref()), &mut self.out);
        self.begin_rows(rows, now_ms)
    }

    /// As in MySQL, listings open no cursor.
    pub fn list(&mut self, rows: RecordBatch, now_ms: i64) -> Effect {
        if self.wants_cursor() {
            self.form = RowForm::Binary;
        }
        write_header(plain_columns(rows.schema_ref()), &mut self.out);
        self.begin_rows(UnsentRows::new(rows, None), now_ms)
    }

    fn begin_rows(&mut self, rows: UnsentRows, now_ms: i64) -> Effect {
        if let RowForm::Cursor(id) = self.form {
            return self.keep_cursor(id, rows, now_ms);
        }
        self.end().after_columns(&mut self.out);
        self.write_rows(rows, now_ms)
    }

    fn keep_cursor(&mut self, id: u32, rows: UnsentRows, now_ms: i64) -> Effect {
        self.cursors.insert(id, (rows, now_ms));
        self.end().with(results::CURSOR_EXISTS).after_rows(&mut self.out);
        Effect::Send
    }

    fn write_rows(&mut self, mut rows: UnsentRows, now_ms: i64) -> Effect {
        rows.write_piece(self.form != RowForm::Text, self.variables.clocks(), &mut self.out);
        match self.form {
            _ if !rows.due.is_empty() => self.unsent = Some(rows),
            RowForm::Cursor(id) if rows.due.end < rows.rows.num_rows() => return self.keep_cursor(id, rows, now_ms),
            RowForm::Cursor(_) => self.end().with(results::LAST_ROW_SENT).after_rows(&mut self.out),
            _ => self.end().after_rows(&mut self.out),
        }
        Effect::Send
    }

    pub fn end(&self) -> ReplyEnd {
        let flag = |is_set: bool, flag: u16| if is_set { flag } else { 0 };
        let status = flag(self.is_in_transaction, results::IN_TRANSACTION)
            | flag(self.variables.autocommits, results::AUTOCOMMIT)
            | flag(!self.rest.is_empty(), results::MORE_RESULTS);
        ReplyEnd { status, warnings: self.warnings.len() as u16, has_eof: self.capabilities & DEPRECATE_EOF == 0 }
    }

    pub fn ok(&mut self) -> Effect {
        self.end().ok(&mut self.out);
        Effect::Send
    }

    pub fn fail(&mut self, error: ClientError) -> Effect {
        self.out.error(&error);
        (self.warnings, self.unsent, self.rest) = (vec![("Error", error)], None, String::new());
        Effect::Send
    }
}
