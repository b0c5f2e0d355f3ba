//! Lets each client run only a few expensive queries at a time. Its others wait behind them, and before nobody else's.
//!
//! Invariant: a client is remembered only while one of its queries has a turn or waits for one.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use crate::admission::ClientId;

/// A client with more expensive queries than this is flooding. A page asks fewer at once.
const FLOOD_QUERIES: usize = 16;
/// A flood's pause is up to so many times as long as its last query.
const PAUSE_FACTOR: u32 = 3;

type Queues = Arc<Mutex<HashMap<ClientId, ClientQueue>>>;

#[derive(Debug)]
pub struct ClientTurns {
    at_once: usize,
    queues: Queues,
}

#[derive(Debug)]
struct ClientQueue {
    turns: Arc<Semaphore>,
    /// Those that have a turn, or wait for one.
    queries: usize,
    /// How long the last turn was held, without its pause.
    took: Duration,
}

/// A query's place in its client's queue, until it is dropped.
#[derive(Debug)]
pub struct ClientTurn {
    permit: Option<OwnedSemaphorePermit>,
    began: Option<Instant>,
    client: ClientId,
    queues: Queues,
}

impl ClientTurns {
    pub fn new(at_once: usize) -> Self {
        Self { at_once: at_once.clamp(1, Semaphore::MAX_PERMITS), queues: Queues::default() }
    }

    pub async fn take(&self, client: ClientId) -> ClientTurn {
        let turns = {
            let mut queues = lock(&self.queues);
            let new =
                || ClientQueue { turns: Arc::new(Semaphore::new(self.at_once)), queries: 0, took: Duration::ZERO };
            let queue = queues.entry(client).or_insert_with(new);
            queue.queries += 1;
            queue.turns.clone()
        };
        // Made before the wait, so that a query that is cancelled leaves the queue, too.
        let mut turn = ClientTurn { permit: None, began: None, client, queues: self.queues.clone() };
        turn.permit = turns.acquire_owned().await.ok();
        turn.began = Some(instant());
        turn
    }

    /// Pauses if the client floods, but only so long that its queue would still drain `within` this time.
    pub async fn give_way(&self, turn: &mut ClientTurn, within: Duration) {
        let pause = lock(&self.queues).get(&turn.client).and_then(|queue| queue.pause(self.at_once, within));
        if let Some(pause) = pause {
            turn.began = None;
            sleep(pause).await;
            turn.began = Some(instant());
        }
    }
}

impl ClientQueue {
    fn is_flood(&self) -> bool {
        self.queries > FLOOD_QUERIES
    }

    fn pause(&self, at_once: usize, within: Duration) -> Option<Duration> {
        let for_each = within / u32::try_from(self.queries.div_ceil(at_once)).ok()?;
        Some(for_each.checked_sub(self.took)?.min(self.took * PAUSE_FACTOR)).filter(|_| self.is_flood())
    }
}

impl ClientTurn {
    /// Does its client flood? Then the query should keep to one core.
    pub fn is_of_flood(&self) -> bool {
        lock(&self.queues).get(&self.client).is_some_and(ClientQueue::is_flood)
    }
}

impl Drop for ClientTurn {
    fn drop(&mut self) {
        let mut queues = lock(&self.queues);
        let queue = queues.get_mut(&self.client).expect("a client with a query in its queue is remembered");
        queue.took = self.began.map_or(queue.took, |began| instant() - began);
        queue.queries -= 1;
        if queue.queries == 0 {
            queues.remove(&self.client);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};

    use super::*;

    #[tokio::test]
    async fn i6_a_client_waits_behind_its_own_queries_alone_and_is_forgotten_after_them() {
        let turns = ClientTurns::new(1);
        let first = turns.take(ClientId(1)).await;
        let mut second = turns.take(ClientId(1)).boxed();
        assert!(poll!(&mut second).is_pending());
        assert!(turns.take(ClientId(1)).now_or_never().is_none(), "and this one is cancelled");
        assert!(turns.take(ClientId(2)).now_or_never().is_some());
        drop(first);
        drop(second.await);
        assert!(lock(&turns.queues).is_empty());
    }

    #[tokio::test]
    async fn a_client_floods_while_many_of_its_queries_wait() {
        let turns = ClientTurns::new(1);
        let (first, other) = (turns.take(ClientId(1)).await, turns.take(ClientId(2)).await);
        let mut waiting: Vec<_> = (0..FLOOD_QUERIES).map(|_| turns.take(ClientId(1)).boxed()).collect();
        assert!(waiting.iter_mut().all(|turn| turn.now_or_never().is_none()));
        assert_eq!((first.is_of_flood(), other.is_of_flood()), (true, false));
        waiting.pop();
        assert!(!first.is_of_flood());
    }

    #[test]
    fn only_a_flood_pauses_and_never_so_long_that_its_queries_time_out() {
        let pause_ms = |queries, at_once| {
            let queue = ClientQueue { turns: Arc::new(Semaphore::new(0)), queries, took: Duration::from_millis(40) };
            queue.pause(at_once, Duration::from_secs(8)).map(|pause| pause.as_millis())
        };
        assert_eq!([16, 17, 100, 256].map(|queries| pause_ms(queries, 1)), [None, Some(120), Some(40), None]);
        assert_eq!(pause_ms(200, 2), Some(40));
    }
}
