//! The epoch of a task's actor: the masters' number of the assignment, made finer by the process that has it.
//!
//! A process may take an assignment up again, or restart an actor after a crash, without asking the masters. Each such
//! actor must fence the one before it, so it needs an epoch of its own.
//!
//! Invariant: no two actors of a task have the same epoch, and a later actor's is higher. Tiers store and compare the
//! epoch as one number, which has the same order.

use std::fmt;

use super::id::Epoch;

/// Ordered as its number is: by assignment, attempt and restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ActorEpoch {
    /// The masters' epoch.
    pub assignment: Epoch,
    /// How often this process had taken up the assignment before; below [`Self::ATTEMPTS`].
    pub attempt: u32,
    /// How often the actor was restarted in this attempt.
    pub restart: u32,
}

impl ActorEpoch {
    /// Attempts within one assignment.
    pub const ATTEMPTS: u32 = 20;
    /// Restarts within one attempt.
    pub const MOST_RESTARTS: u32 = 50_000;
    const RESTARTS: Epoch = Self::MOST_RESTARTS as Epoch;
    const NUMBERS_OF_AN_ASSIGNMENT: Epoch = Self::RESTARTS * Self::ATTEMPTS as Epoch;

    /// For the first actor of an attempt.
    pub fn new(assignment: Epoch, attempt: u32) -> Self {
        Self { assignment, attempt, restart: 0 }
    }

    /// For the actor that runs after so many more restarts.
    pub fn restarted(self, times: u32) -> Self {
        Self { restart: self.restart + times, ..self }
    }

    /// As tiers store and compare it.
    pub fn number(self) -> Epoch {
        self.assignment * Self::NUMBERS_OF_AN_ASSIGNMENT
            + Epoch::from(self.attempt) * Self::RESTARTS
            + Epoch::from(self.restart)
    }

    pub fn from_number(number: Epoch) -> Self {
        let in_assignment = number % Self::NUMBERS_OF_AN_ASSIGNMENT;
        Self {
            assignment: number / Self::NUMBERS_OF_AN_ASSIGNMENT,
            attempt: (in_assignment / Self::RESTARTS) as u32,
            restart: (in_assignment % Self::RESTARTS) as u32,
        }
    }
}

/// Its number.
impl fmt::Display for ActorEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i5_later_restarts_attempts_and_assignments_have_higher_numbers() {
        let first = ActorEpoch::new(3, 0);
        let last = ActorEpoch { assignment: 3, attempt: ActorEpoch::ATTEMPTS - 1, restart: 49_999 };
        let in_order = [first, first.restarted(1), ActorEpoch::new(3, 1), last, ActorEpoch::new(4, 0)];
        assert_eq!(in_order.map(ActorEpoch::number), [3_000_000, 3_000_001, 3_050_000, 3_999_999, 4_000_000]);
        assert!(
            in_order.is_sorted() && in_order.into_iter().all(|epoch| ActorEpoch::from_number(epoch.number()) == epoch)
        );
    }
}
