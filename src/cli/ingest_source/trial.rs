//! Reads a workbook or a Parquet file in another process first, with a limit on its memory.
//!
//! Their libraries allocate and recurse as the file says, and cannot be asked beforehand.
//!
//! Invariant: a file that would end this process is refused before a row is sent. Other faults are left to the real reading.

use std::fs::File;
use std::os::fd::AsFd;
use std::process::{Command, ExitCode, Stdio};

use holdfast_runtime::linux_memory;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use super::parquet::ParquetRows;
use super::workbook::Workbook;
use crate::output;

/// The first argument of that process.
const TRIAL: &str = "--try-file";
/// Less than any thread here has.
const STACK_BYTES: usize = 1 << 20;
/// Of a batch. It is copied a few times on its way.
const BATCH_BYTES: usize = 64 << 20;

#[derive(Serialize, Deserialize)]
pub enum FileTrial {
    Workbook { sheets: Vec<String> },
    ParquetFooter,
    Parquet { columns: Vec<usize>, batch_rows: usize },
}

/// Half of what this process may have: it needs the rest for the rows on their way.
fn memory_limit() -> u64 {
    let limits = [linux_memory::usable_bytes(), getrlimit(Resource::Data).current, getrlimit(Resource::As).current];
    limits.into_iter().flatten().fold(8 << 30, u64::min) / 2
}

impl FileTrial {
    pub fn check(&self, file: &File) -> Result<(), String> {
        let run = || -> std::io::Result<_> {
            let mut command = Command::new(std::env::current_exe()?);
            command.args([TRIAL, &serde_json::to_string(self)?]).stdin(file.try_clone()?).stderr(Stdio::null()).status()
        };
        match run().map_err(|error| format!("cannot start a process to check it: {error}"))?.success() {
            true => Ok(()),
            false => Err(format!(
                "it is damaged, nested too deeply, or too large to unpack in {}; look for huge values and stray cells, or export it as CSV",
                output::size(memory_limit())
            )),
        }
    }

    /// `None`: this process is not a trial.
    pub fn run_if_asked() -> Option<ExitCode> {
        let mut arguments = std::env::args_os().skip(1);
        arguments.next().filter(|first| first == TRIAL)?;
        let trial: Self = serde_json::from_str(arguments.next()?.to_str()?).ok()?;
        let file = File::from(std::io::stdin().as_fd().try_clone_to_owned().ok()?);
        for (resource, most) in [(Resource::Core, 0), (Resource::Data, memory_limit())] {
            // Not every system has these limits.
            let _ = setrlimit(resource, Rlimit { current: Some(most), maximum: Some(most) });
        }
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(|| trial.fits(file).unwrap_or(true));
        Some(if thread.ok()?.join().unwrap_or(false) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    fn fits(self, file: File) -> Result<bool, String> {
        match self {
            Self::ParquetFooter => ParquetRows::open(file).map(|_| true),
            Self::Parquet { columns, batch_rows } => {
                let batches = ParquetRows::open(file)?.reader(&columns, batch_rows)?;
                Ok(batches.map_while(Result::ok).all(|batch| batch.get_array_memory_size() <= BATCH_BYTES))
            }
            Self::Workbook { sheets } => {
                let mut book = Workbook::open(file)?;
                for sheet in book.sheets(&sheets, &mut Vec::new())? {
                    let _ = (book.each_row(&sheet, &mut |_| Ok(true)), book.empty_formulas(&sheet));
                }
                Ok(true)
            }
        }
    }
}
