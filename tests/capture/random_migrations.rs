//! Random migrations on each database that `scripts/services` installs: every exact answer equals the server's own `select`.
//!
//! Invariant: `tests/checks/ddl` makes the statements and the comparison; for more of them, run it by itself.

use crate::services::database::Kind;
use crate::services::python;

#[test]
fn i1_after_random_migrations_every_exact_answer_equals_the_database() {
    for (seed, kind) in (1..).zip(Kind::ALL) {
        let Some(server) = kind.start_if_installed(&[]) else { continue };
        let folder = tempfile::TempDir::new().expect("a folder");
        let output = python::check("ddl.fuzz")
            .args([env!("CARGO_BIN_EXE_holdfast"), kind.name(), "--statements", "32"])
            .args([format!("--seed={seed}"), format!("--port={}", server.port())])
            .env("TMPDIR", folder.path())
            .output()
            .expect("python3 runs");
        let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && said.contains("32 statements accepted"), "{said}");
    }
}
