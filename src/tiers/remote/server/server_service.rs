//! Serves this process's tiers to its peers.
//!
//! No actor is needed: a request owns all that it needs, and the tiers are built to be shared. Invariant: the network's
//! thread only passes requests on; work goes on when the peer is gone; whatever a peer can make this process hold is
//! bounded.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::codec::CodecError;
use holdfast_model::units::ByteSize;
use holdfast_net::link::{CallRefusal, CallRefusalKind, Handler, NetError, Peer, StreamReader, StreamWriter};
use holdfast_runtime::byte_budget::ByteBudget;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::debug;

use super::publications_service::{self, WriterSessions};
use super::request_service::RequestHandler;
use super::settings::Settings;
use super::watches_service;
use super::workers_service::Workers;
use crate::Sink;
use crate::cache::AnswerCache;
use crate::cold::Cold;
use crate::kv::Kv;
use crate::mq::Mq;
use crate::remote::stream_items::{self, Opening};
use crate::remote::{body_stream, reply};

/// The tiers of this process.
#[derive(Clone)]
pub struct LocalTiers {
    pub mq: Arc<dyn Mq>,
    pub kv: Arc<dyn Kv>,
    pub hot: Arc<dyn Sink>,
    pub cache: Arc<dyn Sink>,
    pub answers: Arc<dyn AnswerCache>,
    pub cold: Arc<dyn Cold>,
    pub partitions: u16,
}

/// The handler of the services STORE and HOURS.
pub struct TierServer {
    shared: Arc<Shared>,
    workers: Workers,
    /// Each stream that may bring publications has a receiver.
    is_closing: watch::Sender<bool>,
}

struct Shared {
    requests: RequestHandler,
    sessions: WriterSessions,
    settings: Settings,
    /// For requests that are too long for a call.
    memory: ByteBudget,
    /// The longest reply to a call.
    body_bytes: usize,
}

/// Why a stream ended early.
#[derive(Debug, Error)]
enum StreamError {
    #[error(transparent)]
    Net(#[from] NetError),
    #[error(transparent)]
    Malformed(#[from] CodecError),
    #[error("the peer sent nothing for too long, or there was no memory for its request")]
    Stalled,
    #[error("the client has begun a newer session")]
    OldSession,
}

impl TierServer {
    /// `body`: this process's `[net] body`. An error: the system gave no thread.
    pub fn start(tiers: LocalTiers, settings: Settings, body: ByteSize) -> std::io::Result<Arc<Self>> {
        let workers = Workers::start(settings.threads)?;
        let shared = Shared {
            requests: RequestHandler::new(tiers),
            sessions: WriterSessions::new(settings.writers),
            memory: ByteBudget::new(settings.long_memory.bytes()),
            body_bytes: body.bytes(),
            settings,
        };
        Ok(Arc::new(Self { shared: Arc::new(shared), workers, is_closing: watch::Sender::default() }))
    }

    /// Takes no more publications. Resolves once all that were taken are answered.
    pub async fn stop_publications(&self) {
        self.is_closing.send_replace(true);
        self.is_closing.closed().await;
    }
}

impl Handler for TierServer {
    fn call<'a>(&'a self, peer: &'a Peer, _service: u16, body: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>> {
        let (shared, boot) = (self.shared.clone(), peer.boot);
        let work = self.workers.spawn(async move { shared.reply_to_call(boot, body).await });
        async move {
            match work.await {
                Ok(Ok(reply)) => Ok(reply),
                Ok(Err(error)) => Err(CallRefusal::new(CallRefusalKind::Malformed, error.to_string())),
                Err(error) => Err(CallRefusal::new(CallRefusalKind::Failed, error.to_string())),
            }
        }
        .boxed()
    }

    /// A store gets no messages.
    fn receive<'a>(&'a self, _peer: &'a Peer, _service: u16, _body: Bytes) -> BoxFuture<'a, ()> {
        std::future::ready(()).boxed()
    }

    fn stream<'a>(
        &'a self,
        peer: &'a Peer,
        _service: u16,
        writer: StreamWriter,
        reader: StreamReader,
    ) -> BoxFuture<'a, ()> {
        let (shared, boot, name) = (self.shared.clone(), peer.boot, peer.name.clone());
        let is_closing = self.is_closing.subscribe();
        if *is_closing.borrow() {
            // Here, since the workers may be gone before they get to it.
            let _ = writer.finish();
            return std::future::ready(()).boxed();
        }
        drop(self.workers.spawn(async move {
            if let Err(error) = shared.serve_stream(boot, writer, reader, is_closing).await {
                // The peer sees that the stream was broken off, and reports it.
                debug!(peer = name, %error, "stream ended early");
            }
        }));
        std::future::ready(()).boxed()
    }
}

impl Shared {
    async fn reply_to_call(&self, boot: u128, body: Bytes) -> Result<Bytes, CodecError> {
        let (max_reply, reply) = self.requests.handle(boot, body).await?;
        let is_too_long = reply.len() as u64 > max_reply.min(self.body_bytes as u64);
        Ok(if is_too_long { reply::too_long() } else { reply.to_bytes() })
    }

    async fn serve_stream(
        &self,
        boot: u128,
        writer: StreamWriter,
        mut reader: StreamReader,
        mut is_closing: watch::Receiver<bool>,
    ) -> Result<(), StreamError> {
        let stall = self.settings.stall.duration();
        let opening = timeout(stall, reader.read()).await.map_err(|_| StreamError::Stalled)??;
        match stream_items::open(&opening.unwrap_or_default())? {
            Opening::Request { bytes } => {
                drop(is_closing);
                self.reply_to_stream(boot, bytes, writer, reader).await
            }
            Opening::Watch => {
                drop(is_closing);
                watches_service::serve(self.requests.tiers(), (writer, reader)).await;
                Ok(())
            }
            Opening::Publish { instance, session } => {
                let session = self.sessions.enter((boot, instance), session).ok_or(StreamError::OldSession)?;
                let most = self.settings.publications;
                let closing = is_closing.wait_for(|is_closing| *is_closing).map(drop);
                publications_service::serve(self.requests.tiers(), session, stall, most, (writer, reader), closing)
                    .await;
                Ok(())
            }
        }
    }

    async fn reply_to_stream(
        &self,
        boot: u128,
        bytes: u64,
        mut writer: StreamWriter,
        mut reader: StreamReader,
    ) -> Result<(), StreamError> {
        let stall = self.settings.stall.duration();
        let reply = {
            let wanted = usize::try_from(bytes).unwrap_or(usize::MAX);
            let reserved = timeout(stall, self.memory.reserve(wanted)).await;
            let Ok(Some(_memory)) = reserved else { return Err(StreamError::Stalled) };
            let read = timeout(stall, body_stream::read(&mut reader, bytes)).await;
            let request = read.map_err(|_| StreamError::Stalled)??;
            self.requests.handle(boot, request).await?.1
        };
        body_stream::write_length(&mut writer, reply.len()).await?;
        body_stream::write(&mut writer, reply.parts()).await?;
        Ok(writer.finish()?)
    }
}
