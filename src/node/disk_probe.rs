//! Tries whether this node can write to its data folder, so that the masters can move its tasks to nodes that can.
//!
//! Invariant: a node that is alone writes nothing for it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_model::report::Endpoint;
use holdfast_net::peers::DirectoryWatch;
use holdfast_runtime::durable;
use holdfast_runtime::locks::lock;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

const FILE: &str = "disk-probe";
const INTERVAL: Duration = Duration::from_millis(250);
/// The write only goes to the page cache. A disk that blocks it for so long stops the tasks for as long as a lost node would.
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// With less, a tiny file may fit, and no other.
const LEAST_FREE_BYTES: u64 = 16 << 20;

/// Whether the last attempt has succeeded. `None`: none is made.
#[derive(Default)]
pub struct DiskProbe(Mutex<Option<bool>>);

impl DiskProbe {
    pub fn result(&self) -> Option<(Endpoint, bool)> {
        lock(&self.0).map(|can_write| (Endpoint::Disk, can_write))
    }

    /// For as long as the node runs.
    pub async fn run(self: Arc<Self>, folder: PathBuf, directories: DirectoryWatch) {
        loop {
            sleep(INTERVAL).await;
            if directories.borrow().nodes.len() <= 1 {
                *lock(&self.0) = None;
                continue;
            }
            let folder = folder.clone();
            let mut attempt = spawn_blocking(move || can_write(&folder));
            let in_time = timeout(TIMEOUT, &mut attempt).await;
            *lock(&self.0) = Some(matches!(in_time, Ok(Ok(true))));
            if in_time.is_err() {
                // One thread is enough to hang.
                let _ = attempt.await;
            }
        }
    }
}

fn can_write(folder: &Path) -> bool {
    let file = folder.join(FILE);
    let is_written = std::fs::write(&file, [0]).is_ok();
    std::fs::remove_file(file).is_ok()
        && is_written
        && durable::free_bytes(folder).is_none_or(|free| free >= LEAST_FREE_BYTES)
}
