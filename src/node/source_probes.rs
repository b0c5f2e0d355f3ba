//! Finds out which nodes reach a source whose capture fails: this node tries it, and asks the other captures to do so, too.
//!
//! Invariant: a source that works gets no further connections. A node that does not reach a source goes on trying, also once it has lost
//! the task (design I16).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::join_all;
use holdfast_model::report::{Endpoint, Reachability};
use holdfast_model::task::{Role, Task};
use holdfast_net::link::Handler;
use holdfast_net::peers::TaskRouter;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::{directory_lookup, service};
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use tokio::time::{sleep, timeout};

use super::captures::Captures;

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(3);
/// After the last reason to try a source. Longer than the masters need to see that it works steadily.
const KEEP_TRYING: Duration = Duration::from_secs(10);

struct ProbeSourceRpc;

impl Rpc for ProbeSourceRpc {
    const SERVICE: u16 = service::PROBE_SOURCE;
    /// The source's name. The result goes to the masters.
    type Request = Arc<str>;
    type Reply = ();
}

pub struct SourceProbes {
    captures: Captures,
    router: TaskRouter,
    /// When there was last a reason to try each source.
    wanted: Mutex<BTreeMap<Arc<str>, Instant>>,
    results: Mutex<Reachability>,
}

impl SourceProbes {
    pub fn new(captures: Captures, router: TaskRouter) -> Arc<Self> {
        Arc::new(Self { captures, router, wanted: Mutex::default(), results: Mutex::default() })
    }

    pub fn handler(self: Arc<Self>) -> Arc<dyn Handler> {
        rpc::serve::<ProbeSourceRpc>(move |source| {
            self.want(source);
            std::future::ready(()).boxed()
        })
    }

    pub fn results(&self) -> Reachability {
        lock(&self.results).clone()
    }

    /// For as long as the node runs.
    pub async fn run(self: Arc<Self>) {
        loop {
            sleep(INTERVAL).await;
            let others = self.other_captures();
            let failing = self.captures.reports().into_iter().filter(|(_, (_, report))| report.reason.is_some());
            failing.for_each(|(source, _)| self.want(source));
            lock(&self.wanted).retain(|_, since| since.elapsed() < KEEP_TRYING && !others.is_empty());
            let sources: Vec<_> = lock(&self.wanted).keys().cloned().collect();
            let results = join_all(sources.into_iter().map(|source| self.probe(source, &others))).await;
            *lock(&self.results) = results.into_iter().flatten().collect();
        }
    }

    fn want(&self, source: Arc<str>) {
        let task = Task::Capture(source.clone());
        if directory_lookup::assignment(&self.router.directories.borrow(), &task).is_some() {
            lock(&self.wanted).insert(source, instant());
        }
    }

    /// The addresses of those that could take a source over. Before cluster version 6, no result would reach the masters.
    fn other_captures(&self) -> Vec<String> {
        let directory = self.router.directories.borrow().clone();
        let others = directory_lookup::not_lost(&directory, Role::Capture).filter(|node| node.name != self.router.me);
        others.filter(|_| directory.cluster_version.has_sections()).filter_map(|node| node.listen.clone()).collect()
    }

    async fn probe(&self, source: Arc<str>, others: &[String]) -> Option<(Endpoint, bool)> {
        let is_reached = timeout(TIMEOUT, self.captures.reaches(&source)).await.unwrap_or(Some(false))?;
        if !is_reached {
            self.want(source.clone());
            join_all(others.iter().map(|address| self.ask(address, source.clone()))).await;
        }
        Some((Endpoint::Source(source), is_reached))
    }

    async fn ask(&self, address: &str, source: Arc<str>) {
        if let Some(link) = self.router.peers.link_to(address) {
            // The next round asks again.
            let _ = rpc::call::<ProbeSourceRpc>(&*link, source, INTERVAL).await;
        }
    }
}
