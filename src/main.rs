//! The program: sets the allocator and starts the command line.
//!
//! Invariant: nothing is decided here.

mod allocator;

use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::use_small_pages();
    holdfast::cli::run(holdfast::BUILD)
}
