//! Places tasks on nodes, starting from the present assignments. Pure: nodes and tasks in, owners and standbys out.
//!
//! In Kafka's words: a sticky assignor with rack awareness.
//!
//! Invariant: every task has an owner if there is any node. Loads are as even as the sizes of the tasks, or the slack,
//! allow. A task moves away from a valid owner only to balance loads, and as few tasks as possible do. A standby is
//! never the task's owner, nor on the owner's host if there is another host.

use std::collections::{BTreeMap, BTreeSet};

/// A node that may be given tasks.
#[derive(Debug, Clone)]
pub struct Candidate<'a> {
    pub host: Option<&'a str>,
    /// Its share of the load, relative to the other nodes'. Zero counts as one.
    pub weight: u32,
}

/// A task and its present nodes, as indices of the candidates; `None` if there is none or it cannot keep the task.
#[derive(Debug, Clone, Copy, Default)]
pub struct PlacementTask {
    pub weight: u64,
    pub owner: Option<usize>,
    pub standby: Option<usize>,
    pub wants_standby: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Placement {
    pub owner: Option<usize>,
    pub standby: Option<usize>,
}

/// Returns a placement for each task. Loads within `slack_percent` of the average are left alone.
pub fn place(candidates: &[Candidate<'_>], tasks: &[PlacementTask], slack_percent: u32) -> Vec<Placement> {
    if candidates.is_empty() {
        return vec![Placement::default(); tasks.len()];
    }
    let mut owners = Owners::new(candidates, tasks);
    owners.assign_unowned(slack_percent);
    owners.balance(slack_percent);
    let owner = owners.owner;
    let standby = standbys(candidates, tasks, &owner);
    owner.into_iter().zip(standby).map(|(owner, standby)| Placement { owner: Some(owner), standby }).collect()
}

/// A node's load.
#[derive(Debug, Clone, Default)]
struct Load {
    /// Its share, relative to the other nodes'.
    weight: u64,
    /// The weights of its tasks together.
    sum: u64,
    /// New tasks of this node, by weight. They move in any case, so it costs nothing to move them elsewhere.
    moved: BTreeSet<(u64, usize)>,
    /// Tasks that the node had before, by weight.
    kept: BTreeSet<(u64, usize)>,
}

impl Load {
    /// Compares loads relative to the weights of their nodes.
    fn is_less(sum: u64, weight: u64, other: u64, other_weight: u64) -> bool {
        u128::from(sum) * u128::from(other_weight) < u128::from(other) * u128::from(weight)
    }
}

struct Owners<'a> {
    tasks: &'a [PlacementTask],
    nodes: Vec<Load>,
    /// By task.
    owner: Vec<usize>,
    /// Tasks without a valid owner.
    unowned: Vec<usize>,
    /// Of all tasks.
    sum: u64,
    /// Of all nodes.
    weights: u64,
}

/// At least 1: tasks without a weight would all end up on one node.
fn weight_of(task: &PlacementTask) -> u64 {
    task.weight.clamp(1, 1 << 40)
}

impl<'a> Owners<'a> {
    fn new(candidates: &[Candidate<'_>], tasks: &'a [PlacementTask]) -> Self {
        let load = |candidate: &Candidate<'_>| Load { weight: u64::from(candidate.weight.max(1)), ..Load::default() };
        let mut nodes: Vec<Load> = candidates.iter().map(load).collect();
        let (mut owner, mut unowned) = (vec![0; tasks.len()], Vec::new());
        for (index, task) in tasks.iter().enumerate() {
            match task.owner.filter(|owner| *owner < nodes.len()) {
                None => unowned.push(index),
                Some(node) => {
                    owner[index] = node;
                    nodes[node].sum += weight_of(task);
                    nodes[node].kept.insert((weight_of(task), index));
                }
            }
        }
        // The heaviest first, so that the light ones can even out the differences.
        unowned.sort_by_key(|index| (std::cmp::Reverse(weight_of(&tasks[*index])), *index));
        let weights = nodes.iter().map(|node| node.weight).sum();
        Self { tasks, nodes, owner, unowned, sum: tasks.iter().map(weight_of).sum(), weights }
    }

    /// Tasks without an owner go to their standby, which is ready for them, if it has room; else where there is most
    /// room.
    fn assign_unowned(&mut self, slack_percent: u32) {
        let with_slack = self.sum + self.sum.saturating_mul(slack_percent.into()) / 100;
        for index in std::mem::take(&mut self.unowned) {
            let weight = weight_of(&self.tasks[index]);
            let has_room = |node: &usize| {
                let load = &self.nodes[*node];
                Load::is_less(load.sum, load.weight, self.sum, self.weights)
                    || Load::is_less(load.sum + weight, load.weight, with_slack, self.weights)
            };
            let standby = self.tasks[index].standby.filter(|standby| *standby < self.nodes.len()).filter(has_room);
            let to = standby.unwrap_or_else(|| self.emptiest(weight));
            self.owner[index] = to;
            self.nodes[to].sum += weight;
            self.nodes[to].moved.insert((weight, index));
        }
    }

    /// The node that would be least loaded with `weight` more.
    fn emptiest(&self, weight: u64) -> usize {
        (1..self.nodes.len()).fold(0, |best, node| {
            let (a, b) = (&self.nodes[node], &self.nodes[best]);
            if Load::is_less(a.sum + weight, a.weight, b.sum + weight, b.weight) { node } else { best }
        })
    }

    /// The most loaded node that is not `stuck`. Of several, one with new tasks: those move in any case.
    fn fullest(&self, stuck: &[bool]) -> Option<usize> {
        let rank = |node: usize| (&self.nodes[node], !self.nodes[node].moved.is_empty());
        (0..self.nodes.len()).filter(|node| !stuck[*node]).reduce(|best, node| {
            let ((a, a_moved), (b, b_moved)) = (rank(node), rank(best));
            let more = Load::is_less(b.sum, b.weight, a.sum, a.weight);
            let less = Load::is_less(a.sum, a.weight, b.sum, b.weight);
            if more || (!less && a_moved && !b_moved) { node } else { best }
        })
    }

    /// Moves tasks from the fullest to the emptiest node while that makes the fuller of the two less full.
    fn balance(&mut self, slack_percent: u32) {
        let mut stuck = vec![false; self.nodes.len()];
        // Each move lowers the sum of squared loads, so this ends. The limit is for weights with which it ends too
        // late.
        let mut moves_left = 4 * self.tasks.len() + 64;
        while moves_left > 0 {
            let Some(from) = self.fullest(&stuck) else { return };
            let to = self.emptiest(0);
            if self.is_within(from, to, slack_percent) {
                return;
            }
            // The least loaded node may be too small for any task, while a larger one has room.
            let lightest = self.nodes[from].moved.first().into_iter().chain(self.nodes[from].kept.first()).min();
            let roomiest = lightest.map_or(to, |(weight, _)| self.emptiest(*weight));
            let picked = [to, roomiest].into_iter().find_map(|to| Some((self.pick(from, to)?, to)));
            match picked {
                None => stuck[from] = true,
                Some((index, to)) => {
                    self.shift(index, from, to);
                    stuck.fill(false);
                    moves_left -= 1;
                }
            }
        }
    }

    fn is_within(&self, from: usize, to: usize, slack_percent: u32) -> bool {
        if slack_percent == 0 {
            return from == to;
        }
        let (slack, sum, weights) = (u128::from(slack_percent), u128::from(self.sum), u128::from(self.weights));
        let part = |node: usize| u128::from(self.nodes[node].sum) * weights * 100;
        let share = |node: usize, percent: u128| sum * u128::from(self.nodes[node].weight) * percent;
        part(from) <= share(from, 100 + slack) && part(to) >= share(to, 100_u128.saturating_sub(slack))
    }

    /// The task whose move balances the two nodes best.
    fn pick(&self, from: usize, to: usize) -> Option<usize> {
        let (a, b) = (&self.nodes[from], &self.nodes[to]);
        let (a_sum, a_weight) = (u128::from(a.sum), u128::from(a.weight));
        let (b_sum, b_weight) = (u128::from(b.sum), u128::from(b.weight));
        let difference = (a_sum * b_weight).checked_sub(b_sum * a_weight)?;
        // A heavier task would make `to` as full as `from` is now.
        let below = u64::try_from(difference.div_ceil(a_weight)).ok()?;
        let most = below.checked_sub(1).filter(|most| *most > 0)?;
        let ideal = u64::try_from(difference / (a_weight + b_weight)).ok()?.clamp(1, most);
        self.nearest(&a.moved, ideal, most, to).or_else(|| self.nearest(&a.kept, ideal, most, to))
    }

    /// The heaviest task up to `ideal`, else the lightest up to `most`. Of equal ones, one that has `to` as its
    /// standby.
    fn nearest(&self, tasks: &BTreeSet<(u64, usize)>, ideal: u64, most: u64, to: usize) -> Option<usize> {
        const COMPARED: usize = 32;
        let lighter = tasks.range(..=(ideal, usize::MAX)).next_back();
        let heavier = || tasks.range((ideal + 1, 0)..).next().filter(|(weight, _)| *weight <= most);
        let (weight, index) = *lighter.or_else(heavier)?;
        let equals = tasks.range((weight, 0)..=(weight, usize::MAX)).take(COMPARED);
        let ready = equals.map(|(_, index)| *index).find(|index| self.tasks[*index].standby == Some(to));
        Some(ready.unwrap_or(index))
    }

    fn shift(&mut self, index: usize, from: usize, to: usize) {
        let weight = weight_of(&self.tasks[index]);
        let node = &mut self.nodes[from];
        let was_there = node.moved.remove(&(weight, index)) || node.kept.remove(&(weight, index));
        assert!(was_there, "task {index} moves away from a node that does not have it");
        node.sum -= weight;
        self.nodes[to].sum += weight;
        self.nodes[to].moved.insert((weight, index));
        self.owner[index] = to;
    }
}

/// Balances standbys by their number, not by weight: every task costs its standby about the same. Those of each owner
/// are spread, too. Otherwise they would have no room for its tasks when it is lost, and other nodes would start them cold.
fn standbys(candidates: &[Candidate<'_>], tasks: &[PlacementTask], owner: &[usize]) -> Vec<Option<usize>> {
    let hosts = host_numbers(candidates);
    let hosts_differ = hosts.iter().any(|host| *host != hosts[0]);
    let is_valid = |node: usize, owner: usize| {
        node < candidates.len() && node != owner && (!hosts_differ || hosts[node] != hosts[owner])
    };
    let weight = |node: usize| u64::from(candidates[node].weight.max(1));
    let weights: u64 = (0..candidates.len()).map(weight).sum();
    let wanted = tasks.iter().filter(|task| task.wants_standby).count() as u64;
    // One above its share, because a standby that moves starts cold.
    let most: Vec<u64> = (0..candidates.len()).map(|node| (wanted * weight(node)).div_ceil(weights) + 1).collect();
    let mut owned = vec![0_u64; candidates.len()];
    tasks.iter().zip(owner).for_each(|(task, owner)| owned[*owner] += u64::from(task.wants_standby));
    let valid = |owner: usize| (0..candidates.len()).filter(move |node| is_valid(*node, owner));
    let valid_weights: Vec<u64> = (0..candidates.len()).map(|owner| valid(owner).map(weight).sum()).collect();
    let is_below_share = |pairs: &[u32], owner: usize, node: usize| {
        Load::is_less(pairs[owner * candidates.len() + node].into(), weight(node), owned[owner], valid_weights[owner])
    };

    let mut counts = vec![0_u64; candidates.len()];
    let mut pairs = vec![0_u32; candidates.len() * candidates.len()];
    let mut standby = vec![None; tasks.len()];
    let mut open = Vec::new();
    for (index, task) in tasks.iter().enumerate().filter(|(_, task)| task.wants_standby) {
        // The previous owner has the task's state, and so does the present standby.
        let ready = [task.owner, task.standby].into_iter().flatten();
        let mut ready = ready.filter(|node| is_valid(*node, owner[index]) && counts[*node] < most[*node]);
        match ready.find(|node| is_below_share(&pairs, owner[index], *node)) {
            None => open.push(index),
            Some(node) => {
                standby[index] = Some(node);
                counts[node] += 1;
                pairs[owner[index] * candidates.len() + node] += 1;
            }
        }
    }
    for index in open {
        // The node with the fewest standbys. Of several, the one with the fewest for this owner.
        let owner = owner[index];
        let least = valid(owner).filter(|node| is_below_share(&pairs, owner, *node)).reduce(|best, node| {
            let pair = |node: usize| pairs[owner * candidates.len() + node];
            let ((a, b), (c, d)) = ((counts[node] + 1, weight(node)), (counts[best] + 1, weight(best)));
            let equal = !Load::is_less(a, b, c, d) && !Load::is_less(c, d, a, b);
            if Load::is_less(a, b, c, d) || (equal && pair(node) < pair(best)) { node } else { best }
        });
        if let Some(node) = least {
            standby[index] = Some(node);
            counts[node] += 1;
            pairs[owner * candidates.len() + node] += 1;
        }
    }
    standby
}

/// Numbers the hosts. A node without a known host counts as a host of its own.
fn host_numbers(candidates: &[Candidate<'_>]) -> Vec<usize> {
    let mut numbers = BTreeMap::new();
    let number = |(index, candidate): (usize, &Candidate<'_>)| match candidate.host {
        None => index,
        Some(host) => *numbers.entry(host.to_owned()).or_insert(index),
    };
    candidates.iter().enumerate().map(number).collect()
}

#[cfg(test)]
#[path = "placement_tests.rs"]
mod tests;
