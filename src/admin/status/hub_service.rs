//! Live events: builds the document once a second, as long as somebody watches, and sends it to all watchers.
//!
//! Invariant: the number of watchers is bounded, and each holds at most one update. A slow watcher skips updates, so
//! that it never gets an old one. When the node stops, every stream ends.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, Stream};
use holdfast_runtime::locks::lock;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

use super::page;
use super::view::ClusterView;
use crate::format::clock;
use crate::ports::ViewSource;
use crate::readiness::{Phase, Readiness};

const INTERVAL: Duration = Duration::from_secs(1);
/// How soon an open stream notices that the node stops.
const STOP_CHECK: Duration = Duration::from_millis(200);

/// Shared by all watchers.
#[derive(Clone)]
pub struct Hub(Arc<Shared>);

struct Shared {
    view: ViewSource,
    readiness: Readiness,
    interval: Duration,
    places: Arc<Semaphore>,
    newest: watch::Sender<Option<Arc<Frame>>>,
    /// Builds the document while somebody watches.
    builder: Mutex<Option<JoinHandle<()>>>,
}

/// The document at one time, in the forms that watchers ask for.
struct Frame {
    now: String,
    title: String,
    document: Bytes,
    incidents: Bytes,
    /// Each with its fingerprint: a watcher gets only the parts that changed.
    parts: Vec<(u64, page::PagePart)>,
}

/// What a watcher gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchForm {
    /// The document, and incidents when they change.
    Documents,
    /// The page's parts that changed.
    Parts,
}

#[derive(Serialize)]
struct Parts<'a> {
    now: &'a str,
    title: &'a str,
    parts: Vec<ChangedPart<'a>>,
}

#[derive(Serialize)]
struct ChangedPart<'a> {
    id: &'a str,
    content: &'a str,
}

/// One watcher.
struct Watcher {
    hub: Hub,
    form: WatchForm,
    newest: watch::Receiver<Option<Arc<Frame>>>,
    /// Fingerprints of what it has got.
    sent: Vec<u64>,
    has_begun: bool,
    _place: OwnedSemaphorePermit,
}

impl Hub {
    /// `most`: watchers at a time.
    pub fn new(view: ViewSource, readiness: Readiness, most: usize) -> Self {
        Self::with_interval(view, readiness, most, INTERVAL)
    }

    fn with_interval(view: ViewSource, readiness: Readiness, most: usize, interval: Duration) -> Self {
        let places = Arc::new(Semaphore::new(most.min(Semaphore::MAX_PERMITS)));
        let newest = watch::Sender::new(None);
        Self(Arc::new(Shared { view, readiness, interval, places, newest, builder: Mutex::default() }))
    }

    /// A stream of server-sent events; `None` if too many watch.
    pub fn watch(&self, form: WatchForm) -> Option<impl Stream<Item = Bytes> + use<>> {
        let place = self.0.places.clone().try_acquire_owned().ok()?;
        let mut builder = lock(&self.0.builder);
        // Subscribe under the lock: the builder checks for subscribers under the same lock before it ends.
        let mut newest = self.0.newest.subscribe();
        newest.mark_changed();
        if builder.as_ref().is_none_or(JoinHandle::is_finished) {
            // The last builder's document is old.
            self.0.newest.send_replace(None);
            *builder = Some(tokio::spawn(self.clone().build()));
        }
        drop(builder);
        let watcher = Watcher { hub: self.clone(), form, newest, sent: Vec::new(), has_begun: false, _place: place };
        Some(stream::unfold(watcher, |mut watcher| async move { Some((watcher.next().await?, watcher)) }))
    }

    fn is_stopping(&self) -> bool {
        self.0.readiness.phase() == Phase::Stopping
    }

    async fn build(self) {
        let mut ticks = tokio::time::interval(self.0.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if self.is_stopping() {
                return;
            }
            let view = (self.0.view)().await;
            self.0.newest.send_replace(Some(Arc::new(Frame::of(&view))));
            let mut builder = lock(&self.0.builder);
            if self.0.newest.receiver_count() == 0 {
                *builder = None;
                return;
            }
        }
    }
}

impl Frame {
    fn of(view: &ClusterView) -> Self {
        let parts = page::parts(view).into_iter().map(|part| (fingerprint(&part.content), part));
        Self {
            now: clock(&view.now, &view.now),
            title: page::title(view),
            document: json(view),
            incidents: json(&view.incidents()),
            parts: parts.collect(),
        }
    }
}

fn json(document: &impl Serialize) -> Bytes {
    serde_json::to_vec(document).expect("a document is plain data").into()
}

fn fingerprint(content: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    hasher.finish()
}

impl Watcher {
    /// The next update; `None` when the node stops.
    async fn next(&mut self) -> Option<Bytes> {
        if !self.has_begun {
            self.has_begun = true;
            // Shows at once that the stream is open, and has browsers reconnect after a second.
            return Some(Bytes::from_static(b"retry: 1000\n\n"));
        }
        loop {
            if self.hub.is_stopping() {
                return None;
            }
            let Ok(changed) = tokio::time::timeout(STOP_CHECK, self.newest.changed()).await else { continue };
            changed.ok()?;
            let frame = self.newest.borrow_and_update().clone();
            if let Some(frame) = frame {
                return Some(self.events(&frame));
            }
        }
    }

    fn events(&mut self, frame: &Frame) -> Bytes {
        match self.form {
            WatchForm::Documents => {
                let mut events = event("cluster", &frame.document);
                let incidents = fingerprint(&frame.incidents);
                if self.sent != [incidents] {
                    events.extend(event("incidents", &frame.incidents));
                    self.sent = vec![incidents];
                }
                events.into()
            }
            WatchForm::Parts => {
                let is_new = |index: usize, print: &u64| self.sent.get(index) != Some(print);
                let changed = frame.parts.iter().enumerate().filter(|(index, (print, _))| is_new(*index, print));
                let parts = changed.map(|(_, (_, part))| ChangedPart { id: part.id, content: &part.content }).collect();
                let update = json(&Parts { now: &frame.now, title: &frame.title, parts });
                self.sent = frame.parts.iter().map(|(print, _)| *print).collect();
                event("parts", &update).into()
            }
        }
    }
}

/// JSON from serde has no line breaks, so it fits one `data:` line.
fn event(name: &str, data: &[u8]) -> Vec<u8> {
    [b"event: ", name.as_bytes(), b"\ndata: ", data, b"\n\n"].concat()
}

#[cfg(test)]
#[path = "hub_service_tests.rs"]
mod tests;
