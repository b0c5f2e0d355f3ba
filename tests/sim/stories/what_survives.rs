//! The status names a machine as needed exactly if its loss leaves no active master.

use holdfast::admin::status::fixture_tests::about;
use holdfast::admin::status::view::ClusterView;
use holdfast::model::task;

use super::*;
use crate::bugs::Bug;
use crate::control::{MASTERS, name};
use crate::world::NodeId;

/// Each process has a machine of its own.
fn is_said_to_be_needed(world: &mut World, node: NodeId) -> bool {
    let mut state = world.cluster_state();
    // Simulated masters do not register as nodes.
    for (master, node) in state.masters.iter_mut().zip(MASTERS) {
        let mut status = state.nodes[0].clone();
        (status.profile.name, status.profile.roles) = (name(node), [task::Role::Master].into());
        master.node = Some(name(node));
        state.nodes.push(status);
    }
    state.nodes.iter_mut().for_each(|it| it.profile.host = Some(it.profile.name.to_string()));
    let view = ClusterView::of(&state, about(crate::shop::PARTITIONS, state.at_ms));
    view.redundancy.needed.iter().any(|it| it.host == name(node).to_string())
}

#[test]
fn i17_the_status_foretells_whether_the_loss_of_a_standby_stops_the_masters() {
    for (is_other_deaf, bug) in [(false, None), (true, None), (true, Some(Bug::DeafMasterIsStandby))] {
        let story = |world: &mut World| {
            world.bug = bug;
            world.advance(4_000);
            let active = world.active_master().expect("one is active");
            let standbys: Vec<_> = MASTERS.into_iter().filter(|it| *it != active).collect();
            if is_other_deaf {
                world.cut(active, standbys[1], 15_000);
                world.cut(standbys[0], standbys[1], 15_000);
            }
            world.advance(8_000);
            let is_needed = is_said_to_be_needed(world, standbys[0]);
            world.stop_until_revived(standbys[0]);
            world.advance(6_000);
            assert_eq!(world.active_master().is_none(), is_other_deaf);
            assert_eq!(is_needed, is_other_deaf && bug.is_none());
            world.revive(standbys[0]);
            world.advance(6_000);
        };
        run_story(story, |plan| plan.give_masters());
    }
}
