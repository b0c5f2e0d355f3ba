//! `GET /api/v1/metrics-catalog`: tables, metrics, views and their columns, for programs.
//!
//! Invariant: it has definitions only. A condition on the partition key, and whatever has no owner, is shown only to callers who may see all keys.
//! It offers no view that the caller cannot read, and to a caller with a list nothing that is not on it.

use actix_web::{HttpRequest, web};
use arrow::datatypes::Schema;
use holdfast_model::catalog::Catalog;
use holdfast_model::expr::type_name;
use holdfast_model::metric::{Metric, MetricTable};
use holdfast_model::schema::{Column, ColumnType, Table};
use holdfast_rpc::caller::Caller;
use holdfast_runtime::problem::Problem;
use serde::Serialize;
use utoipa::ToSchema;

use super::offload_service::on_thread;
use super::query_http::{caller_of, client_of, problem};
use super::query_service::QueryService;
use crate::measures::document::MeasureDocument;
use crate::measures::{Measure, Measures};
use crate::sql::column_meaning::combined;
use crate::sql::visible_tables::{self, VisibleTable};

/// A column with its type: int, decimal(p,s), double, text, bool, timestamp or date. Views and answers may also
/// have time, such as `-120:30:00`.
#[derive(Debug, Serialize, ToSchema)]
pub struct ColumnDocument {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
}

/// Everything that can be queried, and its definitions.
#[derive(Debug, Serialize, ToSchema)]
pub struct CatalogDocument {
    /// Hours and days begin by its clocks.
    pub timezone: String,
    pub tables: Vec<TableDocument>,
    pub metrics: Vec<MetricDocument>,
    /// The tables that queries name in `from`.
    pub metric_tables: Vec<MetricTableDocument>,
    pub views: Vec<ViewDocument>,
    /// What `measure(…)` takes in a query over `measures_day`.
    pub measures: Vec<MeasureEntry>,
}

/// A number that can be computed for any span and group.
#[derive(Debug, Serialize, ToSchema)]
pub struct MeasureEntry {
    #[serde(flatten)]
    pub shown: MeasureDocument,
    /// Null: it is no money, its currency is not known, or it has a value for each.
    pub currency: Option<String>,
    /// The columns that it can be grouped by.
    pub groups: Vec<String>,
}

/// A named query.
#[derive(Debug, Serialize, ToSchema)]
pub struct ViewDocument {
    pub name: String,
    /// The column that says whose rows they are.
    pub owner: Option<String>,
    /// It counts as a metric table, so the scope `query` is enough to read it.
    pub metric: bool,
    pub columns: Vec<ColumnDocument>,
}

/// A source table.
#[derive(Debug, Serialize, ToSchema)]
pub struct TableDocument {
    pub name: String,
    pub key: Vec<String>,
    /// The column that says whose rows they are. Empty: they have no owner.
    pub partition_by: String,
    /// Empty: the rows have no time.
    pub time: String,
    pub columns: Vec<ColumnDocument>,
}

/// A metric.
#[derive(Debug, Serialize, ToSchema)]
pub struct MetricDocument {
    pub name: String,
    /// Empty for a token with a list.
    pub table: String,
    /// The partition key first.
    pub group_by: Vec<String>,
    pub select: Vec<AggregateDocument>,
    #[schema(value_type = Vec<String>, example = json!(["hour", "day"]))]
    pub windows: Vec<&'static str>,
    /// The condition of the rows that count: `true` if all do. Null: it names partition keys, and the caller may not see all;
    /// or the token has a list.
    #[serde(rename = "where")]
    pub filter: Option<String>,
    /// The column with the zone by whose clocks a row's windows begin.
    pub zone_by: Option<String>,
}

/// One selected aggregate of a metric.
#[derive(Debug, Serialize, ToSchema)]
pub struct AggregateDocument {
    pub name: String,
    #[schema(value_type = String, example = "sum")]
    pub function: &'static str,
    #[serde(rename = "type")]
    pub kind: String,
    /// The SQL for its value over several rows of a metric table. Null: it cannot be computed from them.
    #[schema(example = "sum(gmv)")]
    pub combined: Option<String>,
}

/// A metric in one window.
#[derive(Debug, Serialize, ToSchema)]
pub struct MetricTableDocument {
    #[schema(example = "gmv_hour")]
    pub name: String,
    pub metric: String,
    #[schema(value_type = String, example = "hour")]
    pub window: &'static str,
    pub columns: Vec<ColumnDocument>,
}

/// Lists tables, metrics and their columns.
#[utoipa::path(get, path = "/api/v1/metrics-catalog", tag = "query",
    responses((status = 200, description = "Tables, metrics, columns", body = CatalogDocument)))]
pub async fn metrics_catalog(
    request: HttpRequest,
    service: web::Data<QueryService>,
) -> Result<web::Json<CatalogDocument>, Problem> {
    let caller = caller_of(&request);
    let client = client_of(&request);
    let plans = service.plans();
    let _permit = service.pools.slots.acquire(client, service.now_ms()).map_err(|refusal| problem(refusal.into()))?;
    // Each view is planned, which other requests must not wait for.
    let share = service.pools.share(client, &caller);
    let document = on_thread(&share, move |_| CatalogDocument::of(plans.catalog(), plans.measures(), &caller));
    service.by_deadline(service.deadline(), document).await.map(web::Json).map_err(problem)
}

impl CatalogDocument {
    fn of(catalog: &Catalog, measures: &Measures, caller: &Caller) -> Self {
        let (sees_all, knows_tables) = (caller.only.is_none(), !caller.has_list());
        let column = |name: &str, kind: ColumnType| ColumnDocument { name: name.to_owned(), kind: kind.to_string() };
        let is_shown = |table: &Table| sees_all || table.has_owner();
        let is_read = |metric: &Metric| is_shown(&metric.table) && caller.may_read_metric(&metric.name);
        let name_if = |is_there: bool, column: &Column| if is_there { column.name.clone() } else { String::new() };
        let tables =
            catalog.tables().iter().filter(|table| knows_tables && is_shown(table)).map(|table| TableDocument {
                name: table.present_name.to_string(),
                key: table.key.iter().map(|index| table.columns[*index].name.clone()).collect(),
                partition_by: name_if(table.has_owner(), &table.columns[table.partition_by]),
                time: name_if(table.has_time(), &table.columns[table.time]),
                columns: table
                    .columns
                    .iter()
                    .filter(|one| !one.dropped)
                    .map(|one| column(&one.name, one.kind))
                    .collect(),
            });
        let metrics = catalog.metrics().iter().filter(|metric| is_read(metric)).map(|metric| MetricDocument {
            name: metric.name.to_string(),
            table: if knows_tables { metric.table.present_name.to_string() } else { String::new() },
            group_by: metric.group.iter().map(|index| metric.table.columns[*index].name.clone()).collect(),
            select: (metric.aggregates.iter())
                .map(|aggregate| AggregateDocument {
                    name: aggregate.name.to_string(),
                    function: aggregate.function.as_str(),
                    kind: type_name(&aggregate.output),
                    combined: combined(metric, aggregate),
                })
                .collect(),
            windows: metric.windows.iter().map(|window| window.as_str()).collect(),
            filter: (knows_tables && (sees_all || !names_keys(metric)))
                .then(|| metric.filter_text.clone().unwrap_or_else(|| "true".into())),
            zone_by: metric.zone_by.map(|column| metric.table.columns[column].name.clone()),
        });
        let metric_tables = catalog.metric_tables().iter().filter(|table| is_read(&table.metric));
        let views = catalog.views().iter().filter_map(|view| {
            let VisibleTable::View(view, schema) = visible_tables::find(&view.name, catalog, caller)? else {
                return None;
            };
            let (name, owner) = (view.name.clone(), view.owner.clone());
            Some(ViewDocument { name, owner, metric: view.metric, columns: columns_of(&schema) })
        });
        Self {
            timezone: catalog.calendar().name().to_owned(),
            tables: tables.collect(),
            metrics: metrics.collect(),
            views: views.collect(),
            measures: measures.readable_by(caller, catalog).iter().map(|measure| MeasureEntry::of(measure)).collect(),
            metric_tables: metric_tables.map(|table| MetricTableDocument::of(table)).collect(),
        }
    }
}

impl MeasureEntry {
    fn of(measure: &Measure) -> Self {
        let groups = measure.dimensions().into_iter().map(|dimension| dimension.name.clone()).collect();
        let shown = MeasureDocument::of(measure, "en", measure.formula.can_be_split());
        Self { shown, currency: measure.sole_currency(), groups }
    }
}

fn columns_of(schema: &Schema) -> Vec<ColumnDocument> {
    let fields = schema.fields().iter();
    fields.map(|field| ColumnDocument { name: field.name().clone(), kind: type_name(field.data_type()) }).collect()
}

fn names_keys(metric: &Metric) -> bool {
    metric.filter.as_ref().is_some_and(|filter| filter.columns().contains(&metric.table.partition_by))
}

impl MetricTableDocument {
    fn of(table: &MetricTable) -> Self {
        Self {
            name: table.name.to_string(),
            metric: table.metric.name.to_string(),
            window: table.window.as_str(),
            columns: columns_of(&table.schema),
        }
    }
}
