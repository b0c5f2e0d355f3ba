//! Runs the handlers of one connection's requests.
//!
//! Invariant: handlers end with the connection; every call gets an answer, even if its handler panics or is dropped.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use super::connection::PeerConnection;
use super::stream::{StreamReader, StreamWriter};
use crate::error::{CallRefusal, CallRefusalKind};
use crate::link::Handler;

pub struct Handlers {
    connection: Arc<PeerConnection>,
    handler: Arc<dyn Handler>,
    tasks: JoinSet<()>,
    /// A queue for each service, so that a slow service blocks no other. The peer's windows bound them.
    receivers: HashMap<u16, mpsc::UnboundedSender<Bytes>>,
}

impl Handlers {
    pub fn new(connection: Arc<PeerConnection>, handler: Arc<dyn Handler>) -> Self {
        Self { connection, handler, tasks: JoinSet::new(), receivers: HashMap::new() }
    }

    fn drop_finished(&mut self) {
        while self.tasks.try_join_next().is_some() {}
    }

    pub fn start_call(&mut self, id: u64, service: u16, body: Bytes) -> AbortHandle {
        self.drop_finished();
        let (connection, handler) = (self.connection.clone(), self.handler.clone());
        let owed = PendingAnswer { connection, id, outcome: None };
        self.tasks.spawn(async move {
            owed.connection.wait_for_answer_room().await;
            let outcome = handler.call(owed.connection.peer(), service, body).await;
            owed.send(outcome);
        })
    }

    pub fn start_stream(&mut self, service: u16, writer: StreamWriter, reader: StreamReader) {
        self.drop_finished();
        let (connection, handler) = (self.connection.clone(), self.handler.clone());
        self.tasks.spawn(async move { handler.stream(connection.peer(), service, writer, reader).await });
    }

    pub fn receive(&mut self, service: u16, body: Bytes) {
        let (connection, handler, tasks) = (&self.connection, &self.handler, &mut self.tasks);
        let receiver = self.receivers.entry(service).or_insert_with(|| {
            let (sender, receiver) = mpsc::unbounded_channel();
            tasks.spawn(receive_all(connection.clone(), handler.clone(), service, receiver));
            sender
        });
        // The receiving task ends only with the connection, so an error does not matter.
        let _ = receiver.send(body);
    }
}

async fn receive_all(
    connection: Arc<PeerConnection>,
    handler: Arc<dyn Handler>,
    service: u16,
    mut messages: mpsc::UnboundedReceiver<Bytes>,
) {
    while let Some(body) = messages.recv().await {
        let length = body.len();
        // A panic loses one message, not those after it. The panic hook has logged it.
        let _ = AssertUnwindSafe(handler.receive(connection.peer(), service, body)).catch_unwind().await;
        if connection.with_mux(|mux| mux.received(service, length)).is_err() {
            return;
        }
    }
}

/// Sends the answer when it is dropped, whatever happened to the handler.
struct PendingAnswer {
    connection: Arc<PeerConnection>,
    id: u64,
    outcome: Option<Result<Bytes, CallRefusal>>,
}

impl PendingAnswer {
    fn send(mut self, outcome: Result<Bytes, CallRefusal>) {
        self.outcome = Some(outcome);
    }
}

impl Drop for PendingAnswer {
    fn drop(&mut self) {
        let unanswered = || Err(CallRefusal::new(CallRefusalKind::Failed, "the handler ended without an answer"));
        let outcome = self.outcome.take().unwrap_or_else(unanswered);
        self.connection.answer(self.id, outcome);
    }
}
