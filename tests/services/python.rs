//! Runs the modules of `tests/checks`, which are found from the repository's top folder.

use std::ffi::OsStr;
use std::process::Command;

/// `module` is named from `tests.checks` on, such as `sql.tpch`.
pub fn check(module: &str) -> Command {
    check_with("python3", module)
}

/// For a module that needs the packages of this Python.
pub fn check_with(python: impl AsRef<OsStr>, module: &str) -> Command {
    let mut command = Command::new(python);
    command.current_dir(env!("CARGO_MANIFEST_DIR")).args(["-B", "-m", &format!("tests.checks.{module}")]);
    command
}
