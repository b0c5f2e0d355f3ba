//! Lets each client run only a few expensive queries at a time. Its others wait behind them, and before nobody else's.
//!
//! Invariant: a client is remembered only while one of its queries has a turn or waits for one.

use std::sync::{Arc, Mutex};

use hashbrown::HashMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::admission::ClientId;
use crate::runtime::locks::lock;

/// A page asks fewer queries at once.
const FLOOD_QUERIES: usize = 16;

type Queues = Arc<Mutex<HashMap<ClientId, (Arc<Semaphore>, usize)>>>;

#[derive(Debug)]
pub struct ClientTurns {
    at_once: usize,
    /// With the number of queries that are in each.
    queues: Queues,
}

/// A query's place in its client's queue, until it is dropped.
#[derive(Debug)]
pub struct ClientTurn {
    permit: Option<OwnedSemaphorePermit>,
    client: ClientId,
    queues: Queues,
}

impl ClientTurns {
    pub fn new(at_once: usize) -> Self {
        Self { at_once: at_once.clamp(1, Semaphore::MAX_PERMITS), queues: Queues::default() }
    }

    pub async fn take(&self, client: ClientId) -> ClientTurn {
        let queue = {
            let mut queues = lock(&self.queues);
            let (queue, queries) = queues.entry(client).or_insert_with(|| (Arc::new(Semaphore::new(self.at_once)), 0));
            *queries += 1;
            queue.clone()
        };
        // Made before the wait, so that a query that is cancelled leaves the queue, too.
        let mut turn = ClientTurn { permit: None, client, queues: self.queues.clone() };
        turn.permit = queue.acquire_owned().await.ok();
        turn
    }
}

impl ClientTurn {
    /// Do many more queries of its client wait? Then this one should keep to one core: its client gains little by more, and others lose them.
    pub fn is_of_flood(&self) -> bool {
        lock(&self.queues).get(&self.client).is_some_and(|(_, queries)| *queries > FLOOD_QUERIES)
    }
}

impl Drop for ClientTurn {
    fn drop(&mut self) {
        let mut queues = lock(&self.queues);
        let (_, queries) = queues.get_mut(&self.client).expect("a client with a query in its queue is remembered");
        *queries -= 1;
        if *queries == 0 {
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
}
