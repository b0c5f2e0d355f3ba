//! One connection to the server: frames, simple queries and errors.
//!
//! Invariant: every query has a timeout, and every frame a limit. After a failure that is not the server's own error, the connection is useless.

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use postgres_protocol::message::frontend;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::blocking_error::{BlockingError, WorkError};
use crate::pgoutput::message::{FRAME_HEADER, WireBytes};
use crate::settings::Settings;

const READ_BYTES: usize = 128 << 10;

pub trait PostgresSocket: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> PostgresSocket for T {}

pub struct PostgresConnection {
    socket: Box<dyn PostgresSocket>,
    /// Begins with a frame.
    received: BytesMut,
    timeout: Duration,
    most_bytes: usize,
}

/// An error that the server has sent.
#[derive(Debug, Clone, Default)]
pub struct PostgresRefusal {
    /// The SQLSTATE.
    pub code: String,
    message: String,
}

/// A query's rows, in which null is empty; or why there are none.
pub type PostgresAnswer = Result<Vec<Vec<String>>, PostgresRefusal>;

pub fn lost_connection(error: io::Error) -> WorkError {
    WorkError::Failed(format!("the connection to the server failed: {error}"))
}

pub fn unexpected() -> WorkError {
    WorkError::Failed("the server does not answer as PostgreSQL does".into())
}

pub async fn within<T>(most: Duration, work: impl Future<Output = Result<T, WorkError>>) -> Result<T, WorkError> {
    tokio::time::timeout(most, work).await.unwrap_or_else(|_| Err(WorkError::timeout(most)))
}

pub fn from_json<T: DeserializeOwned>(text: &str) -> Result<T, WorkError> {
    serde_json::from_str(text)
        .map_err(|error| WorkError::Failed(format!("the server's answer cannot be read: {error}")))
}

impl PostgresRefusal {
    pub fn parse(mut body: WireBytes<'_>) -> Self {
        let mut refusal = Self::default();
        while let Some((field, text)) = body.u8().zip(body.text()) {
            match field {
                b'C' => refusal.code = text,
                b'M' => refusal.message = text,
                _ => {}
            }
        }
        refusal
    }

    pub fn reason(&self) -> String {
        format!("the server says: {} ({})", self.message, self.code)
    }
}

/// The SQLSTATE `insufficient_privilege`.
pub const NO_PRIVILEGE: &str = "42501";

impl From<PostgresRefusal> for WorkError {
    fn from(refusal: PostgresRefusal) -> Self {
        let remedy = match &*refusal.code {
            "28P01" => "check the user and the password of the [[source]], which are read again automatically",
            "28000" => "check the user and `tls` of the [[source]], and the server's pg_hba.conf",
            "3D000" => "check the database at the end of the source's url",
            NO_PRIVILEGE => "the role needs the attribute replication, and select on the captured tables",
            "42704" => "the server must be PostgreSQL 15 or later",
            "53400" => "raise max_replication_slots: a source needs one, and a second while a snapshot begins",
            "08P01" => "connect to the server directly, not through a pooler such as PgBouncer",
            _ => return Self::Failed(refusal.reason()),
        };
        BlockingError::server(refusal.reason(), remedy).into()
    }
}

impl PostgresConnection {
    pub fn new(socket: Box<dyn PostgresSocket>, settings: &Settings) -> Self {
        let (timeout, most_bytes) = (settings.answer.duration(), settings.packet_bytes.bytes());
        Self { socket, received: BytesMut::new(), timeout, most_bytes }
    }

    pub async fn send(&mut self, write: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> Result<(), WorkError> {
        let mut frame = BytesMut::new();
        write(&mut frame).map_err(lost_connection)?;
        let send =
            async { self.socket.write_all(&frame).await.and(self.socket.flush().await).map_err(lost_connection) };
        within(self.timeout, send).await
    }

    /// Waits until a whole frame has arrived, and gives its length. Cancel-safe.
    async fn fill(&mut self) -> Result<usize, WorkError> {
        loop {
            match self.received.get(1..).and_then(|rest| WireBytes(rest).u32()).map(|length| length as usize + 1) {
                Some(..FRAME_HEADER) => return Err(unexpected()),
                Some(length) if length > self.most_bytes => {
                    let reason = format!("the server has sent a message of {length} bytes");
                    return Err(
                        BlockingError::server(reason, "check the url's port, or raise [capture] packet_bytes").into()
                    );
                }
                Some(length) if length <= self.received.len() => return Ok(length),
                _ if self.received.spare_capacity_mut().len() < READ_BYTES / 8 => self.received.reserve(READ_BYTES),
                _ => {}
            }
            if self.socket.read_buf(&mut self.received).await.map_err(lost_connection)? == 0 {
                return Err(WorkError::Failed("the server has closed the connection".into()));
            }
        }
    }

    /// Its tag and body.
    pub async fn frame(&mut self) -> Result<(u8, Bytes), WorkError> {
        let length = self.fill().await?;
        let mut frame = self.received.split_to(length).freeze();
        let (tag, _length) = (frame.get_u8(), frame.get_u32());
        Ok((tag, frame))
    }

    /// All whole frames that have arrived: one at least. Cancel-safe.
    pub async fn frames(&mut self) -> Result<Bytes, WorkError> {
        self.fill().await?;
        Ok(self.received.split_to(WireBytes(&self.received).whole_frames()).freeze())
    }

    /// Reads until the server is ready for the next query, or begins to stream.
    pub async fn answer(&mut self) -> Result<PostgresAnswer, WorkError> {
        let mut rows = Vec::new();
        loop {
            let (tag, body) = self.frame().await?;
            let mut body = WireBytes(&body);
            match tag {
                b'D' => {
                    let count = body.u16().ok_or_else(unexpected)?;
                    let field = |_| Some(String::from_utf8_lossy(body.field()?.unwrap_or_default()).into_owned());
                    rows.push((0..count).map(field).collect::<Option<_>>().ok_or_else(unexpected)?);
                }
                b'E' => {
                    // After a fatal error it closes the connection.
                    while self.frame().await.is_ok_and(|(tag, _)| tag != b'Z') {}
                    return Ok(Err(PostgresRefusal::parse(body)));
                }
                b'Z' | b'W' => return Ok(Ok(rows)),
                _ => {}
            }
        }
    }

    pub async fn try_query_within(&mut self, sql: &str, most: Duration) -> Result<PostgresAnswer, WorkError> {
        self.send(|frame| frontend::query(sql, frame)).await?;
        within(most, self.answer()).await
    }

    pub async fn try_query(&mut self, sql: &str) -> Result<PostgresAnswer, WorkError> {
        self.try_query_within(sql, self.timeout).await
    }

    /// The values of all rows, one after the other.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<String>, WorkError> {
        Ok(self.try_query(sql).await??.into_iter().flatten().collect())
    }

    /// For a query with one value.
    pub async fn json<T: DeserializeOwned>(&mut self, sql: &str) -> Result<T, WorkError> {
        from_json(self.query(sql).await?.first().ok_or_else(unexpected)?)
    }
}

impl Drop for PostgresConnection {
    /// Otherwise the server logs each connection as lost.
    fn drop(&mut self) {
        let mut frame = BytesMut::new();
        frontend::terminate(&mut frame);
        let _ = futures::FutureExt::now_or_never(self.socket.write_all(&frame));
    }
}
