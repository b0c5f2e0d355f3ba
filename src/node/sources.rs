//! This node's way to the captures of all sources, and what its queries learn by it.
//!
//! Invariant: while a capture cannot be asked, answers give the last time that was heard of.

use std::time::Duration;

use holdfast_config::Config;
use holdfast_net::peers::TaskRouter;
use holdfast_rpc::sources_service::{ClusterSources, SourceCall};

use super::captures::Captures;
use super::queries::QueryRole;

const POLL: Duration = Duration::from_secs(2);

pub fn of_cluster(config: &Config, captures: Option<&Captures>, router: &TaskRouter) -> ClusterSources {
    let names = config.sources.iter().map(|source| source.name.as_str().into()).collect();
    ClusterSources { names, local: captures.map(Captures::local_sources), router: router.clone() }
}

/// Keeps queries told when each captured table last agreed with its database.
pub async fn tell_queries(sources: ClusterSources, queries: QueryRole) {
    while !sources.names.is_empty() {
        for source in sources.names.iter() {
            for state in sources.call(source, SourceCall::State).await.unwrap_or_default().0 {
                state.agreed_ms.into_iter().for_each(|agreed_ms| queries.service.agreed(&state.table, agreed_ms));
            }
        }
        tokio::time::sleep(POLL).await;
    }
}
