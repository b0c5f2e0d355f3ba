//! The time by which capture tells archived rows from deleted ones, where the log does not say when they went.
//!
//! Invariant: it is the time of most clocks (I15). A clock that is behind would remove history, and one ahead would keep deleted rows.

use holdfast_model::clock_standing::ClockStanding;
use holdfast_model::schema::Table;
use holdfast_runtime::clock::Clock;

use crate::blocking_error::WorkError;
use crate::compare::archiving_rule::CLOCK_SLACK_US;

/// The last moment at which the database may have deleted a row so far. `None`: this node's clock is disputed.
pub fn deleted_until_us(clock: &Clock) -> Option<i64> {
    let now_ms = clock.now_ms();
    until_us(clock.standing(now_ms), now_ms)
}

fn until_us(standing: ClockStanding, now_ms: i64) -> Option<i64> {
    // A node that is alone has no other clock to ask.
    let cluster_ms = standing.cluster_ms(now_ms).or((standing == ClockStanding::Unconfirmed).then_some(now_ms))?;
    Some(cluster_ms * 1_000 + CLOCK_SLACK_US)
}

/// As `deleted_until_us`, for a comparison of this table.
pub fn archiving_time_us(clock: &Clock, table: &Table) -> Result<i64, WorkError> {
    let unused = (!table.history.archives()).then_some(0);
    deleted_until_us(clock).or(unused).ok_or_else(|| {
        let name = &table.present_name;
        WorkError::Failed(format!(
            "the age of the archived rows of '{name}' is unknown, since this node's clock differs from another's; set the clocks"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i15_rows_age_by_the_clock_of_the_majority() {
        let right = until_us(ClockStanding::Confirmed, 5_000);
        assert_eq!(until_us(ClockStanding::Outvoted { ahead_ms: -4_000 }, 1_000), right);
        assert_eq!(until_us(ClockStanding::Unconfirmed, 5_000), right);
        assert_eq!(until_us(ClockStanding::Disputed, 5_000), None);
    }
}
