//! Slots that queries hold while they run. A semaphore with limits for each client.
//!
//! Invariant: a slot is released once, when its permit is dropped.

use std::sync::Mutex;

use holdfast_runtime::locks::lock;

use crate::admission::{AdmissionLimits, ClientId, QueryAdmission, QueryRefusal};

/// The slots of a process, shared by all its queries.
#[derive(Debug)]
pub struct QuerySlots(Mutex<QueryAdmission>);

/// An acquired slot.
#[derive(Debug)]
pub struct Permit<'a> {
    slots: &'a QuerySlots,
    client: ClientId,
}

/// A slot that a query acquires when it first needs one.
#[derive(Debug)]
pub struct LazyPermit<'a> {
    slots: &'a QuerySlots,
    client: ClientId,
    permit: Mutex<Option<Permit<'a>>>,
}

impl QuerySlots {
    pub fn new(limits: AdmissionLimits) -> Self {
        Self(Mutex::new(QueryAdmission::new(limits)))
    }

    pub fn acquire(&self, client: ClientId, now_ms: i64) -> Result<Permit<'_>, QueryRefusal> {
        let client = lock(&self.0).admit(client, now_ms)?;
        Ok(Permit { slots: self, client })
    }

    pub fn was_shared_since(&self, since_ms: i64) -> bool {
        lock(&self.0).was_shared_since(since_ms)
    }

    pub fn lazy_permit(&self, client: ClientId) -> LazyPermit<'_> {
        LazyPermit { slots: self, client, permit: Mutex::default() }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        lock(&self.slots.0).release(self.client);
    }
}

impl LazyPermit<'_> {
    pub fn acquire(&self, now_ms: i64) -> Result<(), QueryRefusal> {
        let mut permit = lock(&self.permit);
        if permit.is_none() {
            *permit = Some(self.slots.acquire(self.client, now_ms)?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    #[test]
    fn a_query_acquires_one_slot_however_often_it_asks_and_releases_it() {
        let slots = QuerySlots::new(AdmissionLimits::for_hot(&Settings { hot_in_flight: 1, ..Settings::for_tests() }));
        let (one, two) = (slots.lazy_permit(ClientId(1)), slots.lazy_permit(ClientId(2)));
        assert!((0..3).all(|_| one.acquire(0).is_ok()));
        assert!(two.acquire(0).is_err_and(|refusal| refusal.reason.contains("hot")));
        drop(one);
        assert_eq!(two.acquire(0), Ok(()));
    }
}
