//! How a message between nodes becomes bytes: its metadata in bincode, then its row bodies as they are. Pure.
//!
//! Invariant: decoding gives what was encoded; every other input is an error, never a panic and never an allocation that
//! the input's length does not allow. Decoded bodies share the memory of the message. There is no checksum here: the
//! network's frames have one.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use holdfast_model::codec::{self, CodecError};
use serde::{Serialize, de::DeserializeOwned};

/// Of this format; a message of another version is refused.
const VERSION: u8 = 2;
/// Version, and the length of the metadata (u32 le).
const PREFIX_BYTES: usize = 5;

/// A value that one node can send to another.
pub trait Message: Sized {
    /// The value without its row bodies, but with their lengths.
    type Meta: Serialize + DeserializeOwned;

    /// Appends the row bodies to `bodies`, in the order in which `join` takes them.
    fn split(self, bodies: &mut Vec<Bytes>) -> Self::Meta;

    /// The inverse of `split`. Refuses values that no sound peer sends and that could break their receiver.
    fn join(meta: Self::Meta, bodies: &mut Bodies) -> Result<Self, CodecError>;
}

/// A message without row bodies: all of it is metadata.
pub trait PlainMessage: Serialize + DeserializeOwned {
    /// Refuses values that no sound peer sends and that could break their receiver.
    fn check(&self) -> Result<(), CodecError> {
        Ok(())
    }
}

impl<T: PlainMessage> Message for T {
    type Meta = T;

    fn split(self, _: &mut Vec<Bytes>) -> T {
        self
    }

    fn join(meta: T, _: &mut Bodies) -> Result<Self, CodecError> {
        meta.check().map(|()| meta)
    }
}

impl PlainMessage for () {}

impl PlainMessage for i64 {}

impl PlainMessage for u64 {}

impl PlainMessage for Arc<str> {}

impl<T: PlainMessage> PlainMessage for Vec<T> {
    fn check(&self) -> Result<(), CodecError> {
        self.iter().try_for_each(T::check)
    }
}

impl Message for Bytes {
    /// The length.
    type Meta = u64;

    fn split(self, bodies: &mut Vec<Bytes>) -> u64 {
        let length = self.len() as u64;
        bodies.push(self);
        length
    }

    fn join(length: u64, bodies: &mut Bodies) -> Result<Self, CodecError> {
        bodies.take(length)
    }
}

impl<T: Message> Message for Option<T> {
    type Meta = Option<T::Meta>;

    fn split(self, bodies: &mut Vec<Bytes>) -> Self::Meta {
        self.map(|value| value.split(bodies))
    }

    fn join(meta: Self::Meta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        meta.map(|meta| T::join(meta, bodies)).transpose()
    }
}

impl<T: Message, E: Serialize + DeserializeOwned> Message for Result<T, E> {
    type Meta = Result<T::Meta, E>;

    fn split(self, bodies: &mut Vec<Bytes>) -> Self::Meta {
        self.map(|value| value.split(bodies))
    }

    fn join(meta: Self::Meta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        match meta {
            Ok(meta) => T::join(meta, bodies).map(Ok),
            Err(error) => Ok(Err(error)),
        }
    }
}

pub fn encode<T: Message>(message: T) -> Envelope {
    let mut bodies = Vec::new();
    let meta = message.split(&mut bodies);
    Envelope::new(&meta, bodies)
}

/// `what` names the message in the error.
pub fn decode<T: Message>(what: &'static str, bytes: Bytes) -> Result<T, CodecError> {
    let (meta, mut bodies) = open(what, bytes)?;
    let message = T::join(meta, &mut bodies)?;
    bodies.end().map(|()| message)
}

/// A message ready to be sent. Long ones go over a stream, without copying their bodies.
#[derive(Debug, Clone)]
pub struct Envelope {
    /// With the prefix.
    meta: Bytes,
    bodies: Vec<Bytes>,
    length: usize,
}

impl Envelope {
    pub fn new<T: Serialize>(meta: &T, bodies: Vec<Bytes>) -> Self {
        let encoded = codec::to_bytes(meta);
        let length = u32::try_from(encoded.len()).expect("metadata is far below 4 GiB: rows are in the bodies");
        let mut meta = Vec::with_capacity(PREFIX_BYTES + encoded.len());
        meta.push(VERSION);
        meta.extend_from_slice(&length.to_le_bytes());
        meta.extend_from_slice(&encoded);
        let length = meta.len() + bodies.iter().map(Bytes::len).sum::<usize>();
        Self { meta: meta.into(), bodies, length }
    }

    pub fn len(&self) -> usize {
        self.length
    }

    pub fn to_bytes(&self) -> Bytes {
        if self.bodies.is_empty() {
            return self.meta.clone();
        }
        let mut bytes = BytesMut::with_capacity(self.length);
        bytes.extend_from_slice(&self.meta);
        self.bodies.iter().for_each(|body| bytes.extend_from_slice(body));
        bytes.freeze()
    }

    /// The same bytes in several pieces, none of them copied.
    pub fn parts(&self) -> impl Iterator<Item = Bytes> + '_ {
        std::iter::once(&self.meta).chain(&self.bodies).cloned()
    }
}

/// The inverse of `Envelope::new`: the metadata, and the bodies to be taken one by one.
pub fn open<T: DeserializeOwned>(what: &'static str, bytes: Bytes) -> Result<(T, Bodies), CodecError> {
    let truncated = CodecError::Truncated { what, len: bytes.len() };
    let Some((&[version, a, b, c, d], rest)) = bytes.split_first_chunk::<PREFIX_BYTES>() else { return Err(truncated) };
    if version != VERSION {
        return Err(CodecError::malformed(what, format!("format {version}, this program reads {VERSION}")));
    }
    let length = u32::from_le_bytes([a, b, c, d]) as usize;
    let Some(meta) = rest.get(..length) else { return Err(truncated) };
    Ok((codec::from_bytes(what, meta)?, Bodies(bytes.slice(PREFIX_BYTES + length..))))
}

/// The bodies of a received message that were not taken yet.
#[derive(Debug)]
pub struct Bodies(Bytes);

impl Bodies {
    pub fn take(&mut self, length: u64) -> Result<Bytes, CodecError> {
        match usize::try_from(length) {
            Ok(length) if length <= self.0.len() => Ok(self.0.split_to(length)),
            _ => Err(CodecError::malformed("bodies", "shorter than the metadata says")),
        }
    }

    /// Bytes that were not taken yet.
    pub fn rest(&self) -> usize {
        self.0.len()
    }

    /// An error if anything was not taken.
    pub fn end(&self) -> Result<(), CodecError> {
        match self.0.is_empty() {
            true => Ok(()),
            false => Err(CodecError::malformed("bodies", "longer than the metadata says")),
        }
    }
}
