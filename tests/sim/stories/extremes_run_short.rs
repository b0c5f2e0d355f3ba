//! A group's largest value is taken back again and again, while cold fails and owners die.
//!
//! Invariant: every exact answer has the true maximum, and all become exact again.

use super::*;
use crate::shop::{self, Change, LAST_DAY, Order};

#[test]
fn i1_a_maximum_stays_right_while_its_candidates_are_used_up() {
    run_story(
        |world| {
            let (merchant, at_us) = (shop::merchants(HERE)[0], i64::from(LAST_DAY) * 86_400_000_000);
            let order = Order { merchant, at_us, paid: true, ..Order::new(&mut world.random) };
            let changes = (1..=30).map(|cents| (cents, 1)).chain((6..=30).rev().map(|cents| (cents, -1)));
            for (cents, weight) in changes {
                let order = Order { cents: Some(cents), ..order.clone() };
                world.send_rows(&[Change { order, tag: world.next_tag(), weight, arrival: None }], false, false);
                world.advance(150);
                match world.random.between(0, 10) {
                    _ if weight > 0 => {}
                    0 => {
                        world.kill(OWNER);
                        world.assign(OWNER);
                    }
                    turn => world.tiers.set_up(Tier::Cold, turn > 3),
                }
            }
            world.tiers.set_up(Tier::Cold, true);
            world.advance(2_000);
            assert!(world.tally.refills > 1, "{:?}", world.tally);
        },
        |plan| {
            without_changes(plan);
            plan.slave.candidates = 1;
        },
    );
}
