//! Keeps a reading from running ahead of the partitions' owners. A partition counts in mq's order, so the changes of all other
//! tables would wait behind its backlog.
//!
//! Invariant: every wait ends, and an owner that does not answer holds up no reading.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use holdfast_model::applied::NewPart;
use holdfast_model::id::{PartitionId, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_model::schema::Table;
use holdfast_rpc::counted_table::CountedTable;
use holdfast_runtime::clock::timer_instant;
use tokio::time::{Instant, sleep, timeout};

use super::by_difference_service::progress;
use crate::compare::counted_service::CountedSide;

/// Rows are awaited only once they have had this long to be counted. So a reading that its owners keep up with never waits.
const GRACE: Duration = Duration::from_millis(200);
const LONGEST_WAIT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);

/// By partition: the span of its last batch with rows.
type LastSpans = BTreeMap<PartitionId, Span>;

pub struct CountingPace {
    /// Published before `since`, and after it.
    earlier: LastSpans,
    later: LastSpans,
    since: Instant,
}

impl CountingPace {
    pub fn new() -> Self {
        Self { earlier: LastSpans::new(), later: LastSpans::new(), since: timer_instant() }
    }

    pub fn note_published(&mut self, partitions: impl Iterator<Item = PartitionId>, after: Position, to: Position) {
        self.later.extend(partitions.map(|partition| (partition, Span::new(after, to))));
    }

    /// Ends once the owners have counted all but the last rows of this stream.
    pub fn backlog(&mut self, counted: &CountedSide, table: &Table, id: &SourceId) -> BoxFuture<'static, ()> {
        if self.since.elapsed() < GRACE {
            return Box::pin(async {});
        }
        self.since = timer_instant();
        let awaited = std::mem::replace(&mut self.earlier, std::mem::take(&mut self.later));
        let waits = awaited.into_iter().map(|(partition, span)| {
            let (owners, request, id) = (counted.owners.clone(), counted.request(table, partition, false), id.clone());
            let lacks_it =
                move |found: CountedTable| progress(&found, &id).is_none_or(|it| it.admit(span) != NewPart::None);
            async move {
                while owners.read(request.clone()).await.is_ok_and(&lacks_it) {
                    sleep(POLL).await;
                }
            }
        });
        timeout(LONGEST_WAIT, join_all(waits)).map(drop).boxed()
    }
}
