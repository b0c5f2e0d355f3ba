//! `GET /api/v1/dashboards` and `/api/v1/dashboards/{name}`.
//!
//! Invariant: a tile's file has all its groups or rows, or is refused.

use std::cell::Cell;
use std::sync::Arc;

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use holdfast_query::QueryError;
use holdfast_query::answer::CsvTexts;
use holdfast_query::serve::query_http::{caller_of, client_of, problem};
use holdfast_query::serve::query_service::QueryService;
use holdfast_query::subscriptions::stream_http::{self, LiveAnswer, Preview};
use holdfast_runtime::problem::{Problem, ProblemDocument};
use holdfast_runtime::worker_turns_service::in_turns;
use serde_json::json;
use tokio::sync::mpsc;
use utoipa::IntoParams;

use crate::asking_http::{self, Parameters, SPAN, bad_parameter, find_dashboard, json, respond};
use crate::csv::CsvTable;
use crate::dashboard_service::{DashboardListener, entry};
use crate::definition::MOST_TILES;
use crate::document::{DashboardDocument, DashboardList, TileContent, TileDocument, TileProblem};
use crate::owners_http::{
    self, DashboardAddress, DashboardOwner, DashboardOwners, ForwardedDashboard, LiveDashboard, OwnersAnswer,
};
use crate::request::RequestScope;
use crate::run_service::ReportRun;
use crate::tile::ScopedTile;
use crate::{availability_http, definitions_service, filter};

const OWN: [&str; 6] = ["grain", "currency", "tile", "order", "offset", "progressive"];

/// They need `web::Data<QueryService>`.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .service(web::resource("/api/v1/dashboards").route(web::get().to(dashboards)))
        .service(web::resource("/api/v1/dashboards/{name}").route(web::get().to(dashboard)));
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
    /// Only rows with this value: `channel:app`, or `channel` for null. Several values of one column are alternatives.
    pub filter: Option<Vec<String>>,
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
        ("grain" = Option<String>, Query, description = "The windows of charts: hour, day, week or month"),
        ("currency" = Option<String>, Query, description = "Converts amounts to this one, by [money] rates"),
        ("tile" = Option<u32>, Query, description = "Only the tile with this index. With Accept: text/csv, all its groups or rows"),
        ("order" = Option<String>, Query, description = "For that tile, if it is a table or rows: a name, with - for the largest first"),
        ("offset" = Option<u32>, Query, description = "Likewise: how many rows to leave out"),
        ("progressive" = Option<bool>, Query,
            description = "For a subscription: before its first answer come the event `outline`, and `tile` for each that is ready")),
    responses(
        (status = 200, description = "With Accept: text/event-stream, a subscription as for queries", body = DashboardDocument),
        (status = 400, description = "bad-parameter, keys-invalid", body = ProblemDocument),
        (status = 404, description = "dashboard-unknown", body = ProblemDocument),
        (status = 422, description = "answer-too-large, for CSV", body = ProblemDocument),
    ))]
pub async fn dashboard(
    request: HttpRequest,
    name: web::Path<String>,
    service: web::Data<QueryService>,
) -> Result<HttpResponse, Problem> {
    let parameters = Parameters::of(&request, &[&SPAN, &OWN])?;
    let is_progressive = parameters.get("progressive").map_or(Ok(false), str::parse);
    let is_progressive = is_progressive.map_err(|_| bad_parameter("`progressive` is true or false"))?;
    let address = DashboardAddress {
        name: name.into_inner(),
        query: request.query_string().to_owned(),
        token: caller_of(&request),
        client: client_of(&request),
    };
    let owners = request.app_data::<web::Data<dyn DashboardOwners>>().cloned();
    let asked = AskedDashboard { address, service: service.into_inner(), owners };
    if !stream_http::wants_stream(&request) {
        return match asking_http::wants_csv(&request).filter(|_| parameters.get("tile").is_some()) {
            _ if is_progressive => Err(bad_parameter("`progressive` needs Accept: text/event-stream")),
            Some(texts) => asked.csv(&request, texts).await,
            None => respond(&request, asked.answer(None, true).await?.json),
        };
    }
    let (again, is_first) = (asked.clone(), Cell::new(!is_progressive));
    let compute = move || again.clone().answer(None, is_first.take());
    if !is_progressive {
        return stream_http::stream(&request, compute).await;
    }
    let (previews, receiver) = mpsc::channel(1 + MOST_TILES);
    stream_http::stream_with_previews(&request, compute, asked.answer(Some(previews), true), receiver).await
}

/// For another node. `None`: that one is to compute it, and so to say what is wrong.
pub async fn answer_forwarded(service: Arc<QueryService>, forwarded: ForwardedDashboard) -> Option<OwnersAnswer> {
    let asked = AskedDashboard { address: forwarded.into_address(&service)?, service, owners: None };
    let answer = asked.computed(None, None, async |document, run, scope| {
        // The client has a share of the other node, too.
        let is_limit = |problem: &TileProblem| problem.status == StatusCode::TOO_MANY_REQUESTS.as_u16();
        if document.tiles.iter().filter_map(TileDocument::problem).any(is_limit) {
            return Ok(None);
        }
        live(document, run, scope).await.map(OwnersAnswer::of)
    });
    in_turns(asked.address.token.tenant, answer).await.ok()?
}

async fn live(
    document: DashboardDocument,
    run: &ReportRun<'_>,
    scope: &RequestScope,
) -> Result<LiveDashboard, Problem> {
    let is_whole = document.tiles.iter().all(TileDocument::is_whole);
    Ok(LiveDashboard { answer: asking_http::live(document, 0, run, &scope.period).await?, is_whole })
}

#[derive(Clone)]
struct AskedDashboard {
    address: DashboardAddress,
    service: Arc<QueryService>,
    owners: Option<web::Data<dyn DashboardOwners>>,
}

struct Listener {
    previews: Option<mpsc::Sender<Preview>>,
    has_list: bool,
}

impl DashboardListener for Listener {
    fn outline(&self, outline: &DashboardDocument) {
        // It fails only if the client is gone.
        self.previews.iter().for_each(|it| drop(it.try_send(Preview { event: "outline", json: json(outline) })));
    }

    fn tile(&self, tile: &TileDocument) {
        let preview = || Preview { event: "tile", json: json(&json!({ "index": tile.index, "tile": tile })) };
        self.previews.iter().for_each(|it| drop(it.try_send(preview())));
    }

    fn problem(&self, error: QueryError) -> TileProblem {
        let Problem { status, code, detail, .. } = problem(error);
        TileProblem { code, detail: (!self.has_list).then_some(detail), status: status.as_u16() }
    }
}

impl AskedDashboard {
    /// `most`: the groups or rows of the tile that is asked for, in place of its own limit.
    async fn computed<T>(
        &self,
        previews: Option<mpsc::Sender<Preview>>,
        most: Option<usize>,
        finish: impl AsyncFnOnce(DashboardDocument, &ReportRun<'_>, &RequestScope) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let parameters = Parameters::parse(&self.address.query, &[&SPAN, &OWN])?;
        let plans = self.service.plans();
        let caller = parameters.caller(&self.address.token, plans.catalog())?;
        let mut run = ReportRun::new(&self.service, &plans, self.address.client, caller, parameters.language());
        run.lends_names = true;
        let all = definitions_service::dashboards(&plans);
        let dashboard = find_dashboard(&self.address.name, &all, &run.caller, plans.catalog())?;
        let span = parameters.span()?;
        let scope = RequestScope {
            period: run.period(&span, &dashboard.measures()).map_err(bad_parameter)?,
            filters: filter::from_pairs(parameters.each("filter"), |it| dashboard.column(it)).map_err(bad_parameter)?,
            currency: asking_http::currency(parameters.get("currency"), run.measures)?,
        };
        let tiles = chosen(run.scoped_tiles(dashboard, &span, &scope).map_err(bad_parameter)?, &parameters, most)?;
        let listener = Listener { previews, has_list: run.caller.has_list() };
        let document = run.dashboard(dashboard, &scope, tiles, &listener).await;
        let mut problems = document.tiles.iter().filter_map(TileDocument::problem);
        if let Some(TileProblem { detail, .. }) = problems.find(|it| it.code == "keys-invalid") {
            let detail = detail.clone().unwrap_or_else(|| "the keys do not fit the tables".into());
            return Err(problem(QueryError::Keys(detail)));
        }
        finish(document, &run, &scope).await
    }

    /// `is_awaited`: somebody has nothing on the screen meanwhile.
    async fn answer(self, previews: Option<mpsc::Sender<Preview>>, is_awaited: bool) -> Result<LiveAnswer, Problem> {
        let dashboard = Box::pin(self.by_owner_or_here(previews));
        match is_awaited {
            true => availability_http::counted(self.service.metrics(), dashboard).await,
            false => Ok(dashboard.await?.answer),
        }
    }

    async fn by_owner_or_here(&self, previews: Option<mpsc::Sender<Preview>>) -> Result<LiveDashboard, Problem> {
        let Some(owner) = self.owner() else { return self.here(previews).await };
        // Only this node gives previews, so a page waits less for the owner.
        let settings = self.service.settings();
        let patience = if previews.is_some() { settings.state_patience } else { settings.state_deadline };
        let here = async { Box::pin(self.here(previews)).await };
        owners_http::answer(owner, &self.address, &self.service, patience.duration(), here).await
    }

    /// If it is for one merchant, whose partition another node computes.
    fn owner(&self) -> Option<Box<dyn DashboardOwner>> {
        let owners = self.owners.as_ref()?;
        let parameters = Parameters::parse(&self.address.query, &[&SPAN, &OWN]).ok()?;
        let only = parameters.caller(&self.address.token, &self.service.catalog()).ok()?.only?;
        if let [key] = only.keys() { owners.of(key) } else { None }
    }

    async fn here(&self, previews: Option<mpsc::Sender<Preview>>) -> Result<LiveDashboard, Problem> {
        // Its tiles' limits keep it small.
        self.computed(previews, None, async |document, run, scope| live(document, run, scope).await).await
    }

    async fn csv(self, request: &HttpRequest, texts: CsvTexts) -> Result<HttpResponse, Problem> {
        // One row more tells that there are more.
        let most = self.service.settings().rows_limit - 1;
        let respond = async |mut document: DashboardDocument, run: &ReportRun<'_>, _: &RequestScope| {
            let tile = document.tiles.remove(0);
            check_is_whole(&tile, most)?;
            let quality = tile.quality.clone();
            let cells = tile.listed_cells();
            let write = move || CsvTable::of_tile(tile, &document.measures).map(|table| table.written(texts));
            let file =
                asking_http::written(cells, run, write).await?.ok_or_else(|| bad_parameter("a section has no CSV"))?;
            asking_http::respond_with_csv(request, file, texts, &quality)
        };
        self.computed(None, Some(most), respond).await
    }
}

fn check_is_whole(tile: &TileDocument, most: usize) -> Result<(), Problem> {
    if let Some(column) = tile.unfiltered.first() {
        return Err(bad_parameter(format!(
            "this tile lacks '{column}', and CSV cannot say that; leave out that filter"
        )));
    }
    let is_cut = match &tile.content {
        TileContent::Failed { problem: TileProblem { code, detail, status } } => {
            let status = StatusCode::from_u16(*status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            let detail = detail.as_deref().unwrap_or("the operator's own token is told more");
            return Err(Problem::new(status, code, "The tile has failed", detail));
        }
        TileContent::Groups { sets } => sets.iter().any(|set| set.more > 0),
        TileContent::Rows { more, .. } => *more,
        TileContent::Table { row_count, .. } => *row_count > most,
        _ => false,
    };
    if is_cut { Err(problem(QueryError::RowsLimit(most))) } else { Ok(()) }
}

/// All, or the one that `tile` names.
fn chosen(mut all: Vec<ScopedTile>, parameters: &Parameters, most: Option<usize>) -> Result<Vec<ScopedTile>, Problem> {
    let order = parameters.get("order");
    let offset = parameters.number("offset")?;
    let mut own = match parameters.number("tile")? {
        None if order.is_some() || offset.is_some() => return Err(bad_parameter("`order` and `offset` need `tile`")),
        None => return Ok(all),
        Some(index) if index < all.len() => all.swap_remove(index),
        Some(_) => {
            return Err(bad_parameter(format!("the dashboard has {} tiles, and `tile` counts from 0", all.len())));
        }
    };
    own.tile.kind.turn(order, offset).map_err(bad_parameter)?;
    most.into_iter().for_each(|most| own.tile.kind.list_up_to(most));
    Ok(vec![own])
}

#[cfg(test)]
#[path = "dashboards_http_tests.rs"]
mod tests;
