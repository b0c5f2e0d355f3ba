//! Reads an ingest request's table, format, idempotency key and what it says of its rows.
//!
//! Invariant: an unsupported request is refused before its body is read. A parameter that has no effect is told.

use std::sync::Arc;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, web};
use chrono::{DateTime, FixedOffset};
use encoding_rs::{Encoding, UTF_8};
use holdfast_model::arrival::Arrival;
use holdfast_model::catalog::Catalog;
use holdfast_model::schema::Table;
use holdfast_runtime::problem::Problem;
use serde::Deserialize;
use utoipa::IntoParams;

use super::warnings;
use crate::parse::date_form::DateOrder;
use crate::parse::file_form::KnownForms;
use crate::parse::number_form::NumberForm;
use crate::parse::row_options::RowOptions;
use crate::parse::row_reader::BodyFormat;

const MAX_KEY_CHARS: usize = 128;
/// A sender's clock may be so far ahead.
const AHEAD_MS: i64 = 60_000;
/// From here on that is told.
const TOLD_AHEAD_MS: i64 = 1_000;
const PARAMETERS: [&str; 7] = ["wait", "numbers", "dates", "as_of", "partial", "load", "line"];
const MOST_UNKNOWN: usize = 20;

/// The table with this name, if it takes rows over HTTP. For an unknown name the problem lists the tables.
pub fn find_table(catalog: &Catalog, name: &str) -> Result<Arc<Table>, Problem> {
    let table = catalog.table(name).cloned().ok_or_else(|| {
        let known: Vec<&str> = catalog.tables().iter().map(|table| &*table.present_name).collect();
        let shown: String = name.chars().take(64).collect();
        let detail = match known.as_slice() {
            [] => "no tables are configured".to_owned(),
            known => format!("there is no table '{shown}'; tables are {}", known.join(", ")),
        };
        Problem::new(StatusCode::NOT_FOUND, "unknown-table", "Unknown table", detail).with("tables", known)
    })?;
    if let Some((parent, array)) = catalog.parent_of(&table).zip(table.array()) {
        let (name, parent) = (&table.present_name, &parent.present_name);
        let detail = format!("the rows of '{name}' come inside those of '{parent}'; send them there, in '{array}'");
        return Err(Problem::new(StatusCode::CONFLICT, "nested-table", "Nested table", detail));
    }
    if table.is_of_view() {
        let detail = format!("'{}' is a maintained view; send rows to the tables that it reads", table.name);
        return Err(Problem::new(StatusCode::CONFLICT, "maintained-view", "Maintained view", detail));
    }
    match catalog.stream(&table.name).filter(|_| table.history.captured_from().is_none()) {
        _ if table.filter.is_some() => {
            let detail = format!(
                "'{}' has a `where`, so it takes only captured rows; for others, move that to the metrics",
                table.present_name
            );
            Err(Problem::new(StatusCode::CONFLICT, "captured-table", "Captured table", detail))
        }
        None if table.inherits() && catalog.stream(&table.name).is_none() => {
            let name = &table.present_name;
            let detail =
                format!("'{name}' has inherited columns, and no source fills them; to push rows, remove the marks");
            Err(Problem::new(StatusCode::CONFLICT, "captured-table", "Captured table", detail))
        }
        None => Ok(table),
        // Captured rows would count twice, and others would leave the table's answers without a valid `as_of`.
        Some(stream) => {
            let detail = format!(
                "the rows of '{}' are captured from {stream}; change them there. To load exports of earlier days, give the [[table]] \
                 the first day that is captured, as captured_from = \"2025-03-01\"",
                table.name
            );
            Err(Problem::new(StatusCode::CONFLICT, "captured-table", "Captured table", detail))
        }
    }
}

/// The body's format, by its `Content-Type`.
pub fn format(request: &HttpRequest) -> Result<BodyFormat, Problem> {
    let unsupported = |detail: String| {
        Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported-media-type", "Unsupported media type", detail)
    };
    let text = |name| request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let encoding = text(header::CONTENT_ENCODING);
    if !encoding.is_empty() && !encoding.eq_ignore_ascii_case("identity") {
        return Err(unsupported(format!("Content-Encoding '{encoding}' is not supported; send the body as it is")));
    }
    let media_type = text(header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    match media_type.as_str() {
        "text/csv" => Ok(BodyFormat::Csv),
        "application/x-ndjson" | "application/ndjson" | "application/jsonl" | "application/json" => {
            Ok(BodyFormat::Ndjson)
        }
        other => Err(unsupported(format!("Content-Type must be text/csv or application/x-ndjson, not '{other}'"))),
    }
}

pub fn idempotency_key(request: &HttpRequest) -> Result<Option<Arc<str>>, Problem> {
    let Some(value) = request.headers().get("idempotency-key") else {
        return Ok(None);
    };
    let bytes = value.as_bytes();
    let well_formed = (1..=MAX_KEY_CHARS).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic);
    match value.to_str() {
        Ok(key) if well_formed => Ok(Some(key.into())),
        _ => {
            let detail = format!("an Idempotency-Key must have 1 to {MAX_KEY_CHARS} visible ASCII characters");

            Err(Problem::new(StatusCode::BAD_REQUEST, "bad-idempotency-key", "Bad Idempotency-Key", detail))
        }
    }
}

/// What a request may say of its rows.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct FormParameters {
    /// The decimal mark, if rows are ambiguous: `point` (1,234.50) or `comma` (1.234,50).
    pub numbers: Option<NumberForm>,
    /// The order of dates, if rows are ambiguous: `dmy`, `mdy` or `ymd`.
    pub dates: Option<DateOrder>,
    /// When the data was exported, such as `2026-11-22T10:03:04Z`. Newer rows are not replaced. Must not be in the future. Default: now.
    #[param(value_type = Option<String>)]
    pub as_of: Option<DateTime<FixedOffset>>,
    /// Rows are partial updates: other columns keep their values.
    pub partial: Option<bool>,
    /// For `holdfast ingest`: when the load began, in Unix milliseconds. It is part of the key, and decides among loads with one `as_of`.
    pub load: Option<i64>,
    /// For `holdfast ingest`: the line of the file where the request begins. `as_of` is that many nanoseconds after the file's.
    pub line: Option<i64>,
}

/// What a request says of its rows, by its parameters and by the `charset` of its `Content-Type`.
#[derive(Debug)]
pub struct RequestTerms {
    pub forms: KnownForms,
    pub options: RowOptions,
    pub as_of: Option<Arrival>,
    /// When its load began, and its line.
    pub load: Option<(i64, i64)>,
    is_as_of_ahead: bool,
    pub warnings: Vec<String>,
}

fn bad_parameter(detail: String) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, "bad-parameter", "Bad parameter", format!("{detail}; no row was counted"))
}

impl RequestTerms {
    pub fn of(request: &HttpRequest, table: &Table, now_ms: i64) -> Result<Self, Problem> {
        let unreadable = |error| {
            bad_parameter(format!(
                "{error}; numbers is point or comma, dates is dmy, mdy or ymd, partial is true or false, and as_of a time such as \
                 2026-11-22T10:03:04Z"
            ))
        };
        let query = request.query_string();
        let FormParameters { numbers, dates, as_of, partial, load, line } =
            web::Query::<FormParameters>::from_query(query).map_err(unreadable)?.into_inner();
        let (mut options, mut unknown) = (RowOptions::new(partial == Some(true)), Vec::new());
        for (name, value) in web::Query::<Vec<(String, String)>>::from_query(query).map_err(unreadable)?.into_inner() {
            match name.strip_prefix("set.") {
                Some(column) => options.set(table, column, &value).map_err(bad_parameter)?,
                None if !PARAMETERS.contains(&name.as_str()) && unknown.len() < MOST_UNKNOWN => unknown.push(name),
                None => {}
            }
        }
        let is_as_of_ahead = as_of.is_some_and(|as_of| as_of.timestamp_millis() > now_ms + TOLD_AHEAD_MS);
        Ok(Self {
            forms: KnownForms { encoding: charset(request)?, numbers, dates },
            options,
            as_of: as_of.map(|as_of| arrival(as_of, now_ms)).transpose()?,
            load: load.map(|began_ms| (began_ms, line.unwrap_or(0))),
            is_as_of_ahead,
            warnings: warnings::of_unknown_parameters(&unknown).into_iter().collect(),
        })
    }

    /// The same for a table whose rows replace each other, or are all added up. There a file's rows must not count again, so loads are
    /// not told apart.
    pub fn for_table(mut self, replaces: bool) -> Result<Self, Problem> {
        if replaces {
            self.warnings.extend(self.is_as_of_ahead.then(|| warnings::AS_OF_AHEAD.to_owned()));
            return Ok(self);
        }
        if self.options.is_partial {
            let detail =
                "this table adds all rows up, so none can be updated in part; send the whole old row and the new one";
            return Err(bad_parameter(detail.to_owned()));
        }
        if self.as_of.is_some() && self.load.is_none() {
            self.warnings.push(warnings::AS_OF_UNUSED.to_owned());
        }
        Ok(Self { as_of: None, load: None, ..self })
    }
}

fn arrival(as_of: DateTime<FixedOffset>, now_ms: i64) -> Result<Arrival, Problem> {
    let ahead_ms = as_of.timestamp_millis().saturating_sub(now_ms);
    if ahead_ms > AHEAD_MS {
        return Err(bad_parameter(format!(
            "as_of {} is {} s ahead of the server's clock; until then no later row could replace these. Check the sender's clock and \
             time zone",
            as_of.to_rfc3339(),
            ahead_ms / 1_000
        )));
    }
    // Zero would mean now.
    Ok(as_of.timestamp_nanos_opt().unwrap_or(0).max(1))
}

fn charset(request: &HttpRequest) -> Result<Option<&'static Encoding>, Problem> {
    let content_type = request.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let mut parameters = content_type.unwrap_or_default().split(';').skip(1).filter_map(|part| part.split_once('='));
    let charset = parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("charset"));
    let Some((_, charset)) = charset else { return Ok(None) };
    let charset = charset.trim().trim_matches('"');
    let encoding = Encoding::for_label(charset.as_bytes()).ok_or_else(|| {
        let detail =
            format!("the charset '{charset}' is unknown; send UTF-8, or name one of https://encoding.spec.whatwg.org");
        Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported-media-type", "Unsupported media type", detail)
    })?;
    // Senders name UTF-8 by habit; a byte order mark tells more.
    Ok((encoding != UTF_8).then_some(encoding))
}
