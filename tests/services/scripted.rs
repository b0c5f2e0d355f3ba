//! A store for cold history, started by `scripts/services` in a folder of its own.
//!
//! Invariant: it ends with the test.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;

use super::{cache, is_there};

pub struct Scripted {
    name: &'static str,
    folder: TempDir,
    /// `http://127.0.0.1:PORT`.
    pub url: String,
}

fn script(folder: &Path, verb: &str, name: &str) -> Output {
    let services = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/services");
    Command::new(services).args([verb, name]).env("HOLDFAST_SERVICES", folder).output().expect("bash runs")
}

impl Scripted {
    pub fn is_installed(name: &str) -> bool {
        let is_it = |path: &PathBuf| {
            let file = path.file_name().unwrap_or_default().to_string_lossy();
            file.starts_with(&format!("{name}-")) && path.join("complete").exists()
        };
        let installed =
            fs::read_dir(cache()).into_iter().flatten().flatten().map(|entry| entry.path()).any(|it| is_it(&it));
        let found = if installed { Ok(()) } else { Err(format!("install it with scripts/services install {name}")) };
        is_there(name, found)
    }

    pub fn start_if_installed(name: &'static str) -> Option<Self> {
        if !Self::is_installed(name) {
            return None;
        }
        let folder = tempfile::tempdir().expect("a folder");
        // OpenSearch refuses root and runs as another user.
        fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).expect("it is ours");
        let started = script(folder.path(), "start", name);
        let text = String::from_utf8_lossy(&started.stdout);
        let url = text.split_whitespace().find(|word| word.starts_with("http://")).map(str::to_owned);
        let errors = String::from_utf8_lossy(&started.stderr).into_owned();
        Some(Self { name, folder, url: url.unwrap_or_else(|| panic!("{name} does not start: {text}{errors}")) })
    }

    /// For S3: the configuration of mq and cold in this folder of its bucket.
    pub fn as_mq_and_cold(&self, folder: &str) -> String {
        format!(
            "[tiers.mq]\nkind = 's3'\n[tiers.cold]\nkind = 's3'\nurl = 's3://holdfast/{folder}'\n\
             s3 = {{ endpoint = '{}', access_key = 'holdfast', secret_key = 'holdfast-secret' }}\n",
            self.url
        )
    }

    /// For S3: removes a folder of its bucket, through the store's filer.
    pub fn remove_folder(&self, folder: &str) {
        let ports = fs::read_to_string(self.folder.path().join(self.name).join("ports")).expect("it runs");
        let filer = ports.split_whitespace().last().expect("it has ports");
        let url = format!("http://127.0.0.1:{filer}/buckets/holdfast/{folder}?recursive=true");
        assert!(Command::new("curl").args(["-fsS", "-X", "DELETE", &url]).status().expect("curl runs").success());
    }

    /// The process's id, for signals.
    pub fn process(&self) -> u32 {
        let folder = self.folder.path().join(self.name);
        // HBase is a server and a gateway; the server has the data.
        let pid = fs::read_to_string(folder.join("pid")).or_else(|_| fs::read_to_string(folder.join("server/pid")));
        let pid = pid.expect("it runs");
        pid.trim().parse().expect("a number")
    }

    pub fn signal(&self, name: &str) {
        let sent = Command::new("kill").args([&format!("-{name}"), &self.process().to_string()]).status();
        assert!(sent.expect("kill is installed").success(), "{} runs", self.name);
    }

    pub fn stop(&self) {
        let stopped = script(self.folder.path(), "stop", self.name);
        assert!(stopped.status.success(), "{}", String::from_utf8_lossy(&stopped.stderr));
    }

    /// Starts it again, with its data and at its address.
    pub fn start(&self) {
        let started = script(self.folder.path(), "start", self.name);
        assert!(started.status.success(), "{}", String::from_utf8_lossy(&started.stderr));
    }
}

impl Drop for Scripted {
    fn drop(&mut self) {
        let _ = script(self.folder.path(), "stop", self.name);
    }
}
