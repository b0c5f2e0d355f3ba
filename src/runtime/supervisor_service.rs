//! Supervises the partition tasks of one kind in this process, such as its gates: an actor for each assigned partition,
//! spread over a few threads.
//!
//! Invariant: a partition has at most one actor here that takes new work, and a look-up finds the one that is alive.
//! Each actor has an epoch of its own, above those of the actors before it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use actix::{Actor, Addr, Context, MailboxError};
use actix_rt::Arbiter;
use futures::future::{BoxFuture, join_all};
use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::id::{Epoch, PartitionId};
use serde::Serialize;
use tokio::time::timeout;

use super::backoff::Backoff;
use super::locks::{read, write};
use super::metrics::Metrics;
use super::posted_report::PostedReport;
use super::supervised_actor::Supervised;

/// An actor that works on a message for longer is reported as busy.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(1);

/// What one kind of partition task adds to its supervision.
pub trait PartitionTask: Send + Sync + 'static {
    type Actor: Actor<Context = Context<Self::Actor>>;
    type Report: Clone + Send + 'static;

    /// In logs, before the partition's number.
    const NAME: &'static str;

    /// Makes an actor; `thread` is the index of the thread that it will run on.
    fn actor(&self, partition: PartitionId, epoch: Epoch, thread: usize) -> Self::Actor;

    /// Resolves once the actor has finished its work. `is_replaced`: the partition has a newer owner already, which
    /// fences this actor's writes.
    fn stop(actor: Addr<Self::Actor>, is_replaced: bool) -> BoxFuture<'static, Result<(), MailboxError>>;

    fn observe(actor: Addr<Self::Actor>) -> BoxFuture<'static, Result<Self::Report, MailboxError>>;

    /// Where this actor leaves its report.
    fn posted(actor: &Self::Actor) -> PostedReport<Self::Report>;

    /// Resolves once work has ended that goes on after its actors have stopped.
    fn ended(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Called for every thread when partitions come or go.
    fn set_thread_load(&self, _thread: usize, _partitions: usize) {}

    /// Called when a partition was taken away from this process.
    fn released(&self, _partition: PartitionId) {}
}

/// How the actors run.
pub struct Supervision {
    pub threads: u16,
    /// Between a crash and the restart.
    pub restart: Backoff,
    pub metrics: Metrics,
}

type Assigned<A> = BTreeMap<PartitionId, AssignedTask<A>>;

struct AssignedTask<A: Actor<Context = Context<A>>> {
    /// Of the assignment's first actor.
    epoch: ActorEpoch,
    actor: Supervised<A>,
}

impl<A: Actor<Context = Context<A>>> Clone for AssignedTask<A> {
    fn clone(&self) -> Self {
        Self { epoch: self.epoch, actor: self.actor.clone() }
    }
}

/// Finds the actors of this process. Made before their supervisor is; empty where there is none.
pub struct LocalTasks<A: Actor<Context = Context<A>>> {
    assigned: Arc<RwLock<Assigned<A>>>,
}

impl<A: Actor<Context = Context<A>>> Clone for LocalTasks<A> {
    fn clone(&self) -> Self {
        Self { assigned: self.assigned.clone() }
    }
}

impl<A: Actor<Context = Context<A>>> Default for LocalTasks<A> {
    fn default() -> Self {
        Self { assigned: Arc::default() }
    }
}

impl<A: Actor<Context = Context<A>>> LocalTasks<A> {
    /// `None`: the partition is not here, or its actor waits to be restarted.
    pub fn find(&self, partition: PartitionId) -> Option<Addr<A>> {
        read(&self.assigned).get(&partition)?.actor.addr()
    }
}

/// The reports of all partition tasks of one kind, in the order of their partitions.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TaskReports<R> {
    pub running: Vec<R>,
    /// Their actors crashed and wait to be restarted.
    pub restarting: Vec<PartitionId>,
    /// Their actors work on a long message.
    pub busy: Vec<PartitionId>,
}

impl<R> Default for TaskReports<R> {
    fn default() -> Self {
        Self { running: Vec::new(), restarting: Vec::new(), busy: Vec::new() }
    }
}

/// The supervisor of one kind of partition task. Its threads end with it.
pub struct Supervisor<T: PartitionTask> {
    task: Arc<T>,
    threads: Vec<Arbiter>,
    restart: Backoff,
    metrics: Metrics,
    tasks: LocalTasks<T::Actor>,
    /// Of each partition's latest actor.
    posted: Arc<RwLock<PostedReports<T::Report>>>,
}

/// With the epoch of the actor's assignment.
type PostedReports<R> = BTreeMap<PartitionId, (ActorEpoch, PostedReport<R>)>;

impl<T: PartitionTask> Supervisor<T> {
    /// `tasks` finds the actors that this supervisor starts.
    pub fn start(task: T, supervision: Supervision, tasks: LocalTasks<T::Actor>) -> Arc<Self> {
        let Supervision { threads, restart, metrics } = supervision;
        let threads: Vec<Arbiter> = (0..threads.max(1)).map(|_| Arbiter::new()).collect();
        for (number, thread) in threads.iter().enumerate() {
            thread.spawn(super::watchdog_service::watch_thread(format!("{} thread {number}", T::NAME)));
        }
        Arc::new(Self { task: Arc::new(task), threads, restart, metrics, tasks, posted: Arc::default() })
    }

    /// Gives a partition to this process. An actor that has it under an earlier epoch is stopped beside the new one.
    pub fn assign(&self, partition: PartitionId, epoch: ActorEpoch) {
        let assigned = AssignedTask { epoch, actor: self.supervise(partition, epoch) };
        if let Some(previous) = self.change(|tasks| tasks.insert(partition, assigned)) {
            self.threads[self.thread(partition)].spawn(stop::<T>(previous, true));
        }
    }

    /// Takes a partition away, if it is here under this epoch. The future must be run to its end: it resolves once the
    /// actor has stopped. Until then messages find it: queries get their answers, and clients learn what became of their rows.
    /// May be called again, with `is_replaced`, while the first call is under way.
    pub fn unassign(
        self: &Arc<Self>,
        partition: PartitionId,
        epoch: ActorEpoch,
        is_replaced: bool,
    ) -> BoxFuture<'static, ()> {
        let assigned = read(&self.tasks.assigned).get(&partition).filter(|task| task.epoch == epoch).cloned();
        let supervisor = self.clone();
        Box::pin(async move {
            if let Some(assigned) = assigned {
                stop::<T>(assigned, is_replaced).await;
                supervisor.remove(partition, epoch);
            }
        })
    }

    /// Takes all partitions away; resolves once their actors have stopped.
    pub async fn stop(&self) {
        let assigned = std::mem::take(&mut *write(&self.tasks.assigned));
        join_all(assigned.into_values().map(|task| stop::<T>(task, false))).await;
        self.task.ended().await;
    }

    /// The reports of all actors that are at rest or answer in time.
    pub async fn observe(&self) -> TaskReports<T::Report> {
        let mut asked = Vec::new();
        let ask = |actor: Option<Addr<T::Actor>>| timeout(OBSERVE_TIMEOUT, async { T::observe(actor?).await.ok() });
        let look = |(partition, task): (&PartitionId, &AssignedTask<T::Actor>)| {
            let posted = read(&self.posted);
            let report = posted.get(partition).filter(|(epoch, _)| *epoch == task.epoch).and_then(|(_, it)| it.read());
            if report.is_none() {
                asked.push(ask(task.actor.addr()));
            }
            (*partition, report)
        };
        let found: Vec<_> = read(&self.tasks.assigned).iter().map(look).collect();
        let mut answers = join_all(asked).await.into_iter();
        let mut reports = TaskReports { running: Vec::with_capacity(found.len()), ..TaskReports::default() };
        for (partition, posted) in found {
            match if posted.is_some() { Ok(posted) } else { answers.next().expect("its actor was asked") } {
                Ok(Some(report)) => reports.running.push(report),
                Ok(None) => reports.restarting.push(partition),
                Err(_) => reports.busy.push(partition),
            }
        }
        reports
    }

    fn thread(&self, partition: PartitionId) -> usize {
        usize::from(partition.0) % self.threads.len()
    }

    fn supervise(&self, partition: PartitionId, epoch: ActorEpoch) -> Supervised<T::Actor> {
        let (task, thread, restarts) = (self.task.clone(), self.thread(partition), AtomicU32::new(0));
        let (name, posted) = (format!("{} {partition}", T::NAME), self.posted.clone());
        Supervised::start(self.threads[thread].handle(), name, self.restart, self.metrics.clone(), move || {
            let own = epoch.restarted(restarts.fetch_add(1, Ordering::Relaxed));
            let actor = task.actor(partition, own.number(), thread);
            write(&posted).insert(partition, (epoch, T::posted(&actor)));
            actor
        })
    }

    fn remove(&self, partition: PartitionId, epoch: ActorEpoch) -> Option<AssignedTask<T::Actor>> {
        self.change(|tasks| {
            tasks.get(&partition).filter(|task| task.epoch == epoch)?;
            self.task.released(partition);
            tasks.remove(&partition)
        })
    }

    /// Changes the assigned tasks and counts them again.
    fn change<R>(&self, change: impl FnOnce(&mut Assigned<T::Actor>) -> R) -> R {
        let mut assigned = write(&self.tasks.assigned);
        let result = change(&mut assigned);
        for thread in 0..self.threads.len() {
            let partitions = assigned.keys().filter(|partition| self.thread(**partition) == thread).count();
            self.task.set_thread_load(thread, partitions);
        }
        result
    }
}

async fn stop<T: PartitionTask>(task: AssignedTask<T::Actor>, is_replaced: bool) {
    if let Some(actor) = task.actor.addr() {
        // If it crashes while it stops, the next owner does what is left.
        let _ = T::stop(actor, is_replaced).await;
    }
    task.actor.stop();
}

impl<T: PartitionTask> Drop for Supervisor<T> {
    fn drop(&mut self) {
        for thread in &self.threads {
            thread.stop();
        }
    }
}
