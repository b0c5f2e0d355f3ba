//! A disk for tests that loses, reorders and tears what was not synced, and fails syncs.
//!
//! The files of a real folder play the page cache, so sled needs no changes. Each call of `durable` notes what has reached the disk. A cut
//! makes a new folder from that, and from a random part of the rest: sector by sector, and name by name. As on Linux, a sync covers what
//! was written before it began, and one that fails calls its pages clean without writing all of them.
//!
//! The seed decides the faults, but not how threads take turns.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_runtime::durable::{self, SyncTarget};
use holdfast_runtime::locks::lock;
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

const SECTOR: usize = 512;
/// Other threads write meanwhile.
const SYNC_TIME: Duration = Duration::from_micros(500);

/// Runs `test` with as many seeds as `HOLDFAST_DISK_SEEDS` says.
pub fn with_seeds(usual: u64, test: impl Fn(Dice)) {
    let seeds = std::env::var("HOLDFAST_DISK_SEEDS").map_or(usual, |seeds| seeds.parse().expect("a number"));
    for seed in 0..seeds {
        println!("seed {seed}");
        test(Dice(seed << 32));
    }
}

#[derive(Debug)]
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, end: usize) -> usize {
        self.0 += 1;
        (xxh3_64(&self.0.to_le_bytes()) % end as u64) as usize
    }

    pub fn another(&mut self) -> Self {
        Self(self.below(usize::MAX / 2) as u64)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// The power fails. So does each sync from then on.
    Cut,
    FailedSync,
}

pub struct SimulatedDisk {
    root: TempDir,
    state: Mutex<State>,
}

struct State {
    dice: Dice,
    /// By inode. The handles keep inodes from being used again, and the content of removed files readable.
    nodes: BTreeMap<u64, Node>,
    /// After so many syncs.
    fault: Option<(usize, DiskFault)>,
    after_cut: Option<TempDir>,
    is_cut: bool,
    /// How many syncs have begun, and how many have ended.
    syncs: u64,
    ended: u64,
}

struct Node {
    handle: File,
    on_disk: Vec<u8>,
    /// What the page cache takes to be on disk.
    clean: Vec<u8>,
    /// Of a folder.
    names: BTreeMap<OsString, u64>,
}

impl SimulatedDisk {
    pub fn new(dice: Dice) -> Arc<Self> {
        Self::with(TempDir::new().unwrap(), dice)
    }

    /// All of the folder is durable.
    fn with(root: TempDir, dice: Dice) -> Arc<Self> {
        let mut state =
            State { dice, nodes: BTreeMap::new(), fault: None, after_cut: None, is_cut: false, syncs: 0, ended: 0 };
        state.take_as_durable(root.path());
        let disk = Arc::new(Self { root, state: Mutex::new(state) });
        durable::mount(disk.path(), Arc::<Self>::downgrade(&disk));
        disk
    }

    pub fn path(&self) -> &Path {
        self.root.path()
    }

    pub fn plan(&self, syncs: usize, fault: DiskFault) {
        lock(&self.state).fault = Some((syncs, fault));
    }

    pub fn is_cut(&self) -> bool {
        lock(&self.state).is_cut
    }

    /// Cuts the power, unless that has happened. Gives the disk that the next start finds.
    pub fn restart(&self) -> Arc<Self> {
        let mut state = lock(&self.state);
        state.cut(self.path());
        Self::with(state.after_cut.take().expect("a disk restarts once"), state.dice.another())
    }

    #[expect(clippy::disallowed_methods, reason = "a sync blocks")]
    fn sync<T>(
        &self,
        begin: impl FnOnce(&mut State) -> Option<T>,
        end: impl FnOnce(&mut State, T, bool),
    ) -> io::Result<()> {
        // Syncs of one file or folder end in the order in which they began.
        let (begun, turn) = {
            let mut state = lock(&self.state);
            state.syncs += 1;
            (begin(&mut state), state.syncs)
        };
        std::thread::sleep(SYNC_TIME);
        let mut state = lock(&self.state);
        while state.ended + 1 != turn {
            drop(state);
            std::thread::yield_now();
            state = lock(&self.state);
        }
        state.ended = turn;
        let fault = state.fault.take_if(|(syncs, _)| syncs.checked_sub(1).map(|left| *syncs = left).is_none());
        if let Some((_, DiskFault::Cut)) = fault {
            state.cut(self.path());
        }
        if let Some(begun) = begun.filter(|_| !state.is_cut) {
            end(&mut state, begun, fault.is_some());
        }
        if state.is_cut || fault.is_some() { Err(io::Error::other("the simulated disk fails")) } else { Ok(()) }
    }
}

impl SyncTarget for SimulatedDisk {
    fn sync_file(&self, path: &Path) -> io::Result<()> {
        let begin = |state: &mut State| {
            if path.ends_with("db") {
                state.notice_start_of_sled(path);
            }
            // The file may have been removed.
            state.inode(path).map(|inode| (inode, state.content(inode)))
        };
        self.sync(begin, |state, (inode, content), fails| state.write_back(inode, content, fails))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let begin = |state: &mut State| Some((state.inode(dir)?, state.names(dir)));
        self.sync(begin, |state, (inode, names), fails| {
            if !fails {
                state.node(inode).names = names;
            }
        })
    }

    fn evict(&self, path: &Path) -> io::Result<()> {
        let mut state = lock(&self.state);
        let inode = state.inode(path).expect("it was just synced");
        let node = state.node(inode);
        if node.clean != node.on_disk {
            node.clean = node.on_disk.clone();
            fs::write(path, &node.on_disk)?;
        }
        Ok(())
    }
}

impl State {
    fn node(&mut self, inode: u64) -> &mut Node {
        self.nodes.get_mut(&inode).expect("it has been seen")
    }

    fn inode(&mut self, path: &Path) -> Option<u64> {
        let handle = File::open(path).ok()?;
        let inode = handle.metadata().unwrap().ino();
        self.nodes.entry(inode).or_insert(Node { handle, on_disk: vec![], clean: vec![], names: BTreeMap::new() });
        Some(inode)
    }

    fn names(&mut self, dir: &Path) -> BTreeMap<OsString, u64> {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some((entry.file_name(), self.inode(&entry.path())?))).collect()
    }

    fn content(&mut self, inode: u64) -> Vec<u8> {
        let handle = &self.node(inode).handle;
        loop {
            let mut content = vec![0; handle.metadata().unwrap().len() as usize];
            // sled may shorten its file meanwhile.
            if handle.read_exact_at(&mut content, 0).is_ok() {
                return content;
            }
        }
    }

    fn take_as_durable(&mut self, path: &Path) {
        let inode = self.inode(path).expect("it is there");
        if path.is_dir() {
            let names = self.names(path);
            names.keys().for_each(|name| self.take_as_durable(&path.join(name)));
            self.node(inode).names = names;
        } else {
            let content = self.content(inode);
            self.write_back(inode, content, false);
        }
    }

    /// When sled starts, it syncs its file and a new snapshot by itself.
    fn notice_start_of_sled(&mut self, db: &Path) {
        let dir = db.parent().expect("a file has a folder");
        for (name, inode) in self.names(dir) {
            if name.to_string_lossy().starts_with("snap.") && self.node(inode).on_disk.is_empty() {
                self.take_as_durable(&dir.join(name));
                self.take_as_durable(db);
            }
        }
    }

    fn write_back(&mut self, inode: u64, content: Vec<u8>, fails: bool) {
        let quarters = if fails { self.dice.below(3) } else { 4 };
        let on_disk = self.with_dirty_sectors(inode, &content, quarters);
        let node = self.node(inode);
        (node.on_disk, node.clean) = (on_disk, content);
    }

    /// The file on disk once so many quarters of its dirty sectors are written.
    fn with_dirty_sectors(&mut self, inode: u64, content: &[u8], quarters: usize) -> Vec<u8> {
        let node = &self.nodes[&inode];
        let mut on_disk = node.on_disk.clone();
        on_disk.resize(content.len(), 0);
        for (index, sector) in content.chunks(SECTOR).enumerate() {
            let at = index * SECTOR..index * SECTOR + sector.len();
            if node.clean.get(at.clone()) != Some(sector) && self.dice.below(4) < quarters {
                on_disk[at].copy_from_slice(sector);
            }
        }
        on_disk
    }

    fn cut(&mut self, root: &Path) {
        if !std::mem::replace(&mut self.is_cut, true) {
            let (after, inode) = (TempDir::new().unwrap(), self.inode(root).expect("it is there"));
            self.leave(inode, root, after.path());
            self.after_cut = Some(after);
        }
    }

    /// Writes what a cut leaves of a file or folder.
    fn leave(&mut self, inode: u64, from: &Path, to: &Path) {
        if !self.node(inode).handle.metadata().unwrap().is_dir() {
            let (content, quarters) = (self.content(inode), self.dice.below(5));
            let mut left = self.with_dirty_sectors(inode, &content, quarters);
            let synced = self.node(inode).on_disk.len().min(left.len());
            let lengths = [synced, left.len(), synced + self.dice.below(left.len() - synced + 1)];
            left.truncate(lengths[self.dice.below(3)]);
            return fs::write(to, left).unwrap();
        }
        fs::create_dir_all(to).unwrap();
        let now = if self.inode(from) == Some(inode) { self.names(from) } else { BTreeMap::new() };
        let synced = self.node(inode).names.clone();
        for name in synced.keys().chain(now.keys()).collect::<BTreeSet<_>>() {
            if let Some(inode) = [&synced, &now][self.dice.below(2)].get(name) {
                self.leave(*inode, &from.join(name), &to.join(name));
            }
        }
    }
}
