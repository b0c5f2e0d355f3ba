//! The client of a store: a request goes by a call, or over a stream if it or its reply is too long for a call.
//!
//! Invariant: every request ends by its deadline. Any failure on the way is `Unavailable`, because the outcome is unknown;
//! only a request that was never sent, for lack of room, is `Busy`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use holdfast_model::id::PartitionId;
use holdfast_model::units::ByteSize;
use holdfast_net::envelope::{Envelope, Message};
use holdfast_net::link::{Link, LinkState, NetError, StreamReader, StreamWriter};
use holdfast_net::service::{FindLink, STORE};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::body_stream;
use super::reply;
use super::request::{TierCall, TierRequest};
use super::settings::Settings;
use super::stream_items::{self, Opening};
use crate::{SinkName, TierError};

const MOVE_POLL: Duration = Duration::from_millis(100);

/// The store that hosts the tiers of this process; shared by their adapters.
pub struct RemoteStore {
    link_to: FindLink,
    /// Has a store ever been known?
    was_known: AtomicBool,
    /// The number of the service that has the tiers.
    service: u16,
    settings: Settings,
    /// The longest body of a call or of its reply.
    body_bytes: usize,
    /// Tells the clients of one process apart.
    instance: u64,
    writes: AtomicU64,
    calls: Semaphore,
    long_requests: Semaphore,
}

pub fn unavailable(tier: &'static str, reason: impl ToString) -> TierError {
    TierError::Unavailable { tier, reason: reason.to_string() }
}

pub fn busy(tier: &'static str, reason: impl ToString) -> TierError {
    TierError::Busy { tier, reason: reason.to_string() }
}

fn late(after: Duration) -> String {
    format!("the store did not answer within {} ms; whether it was done is not known", after.as_millis())
}

impl RemoteStore {
    /// `body`: this process's `[net] body`.
    pub fn new(link_to: FindLink, settings: Settings, body: ByteSize) -> Arc<Self> {
        Self::of_service(STORE, link_to, settings, body)
    }

    /// Tiers that a node offers under another service than `STORE`.
    pub fn of_service(service: u16, link_to: FindLink, settings: Settings, body: ByteSize) -> Arc<Self> {
        static INSTANCES: AtomicU64 = AtomicU64::new(1);
        let slots = |most: usize| Semaphore::new(most.clamp(1, Semaphore::MAX_PERMITS));
        let (calls, long_requests) = (slots(settings.calls_at_once), slots(settings.long_at_once));
        let instance = INSTANCES.fetch_add(1, Ordering::Relaxed);
        Arc::new(Self {
            link_to,
            was_known: AtomicBool::new(false),
            service,
            settings,
            body_bytes: body.bytes(),
            instance,
            writes: AtomicU64::new(0),
            calls,
            long_requests,
        })
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub fn instance(&self) -> u64 {
        self.instance
    }

    /// Numbers the writes that the store must not do in another order.
    pub fn next_write(&self) -> u64 {
        self.writes.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Waits for the first attempt to connect: a node gets tasks as soon as it knows the store.
    async fn link(&self, tier: &'static str) -> Result<Arc<dyn Link>, TierError> {
        let link = (self.link_to)().ok_or_else(|| match self.was_known.load(Ordering::Relaxed) {
            true => unavailable(tier, "no store is known to this node"),
            // The masters will name one in a moment: that is no outage.
            false => busy(tier, "this node has not heard of a store yet"),
        })?;
        self.was_known.store(true, Ordering::Relaxed);
        // If the attempt fails, the call fails, too.
        LinkState::after_first_attempt(&*link, self.settings.deadline.duration()).await;
        Ok(link)
    }

    /// Resolves once another node is the store than at this call. The former one may not know, and keep its streams open.
    pub fn moved(&self) -> impl Future<Output = String> + use<> {
        let (link_to, before) = (self.link_to.clone(), (self.link_to)());
        async move {
            while link_to().zip(before.as_ref()).is_none_or(|(now, before)| Arc::ptr_eq(&now, before)) {
                sleep(MOVE_POLL).await;
            }
            "the store has moved".to_owned()
        }
    }

    pub async fn open(&self, tier: &'static str, opening: Opening) -> Result<(StreamWriter, StreamReader), TierError> {
        let (mut writer, reader) =
            self.link(tier).await?.open(self.service).map_err(|error| unavailable(tier, error))?;
        match writer.write(stream_items::seal(&opening)).await {
            Ok(()) => Ok((writer, reader)),
            Err(error) => Err(unavailable(tier, error)),
        }
    }

    /// Calls a tier's method. `T` is what that method returns.
    pub async fn call<T: Message>(
        &self,
        tier: &'static str,
        partition: PartitionId,
        call: TierCall,
        bodies: Vec<Bytes>,
    ) -> Result<T, TierError> {
        // A snapshot seldom fits the reply to a call, and writing files takes its time.
        let is_long = matches!(call, TierCall::KvSnapshot | TierCall::SinkWrite(SinkName::Cold, _));
        let request = TierRequest { partition, max_reply: self.body_bytes as u64, call }.seal(bodies);
        let decode = |reply| {
            reply::decode(reply)
                .map_err(|error| unavailable(tier, format!("the store's reply cannot be read: {error}")))
        };
        if !is_long
            && request.len() <= self.body_bytes
            && let Some(reply) = self.request_by_call(tier, &request).await?
            && let Some(result) = decode(reply)?
        {
            return result;
        }
        let result = decode(self.request_by_stream(tier, &request).await?)?;
        result.unwrap_or_else(|| Err(unavailable(tier, "the store says that its reply is too long for a stream")))
    }

    /// `None`: the request is too long for a call.
    async fn request_by_call(&self, tier: &'static str, request: &Envelope) -> Result<Option<Bytes>, TierError> {
        let deadline = self.settings.deadline.duration();
        let link = self.link(tier).await?;
        let mut has_slot = false;
        let called = async {
            // A connection refuses calls beyond its limit, and this process has other calls for it, too.
            let _slot = self.calls.acquire().await.map_err(|error| unavailable(tier, error))?;
            has_slot = true;
            Ok(link.call(self.service, request.to_bytes(), deadline).await)
        };
        match timeout(deadline, called).await {
            Err(_) if !has_slot => Err(busy(tier, "the call timed out while waiting for other calls to the store")),
            Err(_) => Err(unavailable(tier, late(deadline))),
            Ok(Err(error)) => Err(error),
            Ok(Ok(Ok(reply))) => Ok(Some(reply)),
            Ok(Ok(Err(NetError::TooLarge { .. }))) => Ok(None),
            Ok(Ok(Err(error @ NetError::Full { .. }))) => Err(busy(tier, error)),
            Ok(Ok(Err(error))) => Err(unavailable(tier, error)),
        }
    }

    async fn request_by_stream(&self, tier: &'static str, request: &Envelope) -> Result<Bytes, TierError> {
        let replied = async {
            let _slot = self.long_requests.acquire().await.map_err(|error| unavailable(tier, error))?;
            let (writer, reader) = self.open(tier, Opening::Request { bytes: request.len() as u64 }).await?;
            exchange(writer, reader, request).await.map_err(|error| unavailable(tier, error))
        };
        let deadline = self.settings.long_deadline.duration();
        timeout(deadline, replied).await.map_err(|_| unavailable(tier, late(deadline)))?
    }
}

async fn exchange(mut writer: StreamWriter, mut reader: StreamReader, request: &Envelope) -> Result<Bytes, NetError> {
    body_stream::write(&mut writer, request.parts()).await?;
    writer.finish()?;
    let length = body_stream::read_length(&mut reader).await?;
    body_stream::read(&mut reader, length).await
}
