//! `GET /api/v1/why`.
//!
//! Invariant: a cause names only columns that the dashboard shows, or that the token may ask for.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use holdfast_model::suggestions::advice;
use holdfast_query::measures::Measure;
use holdfast_query::serve::query_http::{caller_of, client_of};
use holdfast_query::serve::query_service::QueryService;
use holdfast_runtime::problem::{Problem, ProblemDocument};

use crate::asking_http::{self, Parameters, SPAN, bad_parameter, find_dashboard, json, respond, told};
use crate::dashboards_http::SpanParameters;
use crate::definition::Dashboard;
use crate::definitions_service;
use crate::document::ExplanationDocument;
use crate::filter::{self, ColumnFilter};
use crate::measures_http::OfferedMeasure;
use crate::request::RequestScope;
use crate::run_service::ReportRun;
use crate::why::{self, MOST_COLUMNS, WhyError, WhyQuery};

/// It needs `web::Data<QueryService>`.
pub fn routes(config: &mut web::ServiceConfig) {
    config.service(web::resource("/api/v1/why").route(web::get().to(why)));
}

/// Says which groups account for a measure's change between two spans.
#[utoipa::path(get, path = "/api/v1/why", tag = "query",
    params(("measure" = String, Query), SpanParameters,
        ("dashboard" = Option<String>, Query, description = "One that shows the measure. It lends its rights, and names the columns"),
        ("by" = Option<Vec<String>>, Query, description = "The columns whose groups may be causes; at most six"),
        ("currency" = Option<String>, Query, description = "For a measure whose currencies are shown apart"),
        ("to_currency" = Option<String>, Query, description = "Converts amounts to this one, by [money] rates")),
    responses(
        (status = 200, description = "The causes and a rest, which add up to the change", body = ExplanationDocument),
        (status = 400, description = "bad-parameter, keys-invalid", body = ProblemDocument),
        (status = 404, description = "measure-unknown, dashboard-unknown", body = ProblemDocument),
        (status = 422, description = "not-explainable, answer-too-large", body = ProblemDocument),
    ))]
pub async fn why(request: HttpRequest, service: web::Data<QueryService>) -> Result<HttpResponse, Problem> {
    let parameters = Parameters::of(&request, &[&SPAN, &["measure", "dashboard", "by", "currency", "to_currency"]])?;
    let plans = service.plans();
    let all = &definitions_service::dashboards(&plans);
    let caller = parameters.caller(&caller_of(&request), plans.catalog())?;
    let mut run = ReportRun::new(&service, &plans, client_of(&request), caller, parameters.language());
    run.lends_names = parameters.get("dashboard").is_some();
    let dashboard =
        parameters.get("dashboard").map(|name| find_dashboard(name, all, &run.caller, run.catalog)).transpose()?;
    let name = parameters.get("measure").ok_or_else(|| bad_parameter("`measure` is needed"))?;
    let offered = OfferedMeasure::find(name, dashboard, &run)?;
    let currency = asking_http::currency(parameters.get("to_currency"), run.measures)?;
    let explained = async {
        let filters =
            filter::from_pairs(parameters.each("filter"), |it| offered.column(it)).map_err(WhyError::Parameter)?;
        let columns = columns(&parameters, &offered, &filters, &run)?;
        // The dashboard's figure is compared as all of its measures allow.
        let measures = dashboard.map_or_else(|| vec![offered.measure], Dashboard::measures);
        let span = parameters.span().map_err(|it| WhyError::Parameter(it.detail))?;
        let scope =
            &RequestScope { period: run.period(&span, &measures).map_err(WhyError::Parameter)?, filters, currency };
        let measure =
            &scope.fit(offered.measure, &[], run.measures.rates.as_ref()).expect("it has the filters' columns");
        run.explanation(WhyQuery { measure, columns, scope, currency: parameters.get("currency") }).await
    };
    let document = explained.await.map_err(|error| match error {
        WhyError::Parameter(detail) => bad_parameter(detail),
        WhyError::NotExplainable(detail) => {
            Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "not-explainable", "The change cannot be explained", detail)
        }
        WhyError::Query(error) => told(error, &run.caller),
    })?;
    respond(&request, json(&document))
}

fn columns<'a>(
    parameters: &Parameters,
    offered: &OfferedMeasure<'a>,
    filters: &[ColumnFilter],
    run: &ReportRun<'_>,
) -> Result<Vec<&'a str>, WhyError> {
    let measure: &Measure = offered.measure;
    let name = &measure.name;
    if !measure.formula.can_be_split() {
        return Err(WhyError::NotExplainable(format!(
            "{name} is neither made of sums and counts, nor a ratio of such"
        )));
    }
    let is_offered = |column: &&str| offered.columns.iter().any(|it| it.name.eq_ignore_ascii_case(column));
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
        columns = why::usual_columns(measure, offered.dashboard.map(|it| it.why.as_slice()), &run.caller);
        columns.retain(is_offered);
        // The one value that a filter leaves would explain all, and say nothing.
        let varies =
            |name: &&str| !filters.iter().any(|it| it.column.name.eq_ignore_ascii_case(name) && it.chosen().len() == 1);
        if columns.iter().any(varies) {
            columns.retain(varies);
        }
    }
    match columns.len() {
        1..=MOST_COLUMNS => Ok(columns),
        _ => Err(WhyError::Parameter(format!(
            "name 1 to {MOST_COLUMNS} columns by `by`{}",
            advice("", known.iter().copied())
        ))),
    }
}
