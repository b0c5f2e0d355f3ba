//! What the routes of this crate have in common: parameters, the caller, and the forms of an answer.
//!
//! Invariant: no parameter is ignored. What the caller may not read looks as if it did not exist.

use std::hash::Hash;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use holdfast_model::catalog::Catalog;
use holdfast_model::suggestions::advice;
use holdfast_model::window::UnknownZone;
use holdfast_query::QueryError;
use holdfast_query::answer::{AnswerForm, CsvTexts};
use holdfast_query::caller_view::check_token_keys;
use holdfast_query::measures::{Measure, Measures};
use holdfast_query::serve::answer_body_http;
use holdfast_query::serve::query_http::{client_of, problem};
use holdfast_query::serve::query_service::QueryService;
use holdfast_query::subscriptions::stream_http::LiveAnswer;
use holdfast_rpc::caller::{Caller, KeySet, KeySetting};
use holdfast_runtime::problem::Problem;
use serde::Serialize;
use xxhash_rust::xxh3::Xxh3;

use crate::definition::{Dashboard, Dashboards};
use crate::period::Period;
use crate::run_service::ReportRun;
use crate::spans::{SpanRequest, SpanWords};
use crate::tile_quality::TileQuality;

/// With its text.
const CELL_BYTES: usize = 200;
const MOST_KEYS: usize = 1_000;
const MOST_CURRENCY_LETTERS: usize = 16;
/// In a header, which proxies limit.
const MOST_DOUBTS: usize = 16;
/// Of these a request may have several.
const REPEATABLE: [&str; 3] = ["key", "by", "filter"];
pub const SPAN: [&str; 11] = [
    "span",
    "from",
    "to",
    "compare",
    "previous_from",
    "previous_to",
    "week_start",
    "timezone",
    "key",
    "lang",
    "filter",
];

pub struct Parameters(Vec<(String, String)>);

pub fn bad_parameter(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, "bad-parameter", "Invalid parameter", detail)
}

impl Parameters {
    pub fn of(request: &HttpRequest, known: &[&[&str]]) -> Result<Self, Problem> {
        Self::parse(request.query_string(), known)
    }

    pub fn parse(query: &str, known: &[&[&str]]) -> Result<Self, Problem> {
        let all = web::Query::<Vec<(String, String)>>::from_query(query);
        let all = Self(all.map_err(|error| bad_parameter(error.to_string()))?.0);
        let known = known.concat();
        for (name, _) in &all.0 {
            if !known.contains(&name.as_str()) {
                return Err(bad_parameter(format!(
                    "there is no parameter '{name}'{}",
                    advice(name, known.iter().copied())
                )));
            }
            if !REPEATABLE.contains(&name.as_str()) && all.each(name).count() > 1 {
                return Err(bad_parameter(format!("'{name}' is there twice")));
            }
        }
        Ok(all)
    }

    pub fn each<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    pub fn get<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.each(name).next()
    }

    pub fn language(&self) -> &str {
        self.get("lang").unwrap_or("en")
    }

    pub fn number(&self, name: &str) -> Result<Option<usize>, Problem> {
        let parse =
            |text: &str| text.parse::<u32>().map_err(|_| bad_parameter(format!("`{name}` is a whole number from 0")));
        Ok(self.get(name).map(parse).transpose()?.map(|number| number as usize))
    }

    pub fn span(&self) -> Result<SpanRequest, Problem> {
        let words = SpanWords {
            span: self.get("span"),
            from: self.get("from"),
            to: self.get("to"),
            compare: self.get("compare"),
            previous_from: self.get("previous_from"),
            previous_to: self.get("previous_to"),
            grain: self.get("grain"),
            week_start: self.get("week_start").map(|day| day.parse().unwrap_or(0)),
        };
        words.compared().map_err(bad_parameter)
    }

    pub fn caller(&self, token: &Caller, catalog: &Catalog) -> Result<Caller, Problem> {
        let keys: Vec<_> = self.each("key").map(|key| KeySetting::Text(key.to_owned())).collect();
        caller(token, catalog, Some(&keys[..]).filter(|keys| !keys.is_empty()), self.get("timezone"))
    }
}

/// The token's, for these keys and this zone. These answers have no place for a note, so a key that the token lacks is refused.
pub fn caller(
    token: &Caller,
    catalog: &Catalog,
    keys: Option<&[KeySetting]>,
    timezone: Option<&str>,
) -> Result<Caller, Problem> {
    check_token_keys(catalog, token).map_err(problem)?;
    if keys.is_some_and(|keys| keys.len() > MOST_KEYS) {
        return Err(bad_parameter(format!("at most {MOST_KEYS} of `key`")));
    }
    let caller = match keys.map(KeySet::new) {
        None => token.clone(),
        Some(keys) if keys.keys().iter().all(|key| token.may_see(key)) => token.narrowed(&keys),
        Some(_) => return Err(forbidden("it lacks this `key`")),
    };
    let parse = |name: &str| name.parse().map_err(|_| bad_parameter(UnknownZone(name.to_owned()).to_string()));
    Ok(Caller { timezone: timezone.map(parse).transpose()?.or(caller.timezone), ..caller })
}

pub fn forbidden(detail: &str) -> Problem {
    Problem::new(StatusCode::FORBIDDEN, "forbidden", "The token does not allow this", detail)
}

/// One to convert to.
pub fn currency(asked: Option<&str>, measures: &Measures) -> Result<Option<String>, Problem> {
    let is_code = |code: &str| {
        (1..=MOST_CURRENCY_LETTERS).contains(&code.len()) && code.bytes().all(|it| it.is_ascii_alphanumeric())
    };
    match asked {
        Some(_) if measures.rates.is_none() => Err(bad_parameter("another currency needs [money] rates")),
        Some(code) if !is_code(code) => Err(bad_parameter("a currency is a code such as EUR")),
        _ => Ok(asked.map(str::to_owned)),
    }
}

pub fn find_measure<'a>(name: &str, offered: &[&'a Measure]) -> Result<&'a Measure, Problem> {
    offered.iter().copied().find(|it| it.name.eq_ignore_ascii_case(name)).ok_or_else(|| {
        let mut known: Vec<_> = offered.iter().map(|it| it.name.as_str()).collect();
        known.sort_unstable();
        known.dedup();
        let detail = format!("there is no measure '{name}'{}", advice(name, known.iter().copied()));
        Problem::new(StatusCode::NOT_FOUND, "measure-unknown", "Unknown measure", detail)
    })
}

pub fn find_dashboard<'a>(
    name: &str,
    all: &'a Dashboards,
    caller: &'a Caller,
    catalog: &'a Catalog,
) -> Result<&'a Dashboard, Problem> {
    all.find(name, caller, catalog).ok_or_else(|| {
        let known: Vec<_> = all.all_for(caller, catalog).map(|it| it.name.as_str()).collect();
        let detail =
            format!("there is no dashboard '{name}' that this token may read{}", advice(name, known.iter().copied()));
        Problem::new(StatusCode::NOT_FOUND, "dashboard-unknown", "Unknown dashboard", detail)
    })
}

/// An error's text may name what a token with a list must not know of.
pub fn told(error: QueryError, caller: &Caller) -> Problem {
    let mut told = problem(error);
    if caller.has_list() {
        told = Problem::new(told.status, told.code, told.title, "the operator's own token is told more");
    }
    told
}

pub fn json(document: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(document).expect("a document is plain data")
}

/// It holds until something that the run has read changes, or the period is cut elsewhere. `cells`: about how many it has.
pub async fn live(
    document: impl Serialize + Hash + Send + 'static,
    cells: usize,
    run: &ReportRun<'_>,
    period: &Period,
) -> Result<LiveAnswer, Problem> {
    let valid_until_ms = Some(run.service.now_ms() + (period.valid_until_us() - period.now_us) / 1_000);
    let reads = run.take_reads();
    let write = move || {
        let mut digest = Xxh3::new();
        document.hash(&mut digest);
        LiveAnswer { json: json(&document), digest: digest.digest(), reads, valid_until_ms }
    };
    written(cells, run, write).await
}

/// A large answer is written on a thread, within its client's share.
pub async fn written<T: Send + 'static>(
    cells: usize,
    run: &ReportRun<'_>,
    write: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Problem> {
    run.compute(cells * CELL_BYTES, write).await.map_err(|error| told(error, &run.caller))
}

pub fn wants_csv(request: &HttpRequest) -> Option<CsvTexts> {
    let accepted = request.headers().get(header::ACCEPT)?.to_str().ok()?;
    if let AnswerForm::Csv(texts) = AnswerForm::from_accept_header(accepted)? { Some(texts) } else { None }
}

fn response(request: &HttpRequest, form: AnswerForm, content: Vec<u8>) -> Result<HttpResponse, Problem> {
    let service = request.app_data::<web::Data<QueryService>>().expect("these routes have the query service");
    let body = answer_body_http::body(content, service.unread(), client_of(request))?;
    Ok(HttpResponse::Ok().content_type(form.media_type()).insert_header((header::CACHE_CONTROL, "no-store")).body(body))
}

pub fn respond(request: &HttpRequest, json: Vec<u8>) -> Result<HttpResponse, Problem> {
    response(request, AnswerForm::Json, json)
}

/// The quality is in a header.
pub fn respond_with_csv(
    request: &HttpRequest,
    file: Vec<u8>,
    texts: CsvTexts,
    quality: &TileQuality,
) -> Result<HttpResponse, Problem> {
    let mut response = response(request, AnswerForm::Csv(texts), file)?;
    let quality =
        header::HeaderValue::from_bytes(&json(&quality.within(MOST_DOUBTS))).expect("it has no text of a user");
    response.headers_mut().insert(header::HeaderName::from_static("holdfast-quality"), quality);
    Ok(response)
}
