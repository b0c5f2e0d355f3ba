//! Sends a merchant's dashboards to the node that computes its partition, and answers those of other nodes.
//!
//! Invariant: none is sent before cluster version 6, and none is sent on again. A node answers only so many at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use actix_rt::Arbiter;
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::id::Key;
use holdfast_model::task::{Role, Task};
use holdfast_net::envelope::PlainMessage;
use holdfast_net::link::{Handler, Link};
use holdfast_net::peers::{TaskRoute, TaskRouter};
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::{directory_lookup, service};
use holdfast_query::serve::query_service::QueryService;
use holdfast_reports::dashboards_http;
use holdfast_reports::owners_http::{DashboardOwner, DashboardOwners, ForwardedDashboard, OwnersAnswer};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, oneshot};

/// Further ones are computed where they were asked for.
const ANSWERED_AT_ONCE: usize = 256;

struct DashboardRpc;

impl Rpc for DashboardRpc {
    const SERVICE: u16 = service::DASHBOARDS;
    type Request = AskDashboard;
    type Reply = DashboardReply;
}

#[derive(Serialize, Deserialize)]
struct AskDashboard(ForwardedDashboard);

#[derive(Serialize, Deserialize)]
struct DashboardReply(Option<OwnersAnswer>);

impl PlainMessage for AskDashboard {}

impl PlainMessage for DashboardReply {}

pub struct RoutedDashboards {
    pub router: TaskRouter,
    pub partitions: u16,
    pub deadline: Duration,
}

struct RemoteOwner {
    link: Arc<dyn Link>,
    deadline: Duration,
}

impl DashboardOwners for RoutedDashboards {
    fn of(&self, key: &Key) -> Option<Box<dyn DashboardOwner>> {
        let task = Task::Compute(key.partition(self.partitions));
        let TaskRoute::Remote(link) = self.router.route(&task) else { return None };
        let directory = self.router.directories.borrow();
        let owner = directory_lookup::assignment(&directory, &task)?.owner.as_ref()?;
        let can_answer = directory.cluster_version.has_sections()
            && directory_lookup::not_lost(&directory, Role::Query).any(|node| node.name == *owner)
            && link.state().borrow().peer().is_some();
        can_answer.then(|| Box::new(RemoteOwner { link, deadline: self.deadline }) as _)
    }
}

impl DashboardOwner for RemoteOwner {
    fn overdue(&self) -> BoxFuture<'static, ()> {
        self.link.overdue()
    }

    fn ask(self: Box<Self>, dashboard: ForwardedDashboard) -> BoxFuture<'static, Option<OwnersAnswer>> {
        let request = AskDashboard(dashboard);
        async move { rpc::call::<DashboardRpc>(&*self.link, request, self.deadline).await.ok()?.0 }.boxed()
    }
}

/// The threads that answer. A dashboard's work cannot move between threads, as that of a call must.
pub struct DashboardWorkers {
    service: Arc<QueryService>,
    threads: Vec<Arbiter>,
    next: AtomicUsize,
    places: Semaphore,
}

impl DashboardWorkers {
    pub fn handler(service: Arc<QueryService>) -> Arc<dyn Handler> {
        let threads = (0..super::cores()).map(|_| Arbiter::new()).collect();
        let places = Semaphore::new(ANSWERED_AT_ONCE);
        let workers = Arc::new(Self { service, threads, next: AtomicUsize::new(0), places });
        rpc::serve::<DashboardRpc>(move |asked| workers.clone().answer(asked).map(DashboardReply).boxed())
    }

    async fn answer(self: Arc<Self>, asked: AskDashboard) -> Option<OwnersAnswer> {
        let _place = self.places.try_acquire().ok()?;
        let (mut reply, answer) = oneshot::channel();
        let service = self.service.clone();
        let work = async move || {
            tokio::select! {
                answer = dashboards_http::answer_forwarded(service, asked.0) => drop(reply.send(answer)),
                () = reply.closed() => {}
            }
        };
        let thread = &self.threads[self.next.fetch_add(1, Ordering::Relaxed) % self.threads.len()];
        thread.spawn_fn(move || drop(actix_rt::spawn(work())));
        answer.await.ok().flatten()
    }
}

impl Drop for DashboardWorkers {
    fn drop(&mut self) {
        for thread in &self.threads {
            thread.stop();
        }
    }
}
