//! The reader and the writer of a stream, for its users.
//!
//! Invariant: dropping a writer before `finish` aborts the stream, so that a truncated stream never looks complete.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;

use super::connection::PeerConnection;
use crate::error::NetError;
use crate::wire::stream_state::Half;
use crate::wire::streams::{StreamRead, StreamWrite};

/// Wakes reader and writer. Each stores one wake-up for its next wait.
#[derive(Debug, Default)]
pub struct StreamWakers {
    pub readable: Notify,
    pub writable: Notify,
}

impl StreamWakers {
    pub fn wake(&self) {
        self.readable.notify_one();
        self.writable.notify_one();
    }
}

/// What reader and writer share.
#[derive(Clone)]
struct StreamHandle {
    connection: Arc<PeerConnection>,
    id: u64,
    wakers: Arc<StreamWakers>,
}

pub struct StreamWriter {
    stream: StreamHandle,
}

pub struct StreamReader {
    stream: StreamHandle,
}

pub fn ends(connection: &Arc<PeerConnection>, id: u64, wakers: &Arc<StreamWakers>) -> (StreamWriter, StreamReader) {
    let side = StreamHandle { connection: connection.clone(), id, wakers: wakers.clone() };
    (StreamWriter { stream: side.clone() }, StreamReader { stream: side })
}

impl StreamWriter {
    /// Waits while the reader's window is full. An item must fit the window.
    pub async fn write(&mut self, item: Bytes) -> Result<(), NetError> {
        loop {
            let peer = self.stream.connection.peer_name();
            match self.stream.connection.with_mux(|mux| mux.write(self.stream.id, &item))? {
                StreamWrite::Done => return Ok(()),
                StreamWrite::Wait => self.stream.wakers.writable.notified().await,
                StreamWrite::TooLarge { limit } => return Err(NetError::TooLarge { peer, length: item.len(), limit }),
                StreamWrite::Aborted(reason) => return Err(NetError::Aborted { peer, reason }),
            }
        }
    }

    /// Ends the stream; the reader sees the end after the last item.
    pub fn finish(self) -> Result<(), NetError> {
        self.stream.connection.with_mux(|mux| mux.finish(self.stream.id))
    }
}

impl Drop for StreamWriter {
    fn drop(&mut self) {
        self.stream.connection.drop_half(self.stream.id, Half::Writing);
    }
}

impl StreamReader {
    /// The next item; `None` at the end. An aborted stream is an error.
    pub async fn read(&mut self) -> Result<Option<Bytes>, NetError> {
        loop {
            match self.stream.connection.read_stream(self.stream.id)? {
                StreamRead::Item(item) => return Ok(Some(item)),
                StreamRead::Wait => self.stream.wakers.readable.notified().await,
                StreamRead::End => return Ok(None),
                StreamRead::Aborted(reason) => {
                    return Err(NetError::Aborted { peer: self.stream.connection.peer_name(), reason });
                }
            }
        }
    }
}

impl Drop for StreamReader {
    fn drop(&mut self) {
        self.stream.connection.drop_half(self.stream.id, Half::Reading);
    }
}
