//! The first commands of the README, exactly as they stand there, each time from a fresh start.
//!
//! Invariant: what the README shows below a command is what the command prints.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::sandbox::{BINARY, Sandbox, run_bounded};

const STARTS: usize = 20;

/// The block of commands that counts the first rows.
fn first_commands() -> String {
    let readme =
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("README.md")).expect("there is one");
    let mut blocks = readme.split("```sh\n").skip(1).filter_map(|block| block.split("```").next());
    blocks.find(|block| block.starts_with("curl ")).expect("a block that begins with curl").to_owned()
}

/// The lines that the README shows as output. `…` stands for any text.
fn shown(commands: &str) -> Vec<&str> {
    commands.lines().filter_map(|line| line.strip_prefix("# ")).collect()
}

fn is_shown(shown: &str, printed: &str) -> bool {
    match shown.split_once('…') {
        Some((before, after)) => printed
            .strip_prefix(before)
            .is_some_and(|rest| rest.char_indices().any(|(at, _)| is_shown(after, &rest[at..]))),
        None => shown.trim_end() == printed.trim_end(),
    }
}

#[test]
fn the_readmes_first_query_has_the_rows_in_every_fresh_start() {
    let commands = first_commands();
    let program: PathBuf = Path::new(BINARY).parent().expect("a folder").into();
    for start in 0..STARTS {
        let sandbox = Sandbox::new("");
        let _running = sandbox.start();
        let mut shell = Command::new("bash");
        let paths = std::env::var_os("PATH").unwrap_or_default();
        let paths = std::iter::once(program.clone()).chain(std::env::split_paths(&paths));
        shell.args(["-ec", &commands.replace("http://127.0.0.1:7070", &sandbox.url())]);
        shell.env("HOLDFAST_SERVER", sandbox.url()).env("PATH", std::env::join_paths(paths).expect("valid paths"));
        let finished = run_bounded(shell, Duration::from_secs(60));
        let printed = String::from_utf8_lossy(&finished.output.stdout).into_owned();
        // curl ends its output without a line break.
        let printed = printed.replacen("}}", "}}\n", 1);
        let is_same = shown(&commands).len() == printed.lines().count()
            && shown(&commands).into_iter().zip(printed.lines()).all(|(shown, printed)| is_shown(shown, printed));
        assert!(is_same, "start {start} printed\n{printed}\n{}", finished.stderr());
    }
}
