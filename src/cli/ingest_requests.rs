//! Reads a file and cuts it into requests on a thread of its own, so that the next one is ready when one is acknowledged.
//!
//! Invariant: the same file gives the same requests. Memory does not grow with the file.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;

use super::cut::{Cut, Cutter};
use super::failure::CommandFailure;
use super::ingest_check::RowCheck;
use super::ingest_file::RowText;
use super::ingest_rejects::Rejects;

const READ_BYTES: usize = 1 << 20;

pub struct LoadRequest {
    pub cut: Cut,
    /// Later requests wait for its answer. If they were counted, taking its bad line out would shift their rows, and those would count again.
    pub is_suspect: bool,
}

/// The requests of a file, and how many rows were taken out of them.
pub struct LoadRequests {
    pub cuts: mpsc::Receiver<Result<LoadRequest, CommandFailure>>,
    pub rejected: Arc<AtomicU64>,
}

impl LoadRequests {
    pub fn read(text: RowText, cutter: Cutter, check: RowCheck, rejects: Option<Rejects>) -> Self {
        let (sender, cuts) = mpsc::channel(2);
        let rejected = Arc::new(AtomicU64::new(rejects.as_ref().map_or(0, |rejects| rejects.rows)));
        let mut reading = Reading { text, check, rejects, rejected: rejected.clone(), sender };
        std::thread::spawn(move || {
            if let Err(failure) = reading.run(cutter) {
                reading.sender.blocking_send(Err(failure)).unwrap_or(());
            }
        });
        Self { cuts, rejected }
    }
}

struct Reading {
    text: RowText,
    check: RowCheck,
    rejects: Option<Rejects>,
    rejected: Arc<AtomicU64>,
    sender: mpsc::Sender<Result<LoadRequest, CommandFailure>>,
}

impl Reading {
    fn run(&mut self, mut cutter: Cutter) -> Result<(), CommandFailure> {
        let failed = |error: &dyn ToString| CommandFailure::failed(error.to_string());
        let mut buffer = vec![0; READ_BYTES];
        while let Some(part) = self.text.next(&mut buffer).map_err(|error| failed(&error))? {
            for cut in cutter.push(part).map_err(|error| failed(&error))? {
                if !self.pass_on(cut)? {
                    return Ok(());
                }
            }
        }
        if let Some(cut) = cutter.finish().map_err(|error| failed(&error))? {
            self.pass_on(cut)?;
        }
        self.rejects.as_mut().map_or(Ok(()), Rejects::finish)
    }

    /// False if nobody takes requests any more.
    fn pass_on(&mut self, cut: Cut) -> Result<bool, CommandFailure> {
        let request = match &mut self.rejects {
            None => {
                let is_suspect = self.check.is_suspect(&cut).map_err(|error| {
                    let (first, way_out) = (cut.first_line(), "to load the others, use --skip-bad FILE");
                    CommandFailure::failed(format!("{error}\nno row from line {first} on was counted; {way_out}"))
                })?;
                Some(LoadRequest { cut, is_suspect })
            }
            Some(rejects) => {
                let cut = rejects.take_from(cut, &mut self.check)?;
                self.rejected.store(rejects.rows, Ordering::Relaxed);
                cut.map(|cut| LoadRequest { cut, is_suspect: false })
            }
        };
        Ok(request.is_none_or(|request| self.sender.blocking_send(Ok(request)).is_ok()))
    }
}
