//! `GET` and `PUT /api/v1/definitions`: what is counted, changed while all goes on.
//!
//! Invariant: a change is made as a whole or not at all, and never over one that was made while it waited. 200 means that it is in force
//! here, and at all slaves that are there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use holdfast_model::alert::AlertConfig;
use holdfast_model::dashboard::DashboardConfig;
use holdfast_model::definition_set::{DefinitionSet, RENEWAL_PAUSES, SourceSelection};
use holdfast_model::left_out::keep_left_out;
use holdfast_model::measure::{DimensionConfig, MeasureConfig};
use holdfast_model::metric::MetricConfig;
use holdfast_model::money::Money;
use holdfast_model::schema::TableConfig;
use holdfast_model::view::View;
use holdfast_net::control::{MasterReply, MasterRequest};
use holdfast_rpc::sources_service::{ClusterSources, SourceCall, SourceCallError};
use holdfast_runtime::audit_http;
use holdfast_runtime::problem::{Problem, ProblemDocument};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use utoipa::ToSchema;

use super::control_http::{done, read_body};
use crate::ports::{DefinitionControl, DefinitionError, DefinitionsInForce, MasterControl};

/// What the handlers work with.
pub struct DefinitionsState {
    pub definitions: Arc<dyn DefinitionControl>,
    pub masters: Arc<dyn MasterControl>,
    pub timezone: String,
    pub partitions: u16,
}

/// For the masters' decision to arrive here and at all slaves.
const ARRIVAL: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(10);

/// Needs `web::Data<DefinitionsState>`.
pub fn routes(config: &mut web::ServiceConfig) {
    let resource = web::resource("/api/v1/definitions");
    config.service(resource.route(web::get().to(definitions)).route(web::put().to(define)));
}

/// All tables and metrics, with the keys that they have in a configuration file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DefinitionsDocument {
    /// Increases with each change. A `PUT` is refused if this is no longer the current version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    #[schema(value_type = Vec<Object>)]
    pub table: Vec<TableConfig>,
    #[schema(value_type = Vec<Object>)]
    pub metric: Vec<MetricConfig>,
    /// Each source's `name`, `tables`, `into` and `dropped`. Sources that are left out do not change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub source: Vec<SourceSelection>,
    /// All alerts. Left out in a `PUT`: they stay as they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<Object>>)]
    pub alert: Option<Vec<AlertConfig>>,
    /// All views. Left out in a `PUT`: they stay as they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<Object>>)]
    pub view: Option<Vec<View>>,
    /// Left out in a `PUT`, this and the following keys stay as they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub money: Option<Money>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub measure: Option<BTreeMap<String, MeasureConfig>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub dimension: Option<BTreeMap<String, DimensionConfig>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<Object>>)]
    pub dashboard: Option<Vec<DashboardConfig>>,
}

impl DefinitionsDocument {
    pub fn of(version: Option<u64>, definitions: DefinitionSet) -> Self {
        // Earlier releases refuse the keys that they do not know.
        fn if_set<T: Default + PartialEq>(value: T) -> Option<T> {
            (value != T::default()).then_some(value)
        }
        Self {
            version,
            table: definitions.tables.into_iter().filter(|table| !table.is_of_view()).collect(),
            metric: definitions.metrics,
            source: definitions.sources,
            alert: if_set(definitions.alerts),
            view: if_set(definitions.views),
            money: if_set(definitions.money),
            measure: if_set(definitions.measures),
            dimension: if_set(definitions.dimensions),
            dashboard: if_set(definitions.dashboards),
        }
    }

    /// What is left out is as in `before`.
    pub fn over(self, before: DefinitionSet) -> DefinitionSet {
        // One with the same tables is the same source under another name. `following` keeps shards.
        let is_same = |new: &SourceSelection, known: &SourceSelection| {
            new.name == known.name || !new.dropped && (&new.tables, &new.into) == (&known.tables, &known.into)
        };
        let is_left_out = |known: &SourceSelection| !self.source.iter().any(|new| is_same(new, known));
        let others = before.sources.into_iter().filter(is_left_out).collect();
        DefinitionSet {
            tables: self.table,
            metrics: self.metric,
            sources: [self.source, others].concat(),
            answering: Vec::new(),
            alerts: self.alert.unwrap_or(before.alerts),
            views: self.view.unwrap_or(before.views),
            money: self.money.unwrap_or(before.money),
            measures: self.measure.unwrap_or(before.measures),
            dimensions: self.dimension.unwrap_or(before.dimensions),
            dashboards: self.dashboard.unwrap_or(before.dashboards),
        }
    }

    /// Empties what is left out here and set in `present`.
    pub fn dropping_others_of(self, present: &Self) -> Self {
        fn emptied<T: Default>(wanted: Option<T>, present: &Option<T>) -> Option<T> {
            wanted.or_else(|| present.is_some().then(T::default))
        }
        Self {
            alert: emptied(self.alert, &present.alert),
            view: emptied(self.view, &present.view),
            money: emptied(self.money, &present.money),
            measure: emptied(self.measure, &present.measure),
            dimension: emptied(self.dimension, &present.dimension),
            dashboard: emptied(self.dashboard, &present.dashboard),
            ..self
        }
    }
}

/// What a request changes, or would change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DefinitionChanges {
    /// The version of the current definitions.
    pub version: u64,
    pub changes: Vec<DefinitionChange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DefinitionChange {
    #[schema(example = "metric 'visits' is new: it is being computed from all rows so far")]
    pub text: String,
    /// Whether the change drops something that can be queried now.
    pub drops: bool,
}

#[derive(Debug, Default, Deserialize)]
pub struct DefineQuery {
    #[serde(default)]
    dry_run: bool,
    timezone: Option<String>,
    partitions: Option<u16>,
}

impl DefineQuery {
    fn other_settings(&self, state: &DefinitionsState) -> impl Iterator<Item = String> + use<> {
        let zone = self
            .timezone
            .as_ref()
            .filter(|it| **it != state.timezone)
            .map(|_| format!("time zone is {}", state.timezone));
        let count = self
            .partitions
            .filter(|it| *it != state.partitions)
            .map(|_| format!("partition count is {}", state.partitions));
        zone.into_iter()
            .chain(count)
            .map(|it| format!("the cluster's {it}, and cannot change: its nodes would not start with this file"))
    }
}

/// The tables and metrics that are counted now.
#[utoipa::path(get, path = "/api/v1/definitions", tag = "cluster", responses(
    (status = 200, description = "The current definitions", body = DefinitionsDocument),
    (status = 503, description = "This node has not received the definitions from a master yet", body = ProblemDocument),
))]
pub async fn definitions(state: web::Data<DefinitionsState>) -> Result<web::Json<DefinitionsDocument>, Problem> {
    match state.definitions.in_force() {
        DefinitionsInForce { version: 0, .. } => Err(problem(DefinitionError::Unknown)),
        DefinitionsInForce { version, definitions, .. } => {
            Ok(web::Json(DefinitionsDocument::of(Some(version), definitions)))
        }
    }
}

/// Applies new definitions without a restart. New metrics are computed from all stored rows.
#[utoipa::path(put, path = "/api/v1/definitions", tag = "cluster", request_body = DefinitionsDocument,
    params(("dry_run" = Option<bool>, Query, description = "Only say what would change"),
        ("timezone" = Option<String>, Query, description = "Say if the cluster has another one"),
        ("partitions" = Option<u16>, Query, description = "Say if the cluster has another number")),
    responses(
        (status = 200, description = "The definitions are applied", body = DefinitionChanges),
        (status = 400, description = "The body cannot be read", body = ProblemDocument),
        (status = 409, description = "The change conflicts with stored rows, a source, the serving database or a concurrent change", body = ProblemDocument),
        (status = 422, description = "A definition is wrong; `detail` says which, and why", body = ProblemDocument),
        (status = 503, description = "No active master", body = ProblemDocument),
        (status = 504, description = "The outcome is unknown; send the same request again", body = ProblemDocument),
    ))]
pub async fn define(
    state: web::Data<DefinitionsState>,
    captures: web::Data<ClusterSources>,
    request: HttpRequest,
    query: web::Query<DefineQuery>,
    body: web::Bytes,
) -> Result<HttpResponse, Problem> {
    let document: DefinitionsDocument = read_body(&body, r#"{"table": […], "metric": […]}, as GET gives it"#)?;
    let on_arrival = DefinitionsDocument::of(None, state.definitions.in_force().definitions);
    if !query.dry_run {
        // The masters take one change at a time.
        wait_for_slaves(&state).await;
    }
    let before = state.definitions.in_force();
    if document.version.is_some_and(|version| version != before.version) {
        return Err(changed_meanwhile(before.version));
    }
    let wanted = document.over(before.definitions.clone());
    let kept = keep_left_out(&before.definitions.tables, &mut wanted.tables.clone());
    let wanted = wanted.following(&before.definitions);
    let (changes, new) = state.definitions.check(wanted.clone()).await.map_err(problem)?;
    let is_same = changes.is_empty() && wanted == before.definitions;
    // Waiting requests go on in any order. The client may have given this one up, and sent the other in its place.
    if !is_same && DefinitionsDocument::of(None, before.definitions.clone()) != on_arrival {
        return Err(changed_meanwhile(before.version));
    }
    let listed = changes.iter().map(|change| change.text.as_str()).collect::<Vec<_>>().join("; ");
    let detail = match () {
        () if query.dry_run => "dry run".to_owned(),
        () if is_same => "no change".to_owned(),
        () => format!("from version {}, {} changes: {listed}", before.version, changes.len()),
    };
    audit_http::describe(&request, &detail);
    let unchecked = check_sources(&captures, &before.definitions, &wanted).await?;
    let changes = changes.into_iter().map(|change| DefinitionChange { text: change.text, drops: change.drops });
    let remarks = kept
        .into_iter()
        .chain(query.other_settings(&state))
        .chain(unchecked)
        .map(|text| DefinitionChange { text, drops: false });
    let changes = changes.chain(remarks).collect();
    if !query.dry_run {
        // One that does not answer reads its file when it starts.
        futures::future::join_all(captures.names().iter().map(|name| captures.call(name, SourceCall::Reload))).await;
    }
    if query.dry_run || is_same {
        return Ok(HttpResponse::Ok().json(DefinitionChanges { version: before.version, changes }));
    }
    match state.masters.ask(MasterRequest::Define(Box::new(new))).await {
        MasterReply::Done => {}
        reply => return done(reply),
    }
    let arrived = async {
        loop {
            let now = state.definitions.in_force();
            if now.version > before.version && now.is_everywhere && now.definitions.answering.is_empty() {
                return;
            }
            sleep(POLL).await;
        }
    };
    // Slaves that are unavailable get them later, and a changed metric with a long history changes over later.
    if timeout(ARRIVAL, arrived).await.is_err() {
        wait_for_slaves(&state).await;
    }
    match state.definitions.in_force().version {
        version if version > before.version => Ok(HttpResponse::Ok().json(DefinitionChanges { version, changes })),
        _ => done(MasterReply::Unknown),
    }
}

/// Until all partitions have the present definitions, or have had the time for it.
async fn wait_for_slaves(state: &DefinitionsState) {
    let arrived = async {
        while matches!(state.definitions.in_force(), DefinitionsInForce { version: 1.., is_everywhere: false, .. }) {
            sleep(POLL).await;
        }
    };
    let _ = timeout(RENEWAL_PAUSES.duration(), arrived).await;
}

/// Refuses tables that cannot be captured. Says which sources could not be checked: that is no reason to refuse.
async fn check_sources(
    captures: &ClusterSources,
    before: &DefinitionSet,
    wanted: &DefinitionSet,
) -> Result<Vec<String>, Problem> {
    let mut unchecked = Vec::new();
    if (&before.tables, &before.sources) == (&wanted.tables, &wanted.sources) {
        return Ok(unchecked);
    }
    for source in wanted.sources.iter().filter(|it| !it.dropped).map(|it| &*it.name) {
        let call = SourceCall::Check(wanted.to_json());
        let reply = match &captures.local {
            _ if captures.names().contains(&source.into()) => captures.call(source, call).await,
            Some(local) => local(source.into(), call).await,
            None => Err(SourceCallError::Unavailable("no node captures it yet".into())),
        };
        match reply {
            Ok(_) => {}
            Err(SourceCallError::Refused(reason)) => {
                return Err(problem(DefinitionError::Refused(format!("source '{source}': {reason}"))));
            }
            Err(SourceCallError::Unavailable(reason)) => {
                unchecked.push(format!("the tables of source '{source}' could not be checked: {reason}"));
            }
        }
    }
    Ok(unchecked)
}

fn changed_meanwhile(version: u64) -> Problem {
    let detail = format!("the current version is {version}; review it, and try again");
    Problem::new(StatusCode::CONFLICT, "refused", "The definitions have changed meanwhile", detail)
}

fn problem(error: DefinitionError) -> Problem {
    match error {
        DefinitionError::Unknown => {
            let detail = "this node has not received the definitions from a master yet; try again in a moment";
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no-active-master", "No active master", detail)
                .retry_after_s(1)
        }
        DefinitionError::Invalid(reason) => {
            let title = "A definition is wrong";
            Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "bad-definition", title, reason)
        }
        DefinitionError::Refused(reason) => {
            Problem::new(StatusCode::CONFLICT, "refused", "This change is not possible", reason)
        }
    }
}

#[cfg(test)]
#[path = "definitions_http_tests.rs"]
mod tests;
