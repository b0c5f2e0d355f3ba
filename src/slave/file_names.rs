//! Names for the files that a partition's owner makes. Pure.
//!
//! Invariant: an owner gives each name once, also if it begins again from another snapshot.

use std::sync::Arc;

use holdfast_model::id::Epoch;

/// The folder for copies of snapshots. Tables cannot have this name.
pub const SNAPSHOTS: &str = "saved-state";

/// How the names of the key index's files end.
pub const KEY_FILE: &str = ".latest";

/// The owner that gave a file of a table its name. `None`: it is no such file.
pub fn made_by(name: &str) -> Option<Epoch> {
    let (_, name) = name.split_once('/').filter(|(folder, _)| *folder != SNAPSHOTS)?;
    name.split_once('-')?.0.parse().ok()
}

#[derive(Debug, Clone)]
pub struct FileNames {
    epoch: Epoch,
    given: u64,
}

impl FileNames {
    pub fn new(epoch: Epoch) -> Self {
        Self { epoch, given: 0 }
    }

    /// A number that this owner has not given before.
    pub fn next_number(&mut self) -> u64 {
        self.given += 1;
        self.given
    }

    /// Such as `orders/4-17`.
    pub fn next(&mut self, table: &str) -> Arc<str> {
        let number = self.next_number();
        format!("{table}/{}-{number}", self.epoch).into()
    }
}
