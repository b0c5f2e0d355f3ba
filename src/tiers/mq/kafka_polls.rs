//! Decides of which awaited partitions Kafka is asked for the end, in case its notice of a batch got lost. Pure.
//!
//! Invariant: a partition with recent batches or a new wait is polled in each round. A quiet one is polled only if no reader asks for
//! its end, which an idle gate does with each heartbeat.

use holdfast_model::id::PartitionId;

/// After so many rounds a partition is quiet.
const STIRRED_ROUNDS: u64 = 20;
/// Between two polls of a quiet partition.
const QUIET_ROUNDS: u64 = 10;

#[derive(Default)]
pub struct EndPolls {
    round: u64,
    partitions: Vec<LastRounds>,
}

#[derive(Clone, Default)]
struct LastRounds {
    stirred: u64,
    asked: u64,
}

impl EndPolls {
    /// It has got a batch or a wait.
    pub fn stirred(&mut self, partition: PartitionId) {
        self.last(partition).stirred = self.round;
    }

    /// Kafka has given its end, to whichever caller.
    pub fn asked(&mut self, partition: PartitionId) {
        self.last(partition).asked = self.round;
    }

    /// Those to poll now.
    pub fn next_round(&mut self, awaited: impl Iterator<Item = PartitionId>) -> Vec<PartitionId> {
        self.round += 1;
        let round = self.round;
        let is_due = |last: &LastRounds| round <= last.stirred + STIRRED_ROUNDS || round >= last.asked + QUIET_ROUNDS;
        awaited.filter(|partition| is_due(self.last(*partition))).collect()
    }

    fn last(&mut self, partition: PartitionId) -> &mut LastRounds {
        let index = usize::from(partition.0);
        self.partitions.resize(self.partitions.len().max(index + 1), LastRounds::default());
        &mut self.partitions[index]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quiet_partition_is_polled_only_if_nobody_reads_it() {
        let (mut polls, all @ [stirred, read, _]) = (EndPolls::default(), [0, 1, 2].map(PartitionId));
        let mut counts = [0; 3];
        for round in 0..STIRRED_ROUNDS + 100 {
            if round.is_multiple_of(5) {
                polls.stirred(stirred);
                polls.asked(read);
            }
            for partition in polls.next_round(all.into_iter()) {
                polls.asked(partition);
                counts[usize::from(partition.0)] += u64::from(round >= STIRRED_ROUNDS);
            }
        }
        assert_eq!(counts, [100, 0, 100 / QUIET_ROUNDS]);
    }
}
