//! `GET /api/v1/dashboards`, `/api/v1/dashboards/{name}` and `/api/v1/why`.
//!
//! Invariant: no parameter is ignored. What the caller may not read looks as if it did not exist.

use std::hash::Hash;
use std::ops::Range;
use std::sync::Arc;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::suggestions::advice;
use holdfast_model::window::UnknownZone;
use holdfast_rpc::caller::{Caller, KeySet, KeySetting};
use holdfast_runtime::problem::{Problem, ProblemDocument};
use serde::Serialize;
use utoipa::IntoParams;
use xxhash_rust::xxh3::Xxh3;

use crate::dashboard_service::{DashboardRun, entry};
use crate::definition::{Dashboard, Dashboards};
use crate::definitions_service;
use crate::document::{DashboardDocument, DashboardList, ExplanationDocument, TileProblem};
use crate::request::RequestScope;
use crate::spans::{Comparison, SpanRequest};
use crate::tile_quality::parse_day;
use crate::why::{self, MOST_COLUMNS, WhyError, WhyQuery};
use holdfast_query::QueryError;
use holdfast_query::caller_view::check_token_keys;
use holdfast_query::measures::Measure;
use holdfast_query::measures::expansion::GRAINS;
use holdfast_query::serve::answer_body_http;
use holdfast_query::serve::query_http::{caller_of, client_of, problem};
use holdfast_query::serve::query_service::QueryService;
use holdfast_query::sql::plan_cache::PlanCache;
use holdfast_query::subscriptions::stream_http::{self, LiveAnswer};

const MOST_KEYS: usize = 1_000;
/// Of these a request may have several.
const REPEATABLE: [&str; 2] = ["key", "by"];
const SPAN: [&str; 10] =
    ["span", "from", "to", "compare", "previous_from", "previous_to", "week_start", "timezone", "key", "lang"];

/// They need `web::Data<QueryService>`.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .service(web::resource("/api/v1/dashboards").route(web::get().to(dashboards)))
        .service(web::resource("/api/v1/dashboards/{name}").route(web::get().to(dashboard)))
        .service(web::resource("/api/v1/why").route(web::get().to(why)));
}

// For the API description only: `Parameters` reads them.
#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SpanParameters {
    /// `today`, `yesterday`, or the last days such as `30d`, which is the default. Or `this_` or `last_` before `week`, `month`,
    /// `quarter` or `year`.
    pub span: Option<String>,
    /// In place of `span`: the first day, such as 2026-11-01.
    pub from: Option<String>,
    /// The last day.
    pub to: Option<String>,
    /// With the `previous` span, which is the default; the same `weekdays` before it; or the `year` before.
    pub compare: Option<String>,
    /// In place of `compare`: the span to compare with.
    pub previous_from: Option<String>,
    pub previous_to: Option<String>,
    /// 1 for Monday, the default, to 7 for Sunday.
    pub week_start: Option<u8>,
    /// The merchant's, such as Europe/Berlin. It goes before the token's.
    pub timezone: Option<String>,
    /// Only these merchants, whom the token must allow.
    pub key: Option<Vec<String>>,
    /// The language of labels, such as zh-CN.
    pub lang: Option<String>,
}

struct Parameters(Vec<(String, String)>);

fn bad_parameter(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, "bad-parameter", "Invalid parameter", detail)
}

impl Parameters {
    fn of(request: &HttpRequest, known: &[&[&str]]) -> Result<Self, Problem> {
        let all = web::Query::<Vec<(String, String)>>::from_query(request.query_string());
        let (all, known) = (Self(all.map_err(|error| bad_parameter(error.to_string()))?.0), known.concat());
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

    fn each<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    fn get<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.each(name).next()
    }

    fn language(&self) -> &str {
        self.get("lang").unwrap_or("en")
    }

    fn days(&self, first: &str, last: &str) -> Result<Option<Range<Day>>, Problem> {
        // Earlier days have no previous span that SQL can name.
        let day = |name| self.get(name).map(|text| parse_day(text).filter(|_| ("1900".."9000").contains(&text)));
        match (day(first), day(last)) {
            (None, None) => Ok(None),
            (Some(Some(first)), Some(Some(last))) => Ok(Some(first..last + 1)),
            _ => Err(bad_parameter(format!("`{first}` and `{last}` go together, and are days such as 2026-11-22"))),
        }
    }

    fn comparison(&self) -> Result<Comparison, Problem> {
        match (self.get("compare"), self.days("previous_from", "previous_to")?) {
            (None, Some(days)) => Ok(Comparison::Days(days)),
            (Some(_), Some(_)) => Err(bad_parameter("give `compare`, or `previous_from` and `previous_to`")),
            (None | Some("previous"), None) => Ok(Comparison::Previous),
            (Some("weekdays"), None) => Ok(Comparison::Weekdays),
            (Some("year"), None) => Ok(Comparison::Year),
            (Some(_), None) => Err(bad_parameter("`compare` is previous, weekdays or year")),
        }
    }

    fn span(&self) -> Result<SpanRequest, Problem> {
        let grain = |name: &str| GRAINS.into_iter().find(|grain| grain.as_str() == name);
        let grain = self
            .get("grain")
            .map(|name| grain(name).ok_or_else(|| bad_parameter("`grain` is hour, day, week or month")));
        let week_start =
            self.get("week_start").map_or(Some(1), |day| day.parse().ok().filter(|day| (1..=7).contains(day)));
        Ok(SpanRequest {
            span: self.get("span").map(str::to_owned),
            days: self.days("from", "to")?,
            comparison: self.comparison()?,
            grain: grain.transpose()?,
            week_start: week_start.ok_or_else(|| bad_parameter("`week_start` is 1 for Monday to 7 for Sunday"))? - 1,
        })
    }

    fn run<'a>(
        &'a self,
        request: &HttpRequest,
        service: &'a QueryService,
        plans: &'a PlanCache,
        mut caller: Caller,
    ) -> Result<DashboardRun<'a>, Problem> {
        let parse = |name: &str| name.parse().map_err(|_| bad_parameter(UnknownZone(name.to_owned()).to_string()));
        let asked = self.get("timezone").map(parse).transpose()?;
        caller.timezone = asked.or(caller.timezone);
        Ok(DashboardRun {
            service,
            catalog: plans.catalog(),
            measures: plans.measures(),
            client: client_of(request),
            zone: caller.timezone,
            caller: Arc::new(caller),
            is_of_dashboard: false,
            language: self.language(),
            deadline: service.deadline(),
            reads: Default::default(),
        })
    }

    /// A dashboard has no place for a note, so a key that the token lacks is refused.
    fn caller(&self, request: &HttpRequest, catalog: &Catalog) -> Result<Arc<Caller>, Problem> {
        let token = caller_of(request);
        check_token_keys(catalog, &token).map_err(problem)?;
        let keys: Vec<_> = self.each("key").map(|key| KeySetting::Text(key.to_owned())).collect();
        if keys.len() > MOST_KEYS {
            return Err(bad_parameter(format!("at most {MOST_KEYS} of `key`")));
        }
        match KeySet::new(&keys) {
            _ if keys.is_empty() => Ok(token),
            keys if keys.keys().iter().all(|key| token.may_see(key)) => Ok(Arc::new(token.narrowed(&keys))),
            _ => Err(Problem::new(
                StatusCode::FORBIDDEN,
                "forbidden",
                "The token does not allow this",
                "it lacks this `key`",
            )),
        }
    }
}

fn find<'a>(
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
fn told(error: QueryError, caller: &Caller) -> Problem {
    let mut told = problem(error);
    if caller.has_list() {
        told = Problem::new(told.status, told.code, told.title, "the operator's own token is told more");
    }
    told
}

fn json(document: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(document).expect("a document is plain data")
}

fn respond(request: &HttpRequest, json: Vec<u8>) -> Result<HttpResponse, Problem> {
    let service = request.app_data::<web::Data<QueryService>>().expect("these routes have the query service");
    let body = answer_body_http::body(json, service.unread(), client_of(request))?;
    Ok(HttpResponse::Ok()
        .content_type("application/json")
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .body(body))
}

/// Lists the dashboards that the token may read.
#[utoipa::path(get, path = "/api/v1/dashboards", tag = "query",
    params(("lang" = Option<String>, Query, description = "The language of titles")),
    responses((status = 200, description = "The defined ones, then one for each metric", body = DashboardList)))]
pub async fn dashboards(request: HttpRequest, service: web::Data<QueryService>) -> Result<HttpResponse, Problem> {
    let parameters = Parameters::of(&request, &[&["lang"]])?;
    let plans = service.plans();
    let caller = caller_of(&request);
    let all = definitions_service::dashboards(&plans);
    let dashboards = all.all_for(&caller, plans.catalog()).map(|it| entry(it, parameters.language()));
    respond(&request, json(&DashboardList { dashboards: dashboards.collect() }))
}

/// Gives a dashboard's tiles, each with its quality.
#[utoipa::path(get, path = "/api/v1/dashboards/{name}", tag = "query",
    params(("name" = String, Path), SpanParameters,
        ("grain" = Option<String>, Query, description = "The windows of charts: hour, day, week or month")),
    responses(
        (status = 200, description = "With Accept: text/event-stream, a subscription as for queries", body = DashboardDocument),
        (status = 400, description = "bad-parameter, keys-invalid", body = ProblemDocument),
        (status = 404, description = "dashboard-unknown", body = ProblemDocument),
    ))]
pub async fn dashboard(
    request: HttpRequest,
    name: web::Path<String>,
    service: web::Data<QueryService>,
) -> Result<HttpResponse, Problem> {
    let (asked, name) = (request.clone(), name.into_inner());
    let compute = move || computed(asked.clone(), name.clone(), service.clone());
    match stream_http::wants_stream(&request) {
        true => stream_http::stream(&request, compute).await,
        false => respond(&request, compute().await?.json),
    }
}

async fn computed(request: HttpRequest, name: String, service: web::Data<QueryService>) -> Result<LiveAnswer, Problem> {
    let parameters = Parameters::of(&request, &[&SPAN, &["grain"]])?;
    let plans = service.plans();
    let caller = parameters.caller(&request, plans.catalog())?;
    let all = definitions_service::dashboards(&plans);
    let dashboard = find(&name, &all, &caller, plans.catalog())?;
    let run = parameters.run(&request, &service, &plans, caller.for_dashboard())?;
    let run = DashboardRun { is_of_dashboard: true, ..run };
    let period = run.period(&parameters.span()?, &dashboard.measures()).map_err(bad_parameter)?;
    let of_tile = |error| {
        let Problem { code, detail, .. } = problem(error);
        TileProblem { code, detail: (!caller.has_list()).then_some(detail) }
    };
    let document = run.dashboard(dashboard, &RequestScope::of(period.clone()), &of_tile).await;
    let failed_with = |code: &str| document.tiles.iter().find_map(|tile| tile.problem().filter(|it| it.code == code));
    if let Some(TileProblem { detail, .. }) = failed_with("keys-invalid") {
        return Err(problem(QueryError::Keys(
            detail.clone().unwrap_or_else(|| "the keys do not fit the tables".into()),
        )));
    }
    let mut digest = Xxh3::new();
    document.hash(&mut digest);
    let valid_until_ms = Some(service.now_ms() + (period.valid_until_us() - period.now_us) / 1_000);
    Ok(LiveAnswer { json: json(&document), digest: digest.digest(), reads: run.reads.take(), valid_until_ms })
}

/// Says which groups account for a measure's change between two spans.
#[utoipa::path(get, path = "/api/v1/why", tag = "query",
    params(("measure" = String, Query), SpanParameters,
        ("dashboard" = Option<String>, Query, description = "One that shows the measure. It lends its rights, and names the columns"),
        ("by" = Option<Vec<String>>, Query, description = "The columns whose groups may be causes; at most six"),
        ("currency" = Option<String>, Query, description = "For a measure whose currencies are shown apart")),
    responses(
        (status = 200, description = "The causes and a rest, which add up to the change", body = ExplanationDocument),
        (status = 400, description = "bad-parameter, keys-invalid", body = ProblemDocument),
        (status = 404, description = "measure-unknown, dashboard-unknown", body = ProblemDocument),
        (status = 422, description = "not-explainable, answer-too-large", body = ProblemDocument),
    ))]
pub async fn why(request: HttpRequest, service: web::Data<QueryService>) -> Result<HttpResponse, Problem> {
    let parameters = Parameters::of(&request, &[&SPAN, &["measure", "dashboard", "by", "currency"]])?;
    let plans = service.plans();
    let catalog = plans.catalog();
    let all = &definitions_service::dashboards(&plans);
    let caller = parameters.caller(&request, catalog)?;
    let dashboard = parameters.get("dashboard").map(|name| find(name, all, &caller, catalog)).transpose()?;
    let readable = if dashboard.is_none() { all.measures.readable_by(&caller, catalog) } else { Vec::new() };
    let offered = dashboard.map_or_else(|| readable.iter().map(|it| &**it).collect(), Dashboard::measures);
    let name = parameters.get("measure").ok_or_else(|| bad_parameter("`measure` is needed"))?;
    let Some(measure) = offered.iter().copied().find(|it| it.name.eq_ignore_ascii_case(name)) else {
        let mut known: Vec<_> = offered.iter().map(|it| it.name.as_str()).collect();
        known.sort_unstable();
        known.dedup();
        let detail = format!("there is no measure '{name}'{}", advice(name, known.iter().copied()));
        return Err(Problem::new(StatusCode::NOT_FOUND, "measure-unknown", "Unknown measure", detail));
    };
    let rights = if dashboard.is_some() { caller.for_dashboard() } else { Caller::clone(&caller) };
    let run = parameters.run(&request, &service, &plans, rights)?;
    let run = DashboardRun { is_of_dashboard: dashboard.is_some(), ..run };
    let explained = async {
        let columns = columns(&parameters, measure, dashboard, &caller)?;
        // The dashboard's figure is compared as all of its measures allow.
        let measures = dashboard.map_or_else(|| vec![measure], Dashboard::measures);
        let span = parameters.span().map_err(|it| WhyError::Parameter(it.detail))?;
        let scope = &RequestScope::of(run.period(&span, &measures).map_err(WhyError::Parameter)?);
        let measure = &run.fit(measure, scope);
        run.explanation(WhyQuery { measure, columns, scope, currency: parameters.get("currency") }).await
    };
    let document = explained.await.map_err(|error| match error {
        WhyError::Parameter(detail) => bad_parameter(detail),
        WhyError::NotExplainable(detail) => {
            Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "not-explainable", "The change cannot be explained", detail)
        }
        WhyError::Query(error) => told(error, &caller),
    })?;
    respond(&request, json(&document))
}

fn columns<'a>(
    parameters: &Parameters,
    measure: &'a Measure,
    dashboard: Option<&Dashboard>,
    caller: &Caller,
) -> Result<Vec<&'a str>, WhyError> {
    let name = &measure.name;
    if !measure.formula.can_be_split() {
        return Err(WhyError::NotExplainable(format!(
            "{name} is neither made of sums and counts, nor a ratio of such"
        )));
    }
    let is_offered =
        |column: &&str| dashboard.is_none_or(|it| it.why.iter().any(|own| own.eq_ignore_ascii_case(column)));
    let known: Vec<_> = measure.dimensions().into_iter().map(|it| it.name.as_str()).filter(is_offered).collect();
    let column = |by: &str| {
        let found = known.iter().copied().find(|it| it.eq_ignore_ascii_case(by));
        found.ok_or_else(|| {
            WhyError::Parameter(format!("{name} cannot be split by '{by}'{}", advice(by, known.iter().copied())))
        })
    };
    let mut columns = parameters.each("by").map(column).collect::<Result<Vec<_>, _>>()?;
    columns.sort_unstable();
    columns.dedup();
    if columns.is_empty() {
        columns = why::usual_columns(measure, dashboard.map(|it| it.why.as_slice()), caller);
    }
    match columns.len() {
        1..=MOST_COLUMNS => Ok(columns),
        _ => Err(WhyError::Parameter(format!(
            "name 1 to {MOST_COLUMNS} columns by `by`{}",
            advice("", known.iter().copied())
        ))),
    }
}
