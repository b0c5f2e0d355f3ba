//! Restarts an actor after a panic, with a growing back-off if it keeps panicking.
//!
//! Invariant: a supervised actor runs at most once at a time. An actor that ends without a panic is not restarted.
//! A guard in the actor's context notices the panic: unwinding ends the context and drops the guard.

use std::sync::{Arc, Mutex};

use actix::{Actor, Addr, AsyncContext, Context, WrapFuture};
use actix_rt::ArbiterHandle;
use tokio::sync::{oneshot, watch};
use tracing::{error, info};

use super::backoff::Backoff;
use super::clock::instant;
use super::locks::lock;
use super::metrics::Metrics;

/// A supervised actor. Cheap to clone; all clones stand for the same actor.
pub struct Supervised<A: Actor<Context = Context<A>>> {
    inner: Arc<Inner<A>>,
}

struct Inner<A: Actor<Context = Context<A>>> {
    name: String,
    arbiter: ArbiterHandle,
    make: Box<dyn Fn() -> A + Send + Sync>,
    current: Mutex<Option<Addr<A>>>,
    stopped: watch::Sender<bool>,
}

impl<A: Actor<Context = Context<A>>> Clone for Supervised<A> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

/// How an actor ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Panicked,
    Stopped,
}

/// Reports how the actor's context ended, when it is dropped with it.
struct Guard(Option<oneshot::Sender<End>>);

impl Drop for Guard {
    fn drop(&mut self) {
        let end = if std::thread::panicking() { End::Panicked } else { End::Stopped };
        if let Some(ended) = self.0.take() {
            // Fails only if the arbiter has ended, and the restart loop with it.
            let _ = ended.send(end);
        }
    }
}

impl<A: Actor<Context = Context<A>>> Supervised<A> {
    /// Starts the actor that `make` makes in `arbiter`, and restarts it after every panic.
    pub fn start(
        arbiter: ArbiterHandle,
        name: String,
        backoff: Backoff,
        metrics: Metrics,
        make: impl Fn() -> A + Send + Sync + 'static,
    ) -> Self {
        let inner = Inner {
            name,
            arbiter: arbiter.clone(),
            make: Box::new(make),
            current: Mutex::new(None),
            stopped: watch::Sender::new(false),
        };
        let supervised = Self { inner: Arc::new(inner) };
        let ended = supervised.launch();
        arbiter.spawn(supervised.clone().keep_alive(ended, backoff, metrics));
        supervised
    }

    /// `None` while the actor waits to be restarted, and once it has ended.
    pub fn addr(&self) -> Option<Addr<A>> {
        lock(&self.inner.current).clone().filter(Addr::connected)
    }

    /// Ends the supervision. The actor ends once no other part has its address.
    pub fn stop(&self) {
        self.inner.stopped.send_replace(true);
        lock(&self.inner.current).take();
    }

    fn launch(&self) -> oneshot::Receiver<End> {
        let (sender, ended) = oneshot::channel();
        let guard = Guard(Some(sender));
        let inner = self.inner.clone();
        let mut stopped = self.inner.stopped.subscribe();
        let addr = A::start_in_arbiter(&self.inner.arbiter, move |context| {
            // Moved in before `make` runs, so that a panic in `make` is noticed, too.
            let guard = guard;
            let actor = (inner.make)();
            let watching = async move {
                let _guard = guard;
                // Fails only if the sender is gone, which means the same as stopped.
                let _ = stopped.wait_for(|stopped| *stopped).await;
            };
            context.spawn(watching.into_actor(&actor));
            actor
        });
        *lock(&self.inner.current) = Some(addr);
        ended
    }

    async fn keep_alive(self, mut ended: oneshot::Receiver<End>, backoff: Backoff, metrics: Metrics) {
        let name = self.inner.name.as_str();
        let mut stopped = self.inner.stopped.subscribe();
        let mut failures = 0;
        loop {
            let started = instant();
            let end = ended.await.unwrap_or(End::Stopped);
            lock(&self.inner.current).take();
            if end == End::Stopped || *stopped.borrow() {
                return;
            }
            // An actor that ran for longer than the longest back-off had recovered.
            failures = if started.elapsed() > backoff.most.duration() { 1 } else { failures + 1 };
            let wait = backoff.delay(failures);
            error!(actor = name, failures, wait_ms = wait.0, "actor panicked, restarting it after a back-off");
            metrics.actor_restarts.inc();
            tokio::select! {
                () = tokio::time::sleep(wait.duration()) => {}
                _ = stopped.wait_for(|stopped| *stopped) => return,
            }
            ended = self.launch();
            if *stopped.borrow() {
                // `stop` was called between the back-off and the launch, and found no address to drop.
                lock(&self.inner.current).take();
                return;
            }
            info!(actor = name, "actor restarted");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::units::Millis;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use actix::{Handler, Message};

    struct Fragile(u32);

    impl Actor for Fragile {
        type Context = Context<Self>;
    }

    #[derive(Message)]
    #[rtype(result = "u32")]
    struct WhichLife;

    #[derive(Message)]
    #[rtype(result = "()")]
    struct Die;

    impl Handler<WhichLife> for Fragile {
        type Result = u32;

        fn handle(&mut self, _: WhichLife, _: &mut Context<Self>) -> u32 {
            self.0
        }
    }

    impl Handler<Die> for Fragile {
        type Result = ();

        fn handle(&mut self, _: Die, _: &mut Context<Self>) {
            panic!("asked to die");
        }
    }

    const BACKOFF: Backoff = Backoff { first: Millis(2), most: Millis(20) };

    fn supervise(metrics: &Metrics, dies_at_birth: &'static [u32]) -> Supervised<Fragile> {
        let lives = AtomicU32::new(0);
        Supervised::start(actix_rt::Arbiter::current(), "fragile".into(), BACKOFF, metrics.clone(), move || {
            let life = lives.fetch_add(1, Ordering::Relaxed);
            assert!(!dies_at_birth.contains(&life), "dies at birth");
            Fragile(life)
        })
    }

    async fn life(supervised: &Supervised<Fragile>) -> u32 {
        loop {
            if let Some(addr) = supervised.addr()
                && let Ok(life) = addr.send(WhichLife).await
            {
                return life;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[actix_rt::test]
    async fn an_actor_that_panics_in_a_handler_is_started_again_and_found() {
        let metrics = Metrics::default();
        let supervised = supervise(&metrics, &[]);
        for expected in 0..3 {
            assert_eq!(life(&supervised).await, expected);
            let recipient = supervised.addr().expect("it is alive").recipient::<Die>();
            assert!(recipient.send(Die).await.is_err());
            assert!(!recipient.connected());
        }
        assert_eq!(life(&supervised).await, 3);
        assert_eq!(metrics.actor_restarts.get(), 3);
    }

    #[actix_rt::test]
    async fn an_actor_that_cannot_even_be_made_is_tried_again() {
        let metrics = Metrics::default();
        let supervised = supervise(&metrics, &[0, 1]);
        assert_eq!(life(&supervised).await, 2);
        assert_eq!(metrics.actor_restarts.get(), 2);
    }

    #[actix_rt::test]
    async fn a_stopped_supervisor_lets_its_actor_end_and_does_not_start_it_again() {
        let metrics = Metrics::default();
        let supervised = supervise(&metrics, &[]);
        assert_eq!(life(&supervised).await, 0);
        let weak = supervised.addr().expect("it is alive").downgrade();
        supervised.stop();
        assert!(supervised.addr().is_none());
        while weak.upgrade().is_some_and(|addr| addr.connected()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(BACKOFF.most.duration()).await;
        assert!(supervised.addr().is_none());
        assert_eq!(metrics.actor_restarts.get(), 0);
    }
}
