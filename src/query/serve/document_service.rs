//! Finds out what a document's queries will read, and pins one moment of it.
//!
//! Invariant: it reports no error. The queries meet it again.

use std::sync::Arc;
use std::time::Instant;

use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;

use super::bound_query_service::read_keys;
use super::planning_service::{self, PlannedText};
use super::query_service::{QueryPurpose, QueryService, Started};
use crate::QueryError;
use crate::admission::ClientId;
use crate::read::document_reads_service::DocumentReads;
use crate::read::moment_service::{DocumentMoment, WantedMoment};
use crate::sql::built_query::BuiltQuery;
use crate::sql::tree_edits::EditedText;

/// The queries of one document, before they run.
pub struct DocumentQueries<'a> {
    pub service: &'a QueryService,
    pub built: &'a [Arc<BuiltQuery>],
    pub caller: &'a Arc<Caller>,
    pub client: ClientId,
    pub deadline: Instant,
}

impl DocumentQueries<'_> {
    /// Only for one merchant. Queries with joins or windows read for themselves.
    pub async fn pin_moment(&self, document: &DocumentReads) {
        let Self { service, caller, client, deadline, .. } = *self;
        if caller.only.as_ref().is_none_or(|only| only.keys().len() != 1) {
            return;
        }
        let Ok(_permit) = service.pools.slots.acquire(client, service.now_ms()) else { return };
        if let Ok(Some(wanted)) = service.by_deadline(deadline, self.wanted_moment()).await
            && let Some(moment) = DocumentMoment::pin(&service.reader, wanted).await
        {
            document.moment.get_or_init(|| moment);
        }
    }

    async fn wanted_moment(&self) -> Result<Option<WantedMoment>, QueryError> {
        let Self { service, built, caller, client, deadline } = *self;
        let plans = service.plans();
        let share = service.pools.share(client, caller);
        let started = Started {
            at: instant(),
            deadline,
            now_ms: service.now_ms(),
            is_repeat: false,
            purpose: QueryPurpose::Client,
        };
        let mut wanted = None;
        for built in built {
            let text = EditedText { written: (*built.text).into(), edits: None, built: Some(built) };
            let planned = planning_service::planned(&share, &plans, text, caller, started).await;
            let Ok(PlannedText::SingleTable(query)) = planned else { continue };
            let plan = &query.prepared.plan;
            let Ok([key]) = <[_; 1]>::try_from(read_keys(plan, &query.bound.scan, service.partitions)) else {
                continue;
            };
            let partition = key.partition;
            let wanted = wanted.get_or_insert(WantedMoment { partition, blocks: Vec::new(), tables: Vec::new() });
            let table = &plan.table.metric.table.name;
            match plan.table.is_of_rows() {
                _ if partition != wanted.partition => {}
                true if !wanted.tables.contains(table) => wanted.tables.push(table.clone()),
                false if !wanted.blocks.contains(&key) => wanted.blocks.push(key),
                _ => {}
            }
        }
        Ok(wanted)
    }
}
