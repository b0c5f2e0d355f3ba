//! What this node's queries learn from the captures of all sources.
//!
//! Invariant: while a capture cannot be asked, answers give the last time that was heard of.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_rpc::sources_service::{ClusterSources, SourceCall};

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
