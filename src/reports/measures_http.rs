//! `GET` and `POST /api/v1/measures`, and `POST /api/v1/measures/rows`.
//!
//! Invariant: a request is answered for exactly the days that it names, or refused.

use std::ops::Range;
use std::rc::Rc;

use actix_web::{HttpRequest, HttpResponse, web};
use holdfast_model::suggestions::advice;
use holdfast_query::measures::Measure;
use holdfast_query::measures::source::Dimension;
use holdfast_query::serve::query_http::{caller_of, client_of};
use holdfast_query::serve::query_service::QueryService;
use holdfast_query::serve::request_body_http::{body_problem, read_body};
use holdfast_query::subscriptions::stream_http::{self, LiveAnswer};
use holdfast_rpc::caller::Caller;
use holdfast_runtime::problem::{Problem, ProblemDocument};
use serde::de::DeserializeOwned;

use crate::asking_http::{self, Parameters, bad_parameter, find_dashboard, find_measure, json, respond, told};
use crate::csv::CsvTable;
use crate::definition::Dashboard;
use crate::definitions_service;
use crate::document::{ListedMeasure, MeasureAnswer, MeasureList, RowsAnswer};
use crate::filter::ColumnFilter;
use crate::ordering::OrderNames;
use crate::period::{AFTER, Period};
use crate::request::{MeasureRequest, RequestScope};
use crate::request_body::{self, MeasuresBody, RowsBody};
use crate::request_service::{AnswerPage, RowsRequest};
use crate::rights::MeasureRights;
use crate::run_service::ReportRun;
use crate::spans::{ALL_GRAINS, Comparison, SpanWords};

const MOST_MEASURES: usize = 20;
const MOST_GROUPS: usize = 6;
const MOST_PAGE_ROWS: usize = 100_000;
const MOST_SINGLE_ROWS: usize = 10_000;
/// A subscription keeps its request.
const MOST_BODY_BYTES: usize = 64 << 10;

/// They need `web::Data<QueryService>`.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .service(web::resource("/api/v1/measures").route(web::get().to(list_measures)).route(web::post().to(measures)))
        .service(web::resource("/api/v1/measures/rows").route(web::post().to(measure_rows)));
}

/// A measure with the columns that the caller may use: a dashboard's, or else by its own rights.
pub(crate) struct OfferedMeasure<'a> {
    pub measure: &'a Measure,
    pub dashboard: Option<&'a Dashboard>,
    pub columns: Vec<Dimension>,
}

impl<'a> OfferedMeasure<'a> {
    pub fn find(name: &str, dashboard: Option<&'a Dashboard>, run: &ReportRun<'a>) -> Result<Self, Problem> {
        let Some(board) = dashboard else {
            let rights = MeasureRights::new(&run.caller, run.catalog);
            let measure = own_measure(name, run, &rights)?;
            return Ok(Self { measure, dashboard, columns: rights.columns(measure) });
        };
        let measure = find_measure(name, &board.measures())?;
        let columns = board.columns().into_iter().filter(|column| run.fitting().has_column(measure, column)).collect();
        Ok(Self { measure, dashboard, columns })
    }

    pub fn column(&self, name: &str) -> Result<Dimension, String> {
        self.columns.iter().find(|it| it.name.eq_ignore_ascii_case(name)).cloned().ok_or_else(|| {
            let known = advice(name, self.columns.iter().map(|it| &*it.name));
            format!("{} cannot be filtered by '{name}'{known}", self.measure.name)
        })
    }
}

fn offered<'a>(run: &ReportRun<'a>, rights: &MeasureRights<'_>) -> Vec<&'a Measure> {
    run.measures.all().iter().map(|it| &**it).filter(|it| rights.may_ask_for(it)).collect()
}

fn own_measure<'a>(name: &str, run: &ReportRun<'a>, rights: &MeasureRights<'_>) -> Result<&'a Measure, Problem> {
    match run.measures.get(name).filter(|it| rights.may_ask_for(it)) {
        Some(measure) => Ok(measure),
        None => find_measure(name, &offered(run, rights)).map_err(|unknown| {
            match run.measures.refusal(name).filter(|_| !run.caller.has_list()) {
                Some(reason) => Problem { detail: format!("{name} is no measure: {reason}"), ..unknown },
                None => unknown,
            }
        }),
    }
}

async fn body<T: DeserializeOwned>(
    request: &HttpRequest,
    payload: web::Payload,
    service: &QueryService,
) -> Result<T, Problem> {
    Parameters::of(request, &[])?;
    let body = read_body(request, payload, MOST_BODY_BYTES, service).await?;
    serde_json::from_slice(&body.bytes).map_err(|error| body_problem(error.to_string()))
}

fn period(words: SpanWords<'_>, measures: &[&Measure], run: &ReportRun<'_>) -> Result<Period, String> {
    let span = words.read(Comparison::Nothing)?;
    let period = run.period(&span, measures)?;
    period.check_is_as_asked(&span).map(|()| period)
}

/// Lists the measures that the token may ask for.
#[utoipa::path(get, path = "/api/v1/measures", tag = "query",
    params(("lang" = Option<String>, Query, description = "The language of labels")),
    responses((status = 200, description = "The defined ones, then the aggregates of metrics", body = MeasureList)))]
pub async fn list_measures(request: HttpRequest, service: web::Data<QueryService>) -> Result<HttpResponse, Problem> {
    let parameters = Parameters::of(&request, &[&["lang"]])?;
    let plans = service.plans();
    let caller = Caller::clone(&caller_of(&request));
    let run = ReportRun::new(&service, &plans, client_of(&request), caller, parameters.language());
    let rights = MeasureRights::new(&run.caller, run.catalog);
    let listed = |measure: &Measure| ListedMeasure {
        measure: run.described(measure, &rights),
        currency: measure.sole_currency(),
        columns: rights.columns(measure).iter().map(|column| run.shown_column(&column.name)).collect(),
        grains: ALL_GRAINS.into_iter().filter(|grain| measure.has_grain(*grain)).map(|it| it.as_str()).collect(),
    };
    let measures = offered(&run, &rights).into_iter().map(listed).collect();
    respond(&request, json(&MeasureList { measures, currencies: run.measures.rates.is_some() }))
}

/// Gives measures by groups and windows, each with its quality.
#[utoipa::path(post, path = "/api/v1/measures", tag = "query", request_body = MeasuresBody,
    responses(
        (status = 200, description = "Also as text/csv, with the quality in the header Holdfast-Quality; \
            and as text/event-stream, a subscription as for queries", body = MeasureAnswer),
        (status = 400, description = "bad-parameter, body-invalid, keys-invalid", body = ProblemDocument),
        (status = 404, description = "measure-unknown", body = ProblemDocument),
        (status = 422, description = "answer-too-large, scan-too-large, query-memory", body = ProblemDocument),
    ))]
pub async fn measures(
    request: HttpRequest,
    payload: web::Payload,
    service: web::Data<QueryService>,
) -> Result<HttpResponse, Problem> {
    let body = Rc::new(body(&request, payload, &service).await?);
    let asked = AskedMeasures { request: request.clone(), body, service };
    if stream_http::wants_stream(&request) {
        return stream_http::stream(&request, move || asked.clone().live()).await;
    }
    let Some(texts) = asking_http::wants_csv(&request) else { return respond(&request, asked.live().await?.json) };
    let respond = async |answer: MeasureAnswer, run: &ReportRun<'_>, _: &Period| {
        if answer.more && asked.body.limit.is_none() {
            let count = answer.row_count;
            return Err(bad_parameter(format!(
                "the answer has {count} rows, and CSV cannot say that some are left out; give `limit`"
            )));
        }
        let quality = answer.quality.clone();
        let file =
            asking_http::written(answer.cells(), run, move || CsvTable::of_answer(&answer).written(texts)).await?;
        asking_http::respond_with_csv(&request, file, texts, &quality)
    };
    asked.computed(respond).await
}

#[derive(Clone)]
struct AskedMeasures {
    request: HttpRequest,
    body: Rc<MeasuresBody>,
    service: web::Data<QueryService>,
}

impl AskedMeasures {
    async fn live(self) -> Result<LiveAnswer, Problem> {
        let live = async |answer: MeasureAnswer, run: &ReportRun<'_>, period: &Period| {
            let cells = answer.cells();
            asking_http::live(answer, cells, run, period).await
        };
        self.computed(live).await
    }

    async fn computed<T>(
        &self,
        finish: impl AsyncFnOnce(MeasureAnswer, &ReportRun<'_>, &Period) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let body = &*self.body;
        let plans = self.service.plans();
        let caller = asking_http::caller(
            &caller_of(&self.request),
            plans.catalog(),
            body.keys.as_deref(),
            body.timezone.as_deref(),
        )?;
        let language = body.lang.as_deref().unwrap_or("en");
        let mut run = ReportRun::new(&self.service, &plans, client_of(&self.request), caller, language);
        run.lends_names = body.by.iter().all(|name| run.caller.lists_column(name));
        if !(1..=MOST_MEASURES).contains(&body.measures.len()) || body.by.len() > MOST_GROUPS {
            return Err(bad_parameter(format!(
                "a request has 1 to {MOST_MEASURES} `measures`, and at most {MOST_GROUPS} of `by`"
            )));
        }
        let rights = MeasureRights::new(&run.caller, run.catalog);
        let measures =
            body.measures.iter().map(|name| own_measure(name, &run, &rights)).collect::<Result<Vec<_>, _>>()?;
        let currency = asking_http::currency(body.currency.as_deref(), run.measures)?;
        let (request, page) = planned(body, &measures, currency, &run, &rights).map_err(bad_parameter)?;
        let period = request.scope.period.clone();
        let described = measures.iter().map(|measure| run.described(measure, &rights)).collect();
        let answer = run.measures(request, described, page).await.map_err(|error| told(error, &run.caller))?;
        finish(answer, &run, &period).await
    }
}

fn planned(
    body: &MeasuresBody,
    measures: &[&Measure],
    currency: Option<String>,
    run: &ReportRun<'_>,
    rights: &MeasureRights<'_>,
) -> Result<(MeasureRequest, AnswerPage), String> {
    let column = |name: &str| rights.column(measures, name);
    let groups = body.by.iter().map(|name| Ok(column(name)?.name)).collect::<Result<Vec<_>, String>>()?;
    if let Some((_, name)) = groups.iter().enumerate().find(|(place, name)| groups[..*place].contains(name)) {
        return Err(format!("`by` has '{name}' twice"));
    }
    let filters = request_body::filters(&body.filters, column)?;
    let scope = RequestScope { period: period(body.span(), measures, run)?, filters, currency };
    let names = OrderNames {
        measures: measures.iter().map(|it| it.name.as_str()).collect(),
        columns: groups.iter().map(String::as_str).collect(),
        has_windows: body.grain.is_some(),
    };
    if body.order.len() > MOST_MEASURES + MOST_GROUPS + 1 {
        return Err("`order` names something twice".into());
    }
    let page = AnswerPage {
        order: body.order.iter().map(|term| names.term(term)).collect::<Result<_, _>>()?,
        places: request_body::places(body.offset, body.limit, MOST_PAGE_ROWS)?,
    };
    let fit = |measure: &&Measure| scope.fit(measure, &names.columns, run.measures.rates.as_ref());
    let measures = measures.iter().map(fit).collect::<Option<_>>().expect("they have these columns");
    let request = MeasureRequest { measures, groups, is_by_window: false, scope };
    Ok((if body.grain.is_some() { request.by_window() } else { request }, page))
}

/// Gives the rows that count for a measure, the latest first.
#[utoipa::path(post, path = "/api/v1/measures/rows", tag = "query", request_body = RowsBody,
    responses(
        (status = 200, description = "Also as text/csv, with the quality in the header Holdfast-Quality", body = RowsAnswer),
        (status = 400, description = "bad-parameter, body-invalid, keys-invalid", body = ProblemDocument),
        (status = 403, description = "forbidden", body = ProblemDocument),
        (status = 404, description = "measure-unknown, dashboard-unknown", body = ProblemDocument),
    ))]
pub async fn measure_rows(
    request: HttpRequest,
    payload: web::Payload,
    service: web::Data<QueryService>,
) -> Result<HttpResponse, Problem> {
    let body: RowsBody = body(&request, payload, &service).await?;
    let plans = service.plans();
    let all = definitions_service::dashboards(&plans);
    let caller =
        asking_http::caller(&caller_of(&request), plans.catalog(), body.keys.as_deref(), body.timezone.as_deref())?;
    let mut run = ReportRun::new(&service, &plans, client_of(&request), caller, body.lang.as_deref().unwrap_or("en"));
    run.lends_names = body.dashboard.is_some() && run.caller.sees_rows;
    let dashboard =
        body.dashboard.as_deref().map(|name| find_dashboard(name, &all, &run.caller, run.catalog)).transpose()?;
    let offered = OfferedMeasure::find(&body.measure, dashboard, &run)?;
    let filters = request_body::filters(&body.filters, |name| offered.column(name)).map_err(bad_parameter)?;
    if !MeasureRights::new(&run.caller, run.catalog).may_see_rows(offered.measure) {
        return Err(asking_http::forbidden("it may not read the rows behind this measure"));
    }
    let asked = rows_request(&body, offered.measure, filters, &run).map_err(bad_parameter)?;
    let answer = run.rows(asked).await.map_err(|error| told(error, &run.caller))?;
    let cells = answer.rows.len() * answer.columns.len();
    let Some(texts) = asking_http::wants_csv(&request) else {
        return respond(&request, asking_http::written(cells, &run, move || json(&answer)).await?);
    };
    if answer.more && body.limit.is_none() {
        return Err(bad_parameter("there are more rows than on one page, and CSV cannot say that; give `limit`"));
    }
    let quality = answer.quality.clone();
    let write = move || CsvTable::of_rows(&answer.columns, &answer.rows).written(texts);
    asking_http::respond_with_csv(&request, asking_http::written(cells, &run, write).await?, texts, &quality)
}

fn rows_request<'a>(
    body: &RowsBody,
    measure: &'a Measure,
    filters: Vec<ColumnFilter>,
    run: &ReportRun<'_>,
) -> Result<RowsRequest<'a>, String> {
    let sources = measure.counted_rows().len();
    if body.source >= sources {
        return Err(format!("{} has {sources} sources, and `source` counts from 0", measure.name));
    }
    let period = period(body.span(), &[measure], run)?;
    let times = match (&body.window, &body.grain) {
        (None, None) => period.instants(AFTER),
        (Some(name), Some(_)) => window(name, &period).ok_or_else(|| format!("the span has no window '{name}'"))?,
        _ => return Err("`window` and `grain` go together".into()),
    };
    // One row more tells that there are more.
    let places =
        request_body::places(body.offset, body.limit, MOST_SINGLE_ROWS.min(run.service.settings().rows_limit - 1))?;
    Ok(RowsRequest {
        measure,
        source: body.source,
        scope: RequestScope { period, filters, currency: None },
        times,
        places,
    })
}

/// An hour that clocks repeat has one name for both times.
fn window(name: &str, period: &Period) -> Option<Range<i64>> {
    let named = period.windows(AFTER).into_iter().filter(|it| period.window_name(it.start) == name);
    named.reduce(|first, next| if first.end == next.start { first.start..next.end } else { first })
}
