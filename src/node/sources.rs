//! What this node's queries learn from the captures of all sources.
//!
//! Invariant: while a capture cannot be asked, answers give the last time that was heard of.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_rpc::sources_service::{ClusterSources, SourceCall};
use holdfast_rpc::without_owner_service::{self, LocalRowsWithoutOwner};

use super::captures::Captures;
use super::queries::QueryRole;

const POLL: Duration = Duration::from_secs(2);

/// Keeps queries told when each captured table last agreed with all its databases, and whose lag is hidden.
pub async fn tell_queries(sources: ClusterSources, queries: QueryRole) {
    let mut hidden_lag = BTreeMap::new();
    loop {
        let (catalog, mut agreed) = (sources.catalog.now(), BTreeMap::<String, Vec<i64>>::new());
        for source in sources.names() {
            for state in sources.call(&source, SourceCall::State).await.unwrap_or_default().0 {
                agreed.entry(state.table).or_default().extend(state.agreed_ms);
            }
            if let Some(tables) = sources.tables_with_hidden_lag(&source).await {
                hidden_lag.insert(source, tables);
            }
        }
        hidden_lag.retain(|source, _| catalog.source_names().contains(source));
        queries.service.set_hidden_lag(hidden_lag.values().flatten());
        agreed.retain(|name, times| {
            catalog.table(name).is_some_and(|it| catalog.sources(&it.name).count() == times.len())
        });
        for (table, times) in agreed {
            times.into_iter().min().into_iter().for_each(|agreed_ms| queries.service.agreed(&table, agreed_ms));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// `captures`: those of this node, if it has the role.
pub fn local_rows_without_owner(captures: Option<Captures>) -> LocalRowsWithoutOwner {
    Arc::new(move |source: &str| Some(captures.as_ref()?.reports().remove(source)?.1.rows_without_owner))
}

/// Keeps queries told how many rows each source leaves out for lack of an owner.
pub async fn tell_rows_without_owner(sources: ClusterSources, local: LocalRowsWithoutOwner, queries: QueryRole) {
    loop {
        let catalog = sources.catalog.now();
        let heirs: Vec<_> = catalog.tables().iter().filter(|table| table.inherits()).collect();
        for source in catalog.source_names() {
            let has_heir = heirs.iter().any(|table| catalog.sources(&table.name).any(|name| name == &**source));
            if has_heir && let Some(counts) = without_owner_service::ask(&sources.router, &local, source).await {
                queries.service.without_owner.hear(source, counts);
            }
        }
        tokio::time::sleep(POLL).await;
    }
}
