//! The spans of a table's status stream (see `topic_gap`). Pure.
//!
//! Invariant: a new gap opens before the old one closes. A former owner's positions are lower, so it cannot close a later one's gap.

use holdfast_model::position::{Position, Span};
use holdfast_model::topic_gap::TopicGap;

/// After so many heartbeats all is stated again, for partitions that have gone back to an earlier state.
const RESTATED_EVERY: u32 = 120;

pub struct StatusStream {
    sent_to: Position,
    gap: Option<TopicGap>,
    /// Heartbeats until it is stated again.
    left: u32,
}

impl StatusStream {
    /// `start`: grows with each start of the source.
    pub fn new(start: u64) -> Self {
        Self { sent_to: Position(u128::from(start) << 64), gap: None, left: 0 }
    }

    /// The partitions may lack what was sent so far.
    pub fn restate(&mut self) {
        self.left = 0;
    }

    pub fn has_gap(&self) -> bool {
        self.gap.is_some()
    }

    pub fn is_restating(&self, gap: Option<TopicGap>) -> bool {
        self.left == 0 || self.gap != gap
    }

    /// Each must be in mq before the next is published.
    pub fn heartbeat(&mut self, gap: Option<TopicGap>) -> Vec<Span> {
        let (from, to) = (self.sent_to, self.sent_to.plus(1 << TopicGap::BITS));
        self.sent_to = to;
        if !self.is_restating(gap) {
            self.left -= 1;
            return vec![Span::new(from, to)];
        }
        (self.gap, self.left) = (gap, RESTATED_EVERY);
        match gap {
            Some(gap) => vec![Span::new(gap.span(from).to, to), Span::new(Position::ZERO, from)],
            None => vec![Span::new(Position::ZERO, to)],
        }
    }
}
