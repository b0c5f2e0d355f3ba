//! What large queries may take of the process's memory budget. Pure.
//!
//! All that the process holds counts against the budget, whoever holds it: results, caches, rows on their way and unread answers. So
//! queries get what is left, and nothing else ever waits for them.
//!
//! Invariant: no query grows beyond the budget. One query, the *first*, may take all that is left of it. Another grows only if the pool has
//! room for the first's limits, too. So queries never wait for each other in a circle.

use std::collections::BTreeMap;

use crate::admission::ClientId;

/// A later claim has a higher one.
pub type ClaimId = u64;

/// Each is what the whole process may hold once a query has grown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolLimits {
    /// For queries beside the first.
    pub shared_bytes: usize,
    /// For the first. `None`: the operator has set limits that do not fit the budget.
    pub most_bytes: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimOutcome {
    Granted,
    /// Until other queries have ended.
    Wait,
    /// It is the first, so no other query has to end before it.
    BudgetUsedUp,
}

#[derive(Debug, Clone, Copy)]
struct Claim {
    client: ClientId,
    bytes: usize,
}

#[derive(Debug)]
pub struct MemoryPool {
    limits: PoolLimits,
    /// The most that one query holds.
    query_bytes: usize,
    claims: BTreeMap<ClaimId, Claim>,
    next: ClaimId,
    first: ClaimId,
    /// The least that the process has held since it had no claims.
    base_bytes: usize,
}

impl MemoryPool {
    pub fn new(limits: PoolLimits, query_bytes: usize) -> Self {
        Self { limits, query_bytes, claims: BTreeMap::new(), next: 0, first: 0, base_bytes: 0 }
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

    /// `resident_bytes`: what the process holds now.
    pub fn try_grow(&mut self, id: ClaimId, bytes: usize, resident_bytes: usize) -> ClaimOutcome {
        self.base_bytes = self.base_bytes.min(resident_bytes);
        let held = |id| self.claims.get(&id).map_or(0, |claim| claim.bytes);
        let more = bytes.saturating_sub(held(id));
        let kept_for_first = self.query_bytes.saturating_sub(held(self.first));
        // What was granted may not be resident yet.
        let granted = self.claims.values().map(|claim| claim.bytes).fold(self.base_bytes, usize::saturating_add);
        let needed = resident_bytes.max(granted).saturating_add(more);
        if more > 0 && id == self.first && self.limits.most_bytes.is_some_and(|most| needed > most) {
            return ClaimOutcome::BudgetUsedUp;
        }
        if more > 0 && id != self.first && needed.saturating_add(kept_for_first) > self.limits.shared_bytes {
            return ClaimOutcome::Wait;
        }
        if let Some(claim) = self.claims.get_mut(&id) {
            claim.bytes += more;
        }
        ClaimOutcome::Granted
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
    use super::ClaimOutcome::{BudgetUsedUp, Granted, Wait};
    use super::*;

    #[test]
    fn i6_queries_get_what_all_else_leaves_and_not_even_the_first_exceeds_the_budget() {
        let mut pool = MemoryPool::new(PoolLimits { shared_bytes: 1_000, most_bytes: Some(1_200) }, 300);
        let [first, second, third] = [1, 1, 1].map(|client| pool.join(ClientId(client)));
        assert_eq!([pool.try_grow(first, 100, 400), pool.try_grow(second, 200, 400)], [Granted; 2]);
        assert_eq!(pool.try_grow(third, 101, 400), Wait, "what was granted counts before it is resident");
        assert_eq!(pool.try_grow(third, 100, 701), Wait, "results have grown");
        assert_eq!(pool.try_grow(third, 100, 700), Granted);
        assert_eq!(pool.try_grow(first, 300, 1_001), BudgetUsedUp);
        assert_eq!(pool.try_grow(first, 300, 1_000), Granted);
    }

    #[test]
    fn i6_a_client_waits_for_one_query_of_another_however_many_that_has() {
        let mut pool = MemoryPool::new(PoolLimits { shared_bytes: 0, most_bytes: None }, 300);
        let [first, queued, other] = [1, 1, 2].map(|client| pool.join(ClientId(client)));
        assert_eq!(pool.try_grow(other, 1, 0), Wait);
        pool.leave(first);
        assert_eq!([pool.try_grow(other, 300, 0), pool.try_grow(queued, 1, 0)], [Granted, Wait]);
        pool.leave(other);
        assert_eq!(pool.try_grow(queued, 300, 0), Granted);
    }
}
