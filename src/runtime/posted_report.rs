//! Where an actor leaves its report when it comes to rest, so that observers need not wake it.
//!
//! Invariant: a posted report is the one that the actor would give now. An actor withdraws it before it changes or ends.

use std::sync::{Arc, Mutex};

use super::locks::lock;

/// An actor with work comes to rest many times a second, and nobody would read most of those reports.
const POSTS_PER_READ: u8 = 3;

/// Clones stand for the same place.
#[derive(Clone)]
pub struct PostedReport<R>(Arc<Mutex<Posting<R>>>);

struct Posting<R> {
    report: Option<R>,
    posts_left: u8,
}

impl<R> Default for PostedReport<R> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Posting { report: None, posts_left: 0 })))
    }
}

impl<R: Clone> PostedReport<R> {
    /// `None`: ask the actor.
    pub fn read(&self) -> Option<R> {
        let mut posting = lock(&self.0);
        posting.posts_left = POSTS_PER_READ;
        posting.report.clone()
    }

    pub fn withdraw(&self) {
        lock(&self.0).report = None;
    }

    pub fn is_wanted(&self) -> bool {
        lock(&self.0).posts_left > 0
    }

    pub fn post(&self, report: R) {
        let mut posting = lock(&self.0);
        *posting = Posting { report: Some(report), posts_left: posting.posts_left.saturating_sub(1) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_wanted_only_while_they_are_read() {
        let posted = PostedReport::default();
        assert_eq!((posted.is_wanted(), posted.read(), posted.is_wanted()), (false, None, true));
        (1..=POSTS_PER_READ).for_each(|report| posted.post(report));
        assert_eq!((posted.is_wanted(), posted.read()), (false, Some(POSTS_PER_READ)));
        posted.withdraw();
        assert_eq!(posted.read(), None);
    }
}
