//! Warm standbys of slaves. They follow kv whenever a gate has its heartbeat, and are late to notice a new snapshot.
//!
//! Invariant: they draw no random number and write nothing, so they change a history only through the owners that get them.

use holdfast::model::id::{Epoch, PartitionId};
use holdfast::slave::partition::Partition;
use holdfast::slave::partition::events::Input;
use holdfast::slave::partition::file_tasks::{FileResult, FileTask};
use holdfast::slave::partition::standby::WarmStandby;
use holdfast::tiers::kv::{ChunkRead, Kv, Snapshot};

use crate::calls::{Reply, Tier};
use crate::tiers::now;
use crate::world::World;

/// With the snapshot that it started from.
pub type Standby = (Option<Snapshot>, WarmStandby);

impl World {
    pub fn keep_warm(&mut self, partition: PartitionId) -> Option<()> {
        let snapshot = now(self.tiers.kv.snapshot(partition)).ok()?;
        let is_outdated = self.assigner.standbys.get(&partition).is_none_or(|(from, _)| *from != snapshot);
        if is_outdated && self.now_ms % 3 != 0 {
            let new = Partition::new(partition, Epoch::MIN, self.plan.catalog(), self.plan.slave.clone());
            let standby = WarmStandby::new(self.now_ms, new, snapshot.as_ref())?;
            self.assigner.standbys.insert(partition, (snapshot, standby));
        }
        let (_, standby) = self.assigner.standbys.get_mut(&partition)?;
        let read = now(self.tiers.kv.chunks(partition, standby.position()?, 1 << 20)).ok()?;
        let ChunkRead::Next(chunks) = read else { return None };
        while let Some(wanted) = standby.follow(self.now_ms, &chunks) {
            let task = FileTask::FindRows(wanted.clone().into());
            let reply = self.tiers.run_file_task(partition, task, self.tiers.is_up(Tier::Cold));
            let Reply::Slave(Input::File(FileResult::RowsFound(_, found))) = reply else { panic!("not a lookup") };
            standby.on_rows_found(self.now_ms, wanted, &found).then_some(())?;
        }
        Some(())
    }

    pub fn with_standby(&mut self, partition: PartitionId, owner: Partition) -> Box<Partition> {
        Box::new(owner.with_standby(self.assigner.standbys.remove(&partition).map(|(_, standby)| standby)))
    }
}
