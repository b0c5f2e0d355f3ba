//! Sets up a connection on both sides: the handshake, then the hellos, with limits for time and bytes.
//!
//! Invariant: until the peer has proved that it knows the secret, only handshake messages are read.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use holdfast_model::codec;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::timeout;

use crate::link::Identity;
use crate::settings::Settings;
use crate::wire::flow_class::MAX_HEAD_BYTES;
use crate::wire::frame::{self, Decoder, Frame, FrameError, FrameKind};
use crate::wire::handshake::{Credentials, HandshakeDialer, HandshakeError, HandshakeListener, Nonce};
use crate::wire::hello::{Hello, Peer, PeerLimits};
use crate::wire::stream_state::{printable_reason, truncate_reason};

/// A byte stream in both directions: a socket, TLS over one, or a pipe in memory.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

pub type FrameWriter = WriteHalf<Box<dyn Io>>;

/// Why a connection could not be set up.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SetupError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    /// This side rejects the peer.
    #[error("{0}")]
    Incompatible(String),
    /// The peer rejects this side.
    #[error("refused by the peer: {0}")]
    Refused(String),
    #[error("too many peers are connected (`[net] connections`)")]
    Full,
    #[error("it did not finish the handshake in time")]
    Timeout,
    #[error("it sent something else than the handshake")]
    UnexpectedFrame,
    #[error("{0}")]
    Io(String),
}

impl SetupError {
    /// The category of the error; each is logged once per peer.
    pub fn category(&self) -> &'static str {
        match self {
            Self::Frame(FrameError::Foreign) => "foreign",
            Self::Frame(FrameError::Version { .. }) => "version",
            Self::Frame(FrameError::Oversized { .. }) => "oversized",
            Self::Frame(FrameError::Kind | FrameError::Checksum) => "damaged",
            Self::Handshake(HandshakeError::Malformed) => "malformed",
            Self::Handshake(HandshakeError::Cluster) => "cluster",
            Self::Handshake(HandshakeError::Proof | HandshakeError::Reflection) => "secret",
            Self::Incompatible(_) => "unfit",
            Self::Refused(_) => "refused",
            Self::Full => "full",
            Self::Timeout => "late",
            Self::UnexpectedFrame => "out of turn",
            Self::Io(_) => "io",
        }
    }
}

pub struct FrameReader {
    io: ReadHalf<Box<dyn Io>>,
    buffer: BytesMut,
    decoder: Decoder,
}

const HANDSHAKE_BUFFER_BYTES: usize = 2 << 10;
const PEER_BUFFER_BYTES: usize = 64 << 10;

impl FrameReader {
    /// The next frame; `None` if no byte arrived for `silence`.
    pub async fn next(&mut self, silence: Duration) -> Result<Option<Frame>, SetupError> {
        loop {
            let mut input = &self.buffer[..];
            let frame = self.decoder.decode(&mut input)?;
            let used = self.buffer.len() - input.len();
            self.buffer.advance(used);
            if frame.is_some() {
                return Ok(frame);
            }
            self.buffer.clear();
            match timeout(silence, self.io.read_buf(&mut self.buffer)).await {
                Err(_) => return Ok(None),
                Ok(Ok(0)) => return Err(SetupError::Io("the peer closed the connection".into())),
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Err(SetupError::Io(error.to_string())),
            }
        }
    }

    fn raise_limits(&mut self, most_body: usize) {
        self.decoder.set_limit(most_body);
        self.buffer.reserve(PEER_BUFFER_BYTES);
    }
}

pub struct Halves {
    pub reader: FrameReader,
    pub writer: FrameWriter,
}

/// An established connection.
pub struct Established {
    pub peer: Arc<Peer>,
    pub limits: PeerLimits,
    pub peer_limits: PeerLimits,
    pub is_dialer: bool,
}

/// What a node uses to set up each connection.
pub struct ConnectionSetup {
    pub identity: Identity,
    pub limits: PeerLimits,
    handshake_bytes: usize,
    pub handshake_timeout: Duration,
}

/// A hello contains role names, setting names and addresses, and may be longer than a piece.
const HELLO_BYTES: usize = 64 << 10;

impl ConnectionSetup {
    pub fn new(identity: Identity, settings: &Settings) -> Self {
        Self {
            limits: PeerLimits::from(settings),
            handshake_bytes: settings.handshake_bytes.bytes(),
            handshake_timeout: settings.handshake_timeout.duration(),
            identity,
        }
    }

    pub async fn dial(&self, io: Box<dyn Io>, binding: Vec<u8>) -> Result<(Established, Halves), SetupError> {
        let mut handshake = self.start(io);
        let outcome = self.with_timeout(async {
            let nonce = nonce()?;
            let (dialer, first) = HandshakeDialer::start(self.credentials(binding), nonce);
            handshake.send(FrameKind::Handshake, &first).await?;
            let (dialer, proof) = dialer.answer_challenge(&handshake.receive(FrameKind::Handshake).await?)?;
            handshake.send(FrameKind::Handshake, &proof).await?;
            let name = dialer.verify(&handshake.receive(FrameKind::Handshake).await?)?;
            handshake.raise_limits(self.max_frame_body());
            let hello = self.hello();
            handshake.send(FrameKind::Hello, &codec::to_bytes(&hello)).await?;
            handshake.receive_hello(&hello, &name).await
        });
        let theirs = outcome.await?;
        Ok(handshake.finish(self.limits, theirs, true))
    }

    /// `reserve` may still refuse a valid peer, if there are too many. The peer is told why it is rejected, if it can
    /// be reached.
    pub async fn accept<T>(
        &self,
        io: Box<dyn Io>,
        binding: Vec<u8>,
        reserve: impl FnOnce() -> Option<T>,
    ) -> Result<(Established, Halves, T), SetupError> {
        let mut handshake = self.start(io);
        let outcome = self.with_timeout(async {
            let first = handshake.receive(FrameKind::Handshake).await?;
            let (listener, challenge) = HandshakeListener::start(self.credentials(binding), nonce()?, &first)?;
            handshake.send(FrameKind::Handshake, &challenge).await?;
            let (name, proof) = listener.verify(&handshake.receive(FrameKind::Handshake).await?)?;
            handshake.send(FrameKind::Handshake, &proof).await?;
            handshake.raise_limits(self.max_frame_body());
            let hello = self.hello();
            let theirs = handshake.receive_hello(&hello, &name).await?;
            let reserved = reserve().ok_or(SetupError::Full)?;
            handshake.send(FrameKind::Hello, &codec::to_bytes(&hello)).await?;
            Ok((theirs, reserved))
        });
        match outcome.await {
            Ok((theirs, reserved)) => {
                let (established, halves) = handshake.finish(self.limits, theirs, false);
                Ok((established, halves, reserved))
            }
            Err(error) => {
                // Best effort, with a time limit.
                let _ = timeout(REFUSAL_TIMEOUT, handshake.refuse(&error)).await;
                Err(error)
            }
        }
    }

    async fn with_timeout<T>(&self, handshake: impl Future<Output = Result<T, SetupError>>) -> Result<T, SetupError> {
        timeout(self.handshake_timeout, handshake).await.unwrap_or(Err(SetupError::Timeout))
    }

    fn start(&self, io: Box<dyn Io>) -> Handshaking {
        let (io, writer) = tokio::io::split(io);
        let buffer = BytesMut::with_capacity(HANDSHAKE_BUFFER_BYTES);
        let reader = FrameReader { io, buffer, decoder: Decoder::new(self.handshake_bytes) };
        Handshaking { halves: Halves { reader, writer }, silence: self.handshake_timeout }
    }

    fn credentials(&self, binding: Vec<u8>) -> Credentials {
        let Identity { cluster, secret, accepted_secret, me, .. } = self.identity.clone();
        Credentials { cluster, node: me.name, secret, accepted_secret, binding }
    }

    fn hello(&self) -> Hello {
        let Identity { shared_settings: agreed, me, .. } = &self.identity;
        Hello { peer: me.clone(), shared_settings: agreed.clone(), limits: self.limits }
    }

    fn max_frame_body(&self) -> usize {
        (self.limits.piece as usize + MAX_HEAD_BYTES).max(HELLO_BYTES)
    }
}

/// Limit for telling a peer why it is rejected.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(200);

fn nonce() -> Result<Nonce, SetupError> {
    let mut nonce = Nonce::default();
    getrandom::fill(&mut nonce).map_err(|error| SetupError::Io(format!("no randomness: {error}")))?;
    Ok(nonce)
}

/// A connection during its handshake.
struct Handshaking {
    halves: Halves,
    silence: Duration,
}

impl Handshaking {
    async fn send(&mut self, kind: FrameKind, body: &[u8]) -> Result<(), SetupError> {
        let mut out = BytesMut::new();
        frame::encode(kind, &[body], &mut out);
        let writer = &mut self.halves.writer;
        let written = async {
            writer.write_all(&out).await?;
            writer.flush().await
        };
        written.await.map_err(|error| SetupError::Io(error.to_string()))
    }

    async fn receive(&mut self, expected: FrameKind) -> Result<Bytes, SetupError> {
        match self.halves.reader.next(self.silence).await? {
            None => Err(SetupError::Timeout),
            Some(frame) if frame.kind == expected => Ok(frame.body),
            Some(frame) if frame.kind == FrameKind::Refuse => Err(SetupError::Refused(printable_reason(&frame.body))),
            Some(_) => Err(SetupError::UnexpectedFrame),
        }
    }

    async fn receive_hello(&mut self, ours: &Hello, name: &str) -> Result<Hello, SetupError> {
        let body = self.receive(FrameKind::Hello).await?;
        let theirs =
            codec::from_bytes::<Hello>("hello", &body).map_err(|error| SetupError::Incompatible(error.to_string()))?;
        match ours.rejection_reason(&theirs, name) {
            Some(reason) => Err(SetupError::Incompatible(reason)),
            None => Ok(theirs),
        }
    }

    fn raise_limits(&mut self, most_body: usize) {
        self.halves.reader.raise_limits(most_body);
    }

    async fn refuse(&mut self, error: &SetupError) -> Result<(), SetupError> {
        if matches!(error, SetupError::Io(_) | SetupError::Refused(_)) {
            return Ok(());
        }
        self.send(FrameKind::Refuse, truncate_reason(&error.to_string()).as_bytes()).await?;
        let _ = self.halves.writer.shutdown().await;
        // Read until the peer closes: closing a socket with unread bytes resets it, and the peer might never see the
        // refusal.
        let mut rest = [0; 1 << 10];
        while self.halves.reader.io.read(&mut rest).await.is_ok_and(|read| read > 0) {}
        Ok(())
    }

    fn finish(self, limits: PeerLimits, theirs: Hello, is_dialer: bool) -> (Established, Halves) {
        let Hello { peer, limits: peer_limits, .. } = theirs;
        (Established { peer: Arc::new(peer), limits, peer_limits, is_dialer }, self.halves)
    }
}
