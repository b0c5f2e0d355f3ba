//! Controls Chromium by the DevTools protocol over two pipes: JSON messages, each ended by a zero byte.
//!
//! Invariant: all requests and errors of the browser are recorded. Every wait has a time limit.

use std::collections::{BTreeMap, VecDeque};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

const PATIENCE: Duration = Duration::from_secs(120);

/// A browser with one page.
pub struct Browser {
    child: Child,
    input: ChildStdin,
    output: Receiver<Value>,
    session: Option<String>,
    frame: Option<Value>,
    last_id: u64,
    events: VecDeque<Value>,
    /// Addresses of all requests.
    pub requests: Vec<String>,
    /// Errors and warnings on the console, and uncaught exceptions.
    pub complaints: Vec<String>,
    /// Addresses of all responses, by their status.
    responses: BTreeMap<u64, Vec<String>>,
    _profile: TempDir,
}

impl Browser {
    pub fn start() -> Self {
        let profile = tempfile::tempdir().expect("a folder");
        // The protocol uses descriptors 3 and 4; a shell connects them to the standard ones.
        let mut child = Command::new("sh")
            .args(["-c", "exec chromium \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>&1", "chromium"])
            .args(["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run"])
            .args([
                "--disable-background-networking",
                "--disable-component-update",
                "--disable-sync",
                "--hide-scrollbars",
            ])
            // Browsers trust loopback as they trust TLS, and this name as any other site.
            .arg("--host-resolver-rules=MAP plain.test 127.0.0.1")
            .args(["--remote-debugging-pipe", "--force-color-profile=srgb"])
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a shell");
        let (input, output) = (child.stdin.take().expect("piped"), child.stdout.take().expect("piped"));
        let (messages, received) = channel();
        std::thread::spawn(move || {
            for message in BufReader::new(output).split(0) {
                let message = message.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
                if message.is_none_or(|message| messages.send(message).is_err()) {
                    return;
                }
            }
        });
        let mut browser = Self {
            child,
            input,
            output: received,
            session: None,
            frame: None,
            last_id: 0,
            events: VecDeque::new(),
            requests: Vec::new(),
            complaints: Vec::new(),
            responses: BTreeMap::new(),
            _profile: profile,
        };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let session = browser.call("Target.attachToTarget", attach)["sessionId"].as_str().map(str::to_owned);
        browser.session = Some(session.expect("a session"));
        for domain in ["Page", "Runtime", "Log", "Network"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser
    }

    /// Sends a command and waits for its result.
    pub fn call(&mut self, method: &str, params: Value) -> Value {
        self.try_call(method, params).unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    fn try_call(&mut self, method: &str, params: Value) -> Result<Value, Value> {
        self.last_id += 1;
        let id = self.last_id;
        let mut message = json!({ "id": id, "method": method, "params": params });
        if let Some(session) = &self.session {
            message["sessionId"] = json!(session);
        }
        let sent = self.input.write_all(format!("{message}\0").as_bytes()).and_then(|()| self.input.flush());
        sent.expect("chromium runs; it is Debian's package `chromium`");
        let started = Instant::now();
        loop {
            let message = self.receive(started);
            if message["id"] == id {
                return message.get("error").cloned().map_or_else(|| Ok(message["result"].clone()), Err);
            }
            self.note(message);
        }
    }

    fn receive(&mut self, started: Instant) -> Value {
        match self.output.recv_timeout(PATIENCE.saturating_sub(started.elapsed())) {
            Ok(message) => message,
            Err(RecvTimeoutError::Timeout) => panic!("chromium did not answer in {PATIENCE:?}"),
            Err(RecvTimeoutError::Disconnected) => panic!("chromium has ended; is Debian's package `chromium` there?"),
        }
    }

    fn note(&mut self, event: Value) {
        let params = &event["params"];
        match event["method"].as_str().unwrap_or_default() {
            "Network.requestWillBeSent" => {
                self.requests.push(params["request"]["url"].as_str().unwrap_or_default().to_owned());
            }
            "Network.responseReceived" => {
                let status = params["response"]["status"].as_u64().expect("a response has a status");
                let url = params["response"]["url"].as_str().unwrap_or_default();
                self.responses.entry(status).or_default().push(url.to_owned());
            }
            "Runtime.exceptionThrown" | "Runtime.consoleAPICalled" => self.complaints.push(params.to_string()),
            "Log.entryAdded" if params["entry"]["level"] != "verbose" => self.complaints.push(params.to_string()),
            _ => {}
        }
        self.events.push_back(event);
        if self.events.len() > 1_000 {
            self.events.pop_front();
        }
    }

    /// The addresses that were answered with this status.
    pub fn answered_with(&self, status: u64) -> &[String] {
        self.responses.get(&status).map_or(&[], Vec::as_slice)
    }

    /// Opens a page, and waits until it is loaded.
    pub fn open(&mut self, url: &str) {
        self.events.clear();
        self.call("Page.navigate", json!({ "url": url }));
        let started = Instant::now();
        while !self.events.iter().any(|event| event["method"] == "Page.loadEventFired") {
            let message = self.receive(started);
            self.note(message);
        }
    }

    pub fn size(&mut self, width: u32, height: u32) {
        let metrics = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", metrics);
    }

    pub fn dark(&mut self, is_dark: bool) {
        let value = if is_dark { "dark" } else { "light" };
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": value }] });
        self.call("Emulation.setEmulatedMedia", features);
    }

    pub fn scripts(&mut self, are_on: bool) {
        self.call("Emulation.setScriptExecutionDisabled", json!({ "value": !are_on }));
    }

    /// From now on, expressions are about the page in this frame.
    pub fn enter(&mut self, frame: &Value) {
        self.frame =
            Some(self.call("Page.createIsolatedWorld", json!({ "frameId": frame }))["executionContextId"].clone());
    }

    /// The value of a JavaScript expression.
    pub fn value(&mut self, expression: &str) -> Value {
        self.try_value(expression).unwrap_or_else(|error| panic!("{expression}: {error}"))
    }

    /// Fails if the page is replaced meanwhile.
    fn try_value(&mut self, expression: &str) -> Result<Value, Value> {
        let mut order = json!({ "expression": expression, "returnByValue": true });
        if let Some(frame) = &self.frame {
            order["contextId"] = frame.clone();
        }
        let result = self.try_call("Runtime.evaluate", order)?;
        assert!(result["exceptionDetails"].is_null(), "{expression}: {}", result["exceptionDetails"]);
        Ok(result["result"]["value"].clone())
    }

    /// Waits until an expression is true, on this page or on one that replaces it.
    pub fn until(&mut self, expression: &str) {
        let started = Instant::now();
        while self.try_value(expression) != Ok(Value::Bool(true)) {
            assert!(
                started.elapsed() < PATIENCE,
                "never true: {expression}\n{}\n{:?}",
                self.value("document.body.innerText"),
                self.complaints
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    pub fn key(&mut self, key: &str) {
        // The browser's own reactions need more than the key's name.
        let (code, text) = match key {
            "Tab" => (9, ""),
            "Enter" => (13, "\r"),
            "Escape" => (27, ""),
            _ => (0, ""),
        };
        for kind in ["keyDown", "keyUp"] {
            let event = json!({ "type": kind, "key": key, "code": key, "windowsVirtualKeyCode": code, "text": text });
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Saves a picture of the whole page in the folder HOLDFAST_PICTURES, if that is set.
    pub fn picture(&mut self, name: &str) {
        let Some(folder) = std::env::var_os("HOLDFAST_PICTURES") else { return };
        let shot = self.call("Page.captureScreenshot", json!({ "format": "png", "captureBeyondViewport": true }));
        let encoded = shot["data"].as_str().expect("a picture");
        let path = std::path::Path::new(&folder).join(format!("page-{name}.png"));
        std::fs::write(path, decode(encoded)).expect("the folder is there");
    }
}

/// Base64 (RFC 4648).
fn decode(text: &str) -> Vec<u8> {
    const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let (mut bytes, mut bits, mut held) = (Vec::new(), 0_u32, 0_u32);
    for letter in text.bytes().filter_map(|byte| LETTERS.iter().position(|letter| *letter == byte)) {
        (bits, held) = ((bits << 6) | letter as u32, held + 6);
        if held >= 8 {
            held -= 8;
            bytes.push((bits >> held) as u8);
        }
    }
    bytes
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
