//! Memory that waits for clients: requests that they are sending, their prepared statements, and answers that they have not read.
//!
//! Invariant: at most the budget and a spare half of it are reserved. Of the spare a client gets no more than stays free, so none
//! can fill it. A client is remembered only while it has a reservation.

use std::sync::{Arc, Mutex};

use hashbrown::HashMap;
use holdfast_runtime::locks::lock;

use crate::admission::ClientId;

#[derive(Debug, Clone)]
pub struct ClientBytes(Arc<Mutex<ReservedBytes>>);

#[derive(Debug)]
struct ReservedBytes {
    budget: usize,
    all: usize,
    of_client: HashMap<ClientId, usize>,
}

/// Given back when dropped.
#[derive(Debug)]
pub struct ClientReservation {
    pool: ClientBytes,
    client: ClientId,
    bytes: usize,
}

impl ClientBytes {
    pub fn new(budget: usize) -> Self {
        Self(Arc::new(Mutex::new(ReservedBytes { budget, all: 0, of_client: HashMap::new() })))
    }

    /// `None`: too much is reserved. What is larger than the budget gets all of it, so that it can succeed at all.
    pub fn try_reserve(&self, client: ClientId, bytes: usize) -> Option<ClientReservation> {
        let mut reservation = self.nothing(client);
        reservation.try_grow_to(bytes).then_some(reservation)
    }

    pub fn nothing(&self, client: ClientId) -> ClientReservation {
        ClientReservation { pool: self.clone(), client, bytes: 0 }
    }

    pub fn reserved_bytes(&self) -> usize {
        lock(&self.0).all
    }
}

impl ClientReservation {
    pub fn try_grow_to(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes {
            return true;
        }
        let mut pool = lock(&self.pool.0);
        let more = bytes.min(pool.budget) - self.bytes;
        let all = pool.all + more;
        let own = pool.of_client.get(&self.client).map_or(more, |own| own + more);
        let fits = all <= pool.budget || all + own <= pool.budget + pool.budget / 2;
        if fits && more > 0 {
            pool.all = all;
            pool.of_client.insert(self.client, own);
            self.bytes += more;
        }
        fits
    }

    pub fn try_resize(&mut self, bytes: usize) -> bool {
        self.shrink_to(bytes);
        self.try_grow_to(bytes)
    }

    fn shrink_to(&mut self, bytes: usize) {
        let freed = self.bytes.saturating_sub(bytes);
        if freed == 0 {
            return;
        }
        self.bytes = bytes;
        let mut pool = lock(&self.pool.0);
        pool.all -= freed;
        let own = pool.of_client.get_mut(&self.client).expect("a client with a reservation is remembered");
        *own -= freed;
        if *own == 0 {
            pool.of_client.remove(&self.client);
        }
    }
}

impl Drop for ClientReservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i6_a_client_may_take_the_budget_and_others_still_get_some() {
        let pool = ClientBytes::new(1_000);
        let all = pool.try_reserve(ClientId(1), 5_000).expect("what is larger than all gets all");
        assert!(pool.try_reserve(ClientId(1), 1).is_none());
        assert!(pool.try_reserve(ClientId(2), 251).is_none());
        let others = [(2, 250), (3, 125), (4, 62)].map(|(client, bytes)| pool.try_reserve(ClientId(client), bytes));
        assert!(others.iter().all(Option::is_some));
        assert_eq!(pool.reserved_bytes(), 1_437);
        drop((all, others));
        assert!(pool.reserved_bytes() == 0 && lock(&pool.0).of_client.is_empty());
    }
}
