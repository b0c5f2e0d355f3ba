//! Documents of the rows in Elasticsearch or OpenSearch.
//!
//! Invariant: no document is written before its index has a template, which would leave the types of its fields to guesses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{self, StreamExt, TryStreamExt};
use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::PartitionId;
use hyper::Method;
use serde_json::{Value, json};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::sleep;
use tracing::warn;

use super::bulk_actions::{ANSWERED, BulkActions, BulkOutcome};
use super::document_store::DocumentStore;
use super::documents::{DocumentTable, DocumentVersion};
use super::elasticsearch::{Answer, Elasticsearch, ElasticsearchError, REPLICAS, TEMPLATE_PRIORITY};
use super::elasticsearch_indices::{self, LOOK_INTERVAL_MS};
use super::parquet_objects::unavailable;
use crate::metric_tables::MetricTables;
use crate::{TierError, TierFuture};

/// Requests of this process at a time. More would wait in the server's queue, until it refuses them.
const REQUESTS: usize = 4;
/// How often a change is sent that the server has no time for.
const ATTEMPTS: u32 = 7;
/// The first pause before that. Pauses double: about six seconds together.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// Leftovers that are removed at once; a search gives 10,000 at most.
const REMOVED: usize = 5_000;

#[derive(Clone)]
pub struct ElasticsearchDocuments {
    shared: Arc<Shared>,
}

struct Shared {
    engine: Elasticsearch,
    tables: MetricTables<Arc<DocumentTable>>,
    requests: Semaphore,
    /// Are the templates of all tables made?
    has_templates: Mutex<bool>,
    unused: Arc<Mutex<UnusedIndices>>,
}

/// As of the last look.
#[derive(Default)]
struct UnusedIndices {
    names: BTreeSet<String>,
    at_ms: Option<i64>,
}

fn defined(engine: &Elasticsearch, catalog: &Catalog) -> Vec<(MetricTableId, Arc<DocumentTable>)> {
    let table = |table: &Arc<_>| DocumentTable::new(&engine.prefix, table);
    catalog.metric_tables().iter().map(|it| (it.id, Arc::new(table(it)))).collect()
}

impl ElasticsearchDocuments {
    pub fn new(engine: Elasticsearch, catalog: &Catalog) -> Self {
        let tables = MetricTables::new(defined(&engine, catalog));
        let (requests, has_templates) = (Semaphore::new(REQUESTS), Mutex::default());
        Self { shared: Arc::new(Shared { engine, tables, requests, has_templates, unused: Arc::default() }) }
    }

    /// As `check`; also fails if the server has no room for documents.
    pub async fn examine(&self) -> Result<Vec<String>, ElasticsearchError> {
        let advice = self.check().await?;
        elasticsearch_indices::obstacle(&self.shared.engine)
            .await
            .map_or(Ok(advice), |why| Err(ElasticsearchError::Refused(why)))
    }

    /// Makes the templates of all indices. Gives advice on indices that are there and do not fit.
    async fn check(&self) -> Result<Vec<String>, ElasticsearchError> {
        let mut advice = Vec::new();
        for table in self.shared.tables.all().values() {
            self.shared.engine.put_template(&table.alias, &table.template(TEMPLATE_PRIORITY, REPLICAS)).await?;
            // A metric may have got columns since the indices were made.
            let path = format!("/{}/_mapping?ignore_unavailable=true&allow_no_indices=true", table.indices());
            match self.shared.engine.set_up(&path, &table.mappings()).await {
                Ok(()) => {}
                Err(ElasticsearchError::Refused(reason)) => advice.push(format!(
                    "cannot change the fields of {}: {reason}; if the metric was defined in another way, reindex them",
                    table.indices(),
                )),
                Err(error) => return Err(error),
            }
        }
        Ok(advice)
    }

    async fn prepare(&self) -> Result<(), TierError> {
        let mut has_templates = self.shared.has_templates.lock().await;
        if !*has_templates {
            self.check().await.map_err(unavailable)?.iter().for_each(|advice| warn!("{advice}"));
            *has_templates = true;
        }
        Ok(())
    }

    /// Sends changes until all are done. To send one again does no harm.
    async fn send(&self, mut changes: BulkActions) -> Result<(), TierError> {
        let _permit = self.shared.requests.acquire().await.map_err(unavailable)?;
        let path = format!("/_bulk?filter_path={ANSWERED}");
        for attempt in 0..ATTEMPTS {
            let answer = self.shared.engine.ask(Method::POST, &path, changes.body.clone().into()).await;
            let busy = match answer {
                Ok(answer) if answer.status.is_success() => {
                    let outcome = changes.outcome(&answer.body).map_err(unavailable)?;
                    let BulkOutcome { again, busy, refused } = outcome;
                    if let Some((reason, others)) = refused {
                        return Err(refusal(&reason, others));
                    }
                    let Some(busy) = busy else { return Ok(()) };
                    changes = again;
                    unavailable(format!("{} documents are not written: {busy}", changes.len()))
                }
                Ok(answer) if is_busy(&answer) => answer.failure(),
                Ok(answer) => return Err(answer.failure()),
                // It may be late, or start again.
                Err(error) => error,
            };
            if attempt + 1 == ATTEMPTS {
                return Err(busy);
            }
            sleep(FIRST_PAUSE * 2u32.pow(attempt)).await;
        }
        Ok(())
    }

    async fn find(&self, indices: &str, query: &Value) -> Result<Vec<Value>, TierError> {
        let engine = &self.shared.engine;
        engine.refresh(indices).await?;
        let found = engine.search(indices, query).await?;
        Ok(found.pointer("/hits/hits").and_then(Value::as_array).cloned().unwrap_or_default())
    }

    /// Removes a partition's documents of earlier versions from these indices of each table.
    async fn remove(&self, than: DocumentVersion, indices: fn(&DocumentTable) -> String) -> Result<(), TierError> {
        let is_theirs = json!({ "term": { "@partition": than.partition.0 } });
        let is_older = json!({ "range": { "@version": { "lt": than.number } } });
        let query =
            json!({ "size": REMOVED, "_source": false, "query": { "bool": { "filter": [is_theirs, is_older] } } });
        for table in self.shared.tables.all().values() {
            loop {
                let found = self.find(&indices(table), &query).await?;
                if found.is_empty() {
                    break;
                }
                let mut changes = BulkActions::default();
                for hit in &found {
                    let part = |name| hit.get(name).and_then(Value::as_str).unwrap_or_default();
                    changes.begin("delete", (part("_index"), part("_id")), than.number);
                    changes.end();
                }
                self.send(changes).await?;
            }
        }
        Ok(())
    }
}

fn is_busy(answer: &Answer) -> bool {
    matches!(answer.status.as_u16(), 429 | 502..=504)
}

fn refusal(reason: &str, others: usize) -> TierError {
    let others = if others > 0 { format!(", and {others} others") } else { String::new() };
    unavailable(format!("the document {reason}{others}"))
}

impl DocumentStore for ElasticsearchDocuments {
    fn place(&self) -> u64 {
        self.shared.engine.fingerprint()
    }

    fn table(&self, id: MetricTableId) -> Option<Arc<DocumentTable>> {
        self.shared.tables.get(id)
    }

    fn define(&self, catalog: &Catalog) {
        self.shared.tables.define(defined(&self.shared.engine, catalog));
        let shared = self.shared.clone();
        tokio::spawn(async move { *shared.has_templates.lock().await = false });
    }

    fn change(&self, changes: Vec<BulkActions>) -> TierFuture<'_, ()> {
        async move {
            self.prepare().await?;
            let sent = stream::iter(changes).map(|changes| self.send(changes));
            sent.buffer_unordered(REQUESTS).try_collect::<Vec<()>>().await.map(drop)
        }
        .boxed()
    }

    fn newest(&self, partition: PartitionId) -> TierFuture<'_, u64> {
        async move {
            let mut newest = 0;
            for table in self.shared.tables.all().values() {
                let query = json!({
                    "size": 1, "_source": ["@version"], "query": { "term": { "@partition": partition.0 } },
                    "sort": [{ "@version": { "order": "desc", "unmapped_type": "long" } }]
                });
                let found = self.find(&table.indices(), &query).await?;
                let version = found.first().and_then(|hit| hit.pointer("/_source/@version")?.as_u64());
                newest = newest.max(version.unwrap_or(0));
            }
            Ok(newest)
        }
        .boxed()
    }

    fn remove_older(&self, than: DocumentVersion) -> TierFuture<'_, ()> {
        self.remove(than, DocumentTable::indices).boxed()
    }

    fn remove_monthly(&self, than: DocumentVersion) -> TierFuture<'_, ()> {
        async move {
            // It marks them as ours, so that they go once they are empty.
            self.prepare().await?;
            self.remove(than, DocumentTable::monthly_indices).await
        }
        .boxed()
    }

    fn remove_unused_indices(&self) {
        let Ok(mut unused) = self.shared.unused.clone().try_lock_owned() else { return };
        let (shared, now_ms) = (self.shared.clone(), self.shared.engine.clock.now_ms());
        if unused.at_ms.is_some_and(|at_ms| (0..LOOK_INTERVAL_MS).contains(&(now_ms - at_ms))) {
            return;
        }
        // After a longer pause another process has had the partition, and may have removed and made them again.
        let is_recent = unused.at_ms.is_some_and(|at_ms| (0..2 * LOOK_INTERVAL_MS).contains(&(now_ms - at_ms)));
        let before = if is_recent { std::mem::take(&mut unused.names) } else { BTreeSet::new() };
        unused.at_ms = Some(now_ms);
        tokio::spawn(async move {
            let aliases = shared.tables.present().iter().map(|table| table.alias.clone()).collect();
            let names = elasticsearch_indices::remove_unused(&shared.engine, &aliases, &before).await;
            unused.names = names.inspect_err(|error| warn!(%error, "cannot remove unused indices")).unwrap_or_default();
        });
    }
}
