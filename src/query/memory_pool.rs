//! What large queries may take of the process's memory budget. Pure.
//!
//! All that the process holds counts against the budget, whoever holds it: results, caches, rows on their way and unread answers. So
//! queries get what is left, and nothing else ever waits for them.
//!
//! Invariant: one query, the *first*, may always grow to its own limits. Another grows only if the pool has room for that, too. So queries
//! never wait for each other in a circle, and only the first can exceed the pool.

use std::collections::BTreeMap;

use crate::admission::ClientId;

/// A later claim has a higher one.
pub type ClaimId = u64;

#[derive(Debug, Clone, Copy)]
struct Claim {
    client: ClientId,
    bytes: usize,
}

#[derive(Debug)]
pub struct MemoryPool {
    size: usize,
    /// The most that one query holds.
    query_bytes: usize,
    claims: BTreeMap<ClaimId, Claim>,
    next: ClaimId,
    first: ClaimId,
    /// The least that the process has held since it had no claims.
    base_bytes: usize,
}

impl MemoryPool {
    pub fn new(size: usize, query_bytes: usize) -> Self {
        Self { size, query_bytes, claims: BTreeMap::new(), next: 0, first: 0, base_bytes: 0 }
    }

    /// Adds a claim of no bytes.
    pub fn join(&mut self, client: ClientId) -> ClaimId {
        let id = self.next;
        self.next += 1;
        if self.claims.is_empty() {
            self.first = id;
            self.base_bytes = usize::MAX;
        }
        self.claims.insert(id, Claim { client, bytes: 0 });
        id
    }

    /// `resident_bytes`: what the process holds now. False: the query must wait.
    pub fn try_grow(&mut self, id: ClaimId, bytes: usize, resident_bytes: usize) -> bool {
        self.base_bytes = self.base_bytes.min(resident_bytes);
        let held = |id| self.claims.get(&id).map_or(0, |claim| claim.bytes);
        let more = bytes.saturating_sub(held(id));
        let kept_for_first = self.query_bytes.saturating_sub(held(self.first));
        // What was granted may not be resident yet.
        let granted = self.claims.values().map(|claim| claim.bytes).fold(self.base_bytes, usize::saturating_add);
        let needed = resident_bytes.max(granted).saturating_add(kept_for_first).saturating_add(more);
        let fits = id == self.first || more == 0 || needed <= self.size;
        if let Some(claim) = self.claims.get_mut(&id).filter(|_| fits) {
            claim.bytes += more;
        }
        fits
    }

    /// Another client's query is first next, so that no client's queue holds up the others.
    pub fn leave(&mut self, id: ClaimId) {
        let Some(ended) = self.claims.remove(&id).filter(|_| id == self.first) else { return };
        let next = self.claims.iter().min_by_key(|(id, claim)| (claim.client == ended.client, **id));
        self.first = next.map_or(id, |(id, _)| *id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i6_queries_get_what_all_else_leaves_and_the_first_is_never_held_up() {
        let mut pool = MemoryPool::new(1_000, 300);
        let [first, second, third] = [1, 1, 1].map(|client| pool.join(ClientId(client)));
        assert!(pool.try_grow(first, 100, 400) && pool.try_grow(second, 200, 400));
        assert!(!pool.try_grow(third, 101, 400), "what was granted counts before it is resident");
        assert!(!pool.try_grow(third, 100, 701), "results have grown");
        assert!(pool.try_grow(third, 100, 700));
        assert!(pool.try_grow(first, 300, 5_000));
    }

    #[test]
    fn i6_a_client_waits_for_one_query_of_another_however_many_that_has() {
        let mut pool = MemoryPool::new(0, 300);
        let [first, queued, other] = [1, 1, 2].map(|client| pool.join(ClientId(client)));
        assert!(!pool.try_grow(other, 1, 0));
        pool.leave(first);
        assert!(pool.try_grow(other, 300, 0) && !pool.try_grow(queued, 1, 0));
        pool.leave(other);
        assert!(pool.try_grow(queued, 300, 0));
    }
}
