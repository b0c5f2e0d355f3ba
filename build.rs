//! Names the build's commit, and links librdkafka without what crashes it (`src/tiers/mq/kafka_hints.rs` says why).

use std::env;
use std::path::Path;
use std::process::Command;

/// What the programs are made of. Other changes, and commits alone, rebuild nothing: the earlier commit has the same sources.
const SOURCES: [&str; 5] = ["src", "build.rs", "cluster.toml", "Cargo.toml", "Cargo.lock"];

fn main() {
    SOURCES.iter().for_each(|path| println!("cargo::rerun-if-changed={path}"));
    println!("cargo::rerun-if-env-changed=HOLDFAST_COMMIT");
    let commit = env::var("HOLDFAST_COMMIT").ok().filter(|commit| !commit.is_empty()).or_else(checked_out);
    let suffix = commit.map(|commit| format!("+{commit}")).unwrap_or_default();
    println!("cargo::rustc-env=BUILD_VERSION={}{suffix}", env!("CARGO_PKG_VERSION"));
    if env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux") {
        println!("cargo::rustc-link-arg=-Wl,--wrap=rd_kafka_metadata_update_op");
    }
}

fn checked_out() -> Option<String> {
    // An unpacked archive may lie inside another project's repository.
    if !Path::new(".git").exists() {
        return None;
    }
    let commit = git(&["rev-parse", "--short=7", "HEAD"])?;
    let changes = git(&[&["--no-optional-locks", "status", "--porcelain", "--"][..], &SOURCES].concat())?;
    Some(if changes.is_empty() { commit } else { commit + ".dirty" })
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
