//! The tools in `scripts`, as far as they need no server.
//!
//! Invariant: a path that docs/compatibility.md promises is never removed from `PROMISED`.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Output};

use tempfile::TempDir;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const PROMISED: [&str; 10] = [
    "bench-on-services",
    "chaos",
    "check",
    "local-cluster",
    "measure",
    "no-false-alarms",
    "package",
    "sample-flights",
    "scale-slaves",
    "services",
];

fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[test]
fn the_scripts_that_users_were_told_to_run_are_still_there() {
    for name in PROMISED {
        let found = fs::metadata(Path::new(ROOT).join("scripts").join(name));
        assert!(found.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o100 != 0), "scripts/{name}");
    }
}

#[test]
fn the_bucket_is_imported_with_only_scripts_on_the_path() {
    let program =
        "import sys; sys.path.insert(0, 'scripts'); from machines import bucket; assert bucket.SERVICES.is_file()";
    let ended = Command::new("python3").current_dir(ROOT).args(["-I", "-B", "-c", program]).output().expect("python3");
    assert!(ended.status.success(), "{}", said(&ended));
}

#[test]
fn package_starts_in_any_folder() {
    let folder = TempDir::new().expect("a folder");
    let mut package = Command::new(Path::new(ROOT).join("scripts/package"));
    let ended = package.current_dir(&folder).args(["--binaries", "none", "--out", "out"]).output().expect("bash");
    assert!(!ended.status.success() && said(&ended).contains("none has no holdfast"), "{}", said(&ended));
    assert!(folder.path().join("out").is_dir(), "relative paths begin in the caller's folder");
}

/// A target folder whose holdfast is `tools/scripted-holdfast`, and the folder of its measurements.
struct Measurements(TempDir);

impl Measurements {
    fn new() -> Self {
        let folder = TempDir::new().expect("a folder");
        fs::create_dir(folder.path().join("release")).expect("a folder");
        let program = Path::new(ROOT).join("tests/tools/scripted-holdfast");
        symlink(program, folder.path().join("release/holdfast")).expect("a link");
        Self(folder)
    }

    /// The benchmark `http` of this build runs this line of shell.
    fn take(&self, build: &str, benchmark: &str) -> Output {
        let mut measure = Command::new(Path::new(ROOT).join("scripts/measure"));
        measure.env("CARGO_TARGET_DIR", self.0.path()).env("BUILD", build).env("BENCHMARK", benchmark);
        measure.arg(self.0.path()).arg("http").output().expect("bash")
    }

    fn kept(&self) -> String {
        fs::read_to_string(self.0.path().join("http.txt")).expect("the output is kept")
    }
}

#[test]
fn a_later_pass_neither_overwrites_nor_hides_a_failed_measurement() {
    let measurements = Measurements::new();
    assert_eq!(measurements.take("one", "echo fast").status.code(), Some(0));
    assert_eq!(measurements.take("one", "echo slow; exit 7").status.code(), Some(1));
    let lucky = measurements.take("one", "echo lucky");
    assert_eq!(lucky.status.code(), Some(1));
    assert!(said(&lucky).contains("http (one): 1 of 3 failed; exit codes: 0 7 0"), "{}", said(&lucky));

    let fixed = measurements.take("two", "echo fixed");
    assert_eq!(fixed.status.code(), Some(0));
    for line in ["http (one): 1 of 3 failed", "http (two): 0 of 1 failed"] {
        assert!(said(&fixed).contains(line), "{}", said(&fixed));
    }
    let kept = measurements.kept();
    assert!(["fast", "slow", "lucky", "fixed"].iter().all(|word| kept.lines().any(|line| line == *word)), "{kept}");
}

#[test]
fn an_interrupted_measurement_is_reported_too() {
    let measurements = Measurements::new();
    assert_eq!(measurements.take("one", "kill -KILL $PPID").status.code(), None);
    let next = measurements.take("one", "echo fast");
    assert_eq!(next.status.code(), Some(1));
    assert!(said(&next).contains("1 of 2 failed; exit codes: interrupted 0"), "{}", said(&next));
}
