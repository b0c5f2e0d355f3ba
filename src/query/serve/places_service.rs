//! A pool of places that no client can fill.
//!
//! Invariant: a client waits first behind its own queries. So only as many of them as it may run are ever ahead of another client's.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::client_turns_service::{ClientTurn, ClientTurns};
use crate::admission::ClientId;

#[derive(Debug)]
pub struct Places {
    turns: ClientTurns,
    all: Arc<Semaphore>,
}

/// Given back when dropped.
#[derive(Debug)]
pub struct PoolPlace {
    turn: Option<ClientTurn>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Places {
    /// There is always one more place than a client may take.
    pub fn new(of_client: usize, of_all: usize) -> Self {
        let all = of_all.max(of_client.max(1).saturating_add(1)).min(Semaphore::MAX_PERMITS);
        Self { turns: ClientTurns::new(of_client), all: Arc::new(Semaphore::new(all)) }
    }

    pub async fn take(&self, client: ClientId) -> PoolPlace {
        self.with_turn(Some(self.turns.take(client).await)).await
    }

    /// As `take`. If `may_pause` gives a time, a client that floods pauses, so that its queue just drains within it.
    pub async fn take_paced(&self, client: ClientId, may_pause: impl FnOnce() -> Option<Duration>) -> PoolPlace {
        let mut turn = self.turns.take(client).await;
        if let Some(within) = may_pause() {
            self.turns.give_way(&mut turn, within).await;
        }
        self.with_turn(Some(turn)).await
    }

    /// For who may take them all.
    pub async fn take_any(&self) -> PoolPlace {
        self.with_turn(None).await
    }

    async fn with_turn(&self, turn: Option<ClientTurn>) -> PoolPlace {
        PoolPlace { turn, _permit: self.all.clone().acquire_owned().await.ok() }
    }
}

impl PoolPlace {
    pub fn is_of_flood(&self) -> bool {
        self.turn.as_ref().is_some_and(ClientTurn::is_of_flood)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};

    use super::*;

    #[tokio::test]
    async fn one_client_leaves_a_place_for_others_and_its_queue_is_not_ahead_of_them() {
        let places = Places::new(1, 1);
        let first = places.take(ClientId(1)).await;
        let mut queued = [(); 3].map(|()| places.take(ClientId(1)).boxed());
        assert!(queued.iter_mut().all(|place| place.now_or_never().is_none()));
        let _spare = places.take(ClientId(2)).now_or_never().expect("a place is left");
        let mut third = places.take(ClientId(3)).boxed();
        assert!(poll!(&mut third).is_pending(), "the pool is bounded");
        drop(first);
        assert!(poll!(&mut queued[0]).is_pending() && poll!(&mut third).is_ready());
    }
}
