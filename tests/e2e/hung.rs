//! A process that hangs for real: its log is a pipe that is full, so the main thread stays in its next line, with the log's lock.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::client::Reply;
use crate::sandbox::{Running, Sandbox, signal};

const CONFIG: &str = "[cluster]\npartitions = 1\n[node]\nhang_timeout = \"4s\"\n";
const PATIENCE: Duration = Duration::from_secs(60);
const HANGS: &str = "this process hangs";
const FILLER: &str = "what fills the pipe\n";

fn livez(running: &Running) -> Reply {
    running.client.block_on(running.client.http.get("/livez")).expect("the probe is answered")
}

fn wait_for(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < PATIENCE, "{what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Fills the log, and has the master log incidents until the process hangs.
fn hang(sandbox: &Sandbox, running: &Running, log: &File) {
    let mut log = log.try_clone().expect("a second handle");
    std::thread::spawn(move || log.write_all(FILLER.repeat(100_000).as_bytes()));
    let mut modes = ["degraded", "auto"].into_iter().cycle();
    wait_for("/livez fails", || {
        sandbox.run(&["tier", "cache", modes.next().expect("it has no end"), "--timeout", "1s"]);
        livez(running).status == 503
    });
}

#[test]
fn a_pause_is_no_hang_and_a_hang_fails_livez_is_logged_and_ends_on_sigterm() {
    let sandbox = Sandbox::new(CONFIG);
    let path = sandbox.path("holdfast.log");
    assert!(Command::new("mkfifo").arg(&path).status().expect("mkfifo runs").success());
    let log = File::options().read(true).write(true).open(&path).expect("a pipe");
    let mut running = sandbox.spawn();
    // A failing test would read it to its end.
    std::fs::remove_file(path).expect("it is ours");
    running.wait_ready();

    // For longer than `hang_timeout`.
    signal(running.pid(), "STOP");
    let status = sandbox.run(&["status", "--timeout", "5s"]);
    let said = String::from_utf8_lossy(&status.stderr);
    assert!(status.status.code() == Some(4) && said.contains("has not answered for 5s"), "{said}");
    signal(running.pid(), "CONT");
    assert_eq!(livez(&running).status, 200);
    wait_for("all is well again", || sandbox.run(&["status"]).status.success());

    hang(&sandbox, &running, &log);
    wait_for("/livez names it", || livez(&running).body["detail"].to_string().contains("the main thread"));
    assert!(!running.client.is_ready());
    let lines = BufReader::new(log.try_clone().expect("a second handle")).lines().map_while(Result::ok);
    let reader = std::thread::spawn(|| lines.take_while(|it| !it.contains("progress again")).collect::<Vec<_>>());
    wait_for("it goes on once its log is read", || reader.is_finished() && livez(&running).status == 200);
    let said = reader.join().expect("it only reads").join("\n");
    let (before, after) = said.split_once(FILLER).expect("the pipe was filled");
    assert!(!before.contains(HANGS), "{before}");
    assert!(after.lines().any(|line| line.contains(HANGS) && line.contains("the main thread (thread ")));

    hang(&sandbox, &running, &log);
    assert_eq!(running.terminate(PATIENCE).code(), Some(1));
}
