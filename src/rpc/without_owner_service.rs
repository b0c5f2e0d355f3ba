//! Asks the node that captures a source how many rows its tables leave out for lack of an owner.
//!
//! Invariant: every call ends by its deadline. A node of 0.3.0 lacks the service, and refuses the call.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use holdfast_model::report::RowsWithoutOwner;
use holdfast_model::task::Task;
use holdfast_net::envelope::PlainMessage;
use holdfast_net::link::Handler;
use holdfast_net::peers::TaskRouter;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::service;
use serde::{Deserialize, Serialize};

const DEADLINE: Duration = Duration::from_secs(3);

/// Gives the counts of a source. `None`: this process does not capture it now.
pub type LocalRowsWithoutOwner = Arc<dyn Fn(&str) -> Option<RowsWithoutOwner> + Send + Sync>;

#[derive(Serialize, Deserialize)]
struct CountsReply(Option<RowsWithoutOwner>);

impl PlainMessage for CountsReply {}

struct CountsRpc;

impl Rpc for CountsRpc {
    const SERVICE: u16 = service::ROWS_WITHOUT_OWNER;
    type Request = Arc<str>;
    type Reply = CountsReply;
}

/// `None`: its capture does not answer.
pub async fn ask(router: &TaskRouter, local: &LocalRowsWithoutOwner, source: &Arc<str>) -> Option<RowsWithoutOwner> {
    let task = Task::Capture(source.clone());
    let here = async { CountsReply(local(source)) };
    router.call_owner::<CountsRpc>(&task, || source.clone(), here, DEADLINE).await.ok()?.0
}

/// Answers other nodes.
pub fn handler(local: LocalRowsWithoutOwner) -> Arc<dyn Handler> {
    rpc::serve::<CountsRpc>(move |source: Arc<str>| Box::pin(ready(CountsReply(local(&source)))))
}
