//! One numbered object of the log: the batches of all partitions since the object before. Pure.
//!
//! It is a row of frames, each behind its length (u32 le): the header, then the batches by partition.
//!
//! Invariant: the newest header alone says where the log begins and ends. Every frame has a checksum (design I11).

use bytes::{Buf, Bytes};
use holdfast_model::batch::Batch;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::id::{Epoch, PartitionId};
use serde::{Deserialize, Serialize};

use crate::mq::Offset;

const WHAT: &str = "log object";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogHeader {
    pub number: u64,
    /// Of the store that wrote it.
    pub epoch: Epoch,
    /// The first object of that store. It has no batches, and is never removed.
    pub fence: u64,
    /// Earlier objects are not read any more.
    pub oldest: u64,
    /// Earlier objects are gone, except for fences.
    pub removed: u64,
    pub partitions: Vec<Section>,
}

/// A partition in one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Section {
    /// Where the whole log begins.
    pub low: Offset,
    pub start: Offset,
    pub end: Offset,
    pub bytes: u64,
}

impl LogHeader {
    /// Of a new log whose partitions begin at these offsets.
    pub fn first(offsets: &[Offset]) -> Self {
        let partitions = offsets.iter().map(|&at| Section { low: at, start: at, end: at, bytes: 0 }).collect();
        Self { partitions, ..Self::default() }
    }

    /// Without batches so far.
    pub fn next(&self) -> Self {
        let partitions = self.partitions.iter().map(|it| Section { start: it.end, bytes: 0, ..*it }).collect();
        Self { number: self.number + 1, partitions, ..*self }
    }

    pub fn next_fence(&self, epoch: Epoch) -> Self {
        Self { epoch, fence: self.number + 1, ..self.next() }
    }

    /// The log begins behind that object from now on.
    pub fn trim_through(&mut self, last: &Self) {
        self.oldest = last.number + 1;
        self.partitions.iter_mut().zip(&last.partitions).for_each(|(section, last)| section.low = last.end);
    }

    /// Adds the batches. Gives the object, and their offsets.
    pub fn seal(&mut self, batches: &[(PartitionId, Batch)]) -> (Bytes, Vec<Offset>) {
        let mut frames = vec![Vec::new(); self.partitions.len()];
        let mut offsets = Vec::with_capacity(batches.len());
        for (partition, batch) in batches {
            let at = usize::from(partition.0);
            push_frame(&mut frames[at], &batch.encode());
            let section = &mut self.partitions[at];
            offsets.push(section.end);
            (section.end, section.bytes) = (section.end + 1, frames[at].len() as u64);
        }
        let mut header = Vec::new();
        push_frame(&mut header, &codec::encode(self));
        frames.insert(0, header);
        (frames.concat().into(), offsets)
    }

    /// No header is longer.
    pub fn max_bytes(partitions: u16) -> u64 {
        128 + 40 * u64::from(partitions)
    }

    /// Takes the header off an object, or off its beginning.
    pub fn take(object: &mut Bytes) -> Result<Self, CodecError> {
        codec::decode(WHAT, &take_frame(object)?)
    }

    /// `rest`: what follows this header.
    pub fn verify(&self, rest: Bytes) -> Result<(), CodecError> {
        let named: u64 = self.partitions.iter().map(|it| it.end - it.start).sum();
        if decode_batches(rest)?.len() as u64 == named {
            Ok(())
        } else {
            Err(CodecError::malformed(WHAT, "it lacks batches"))
        }
    }
}

pub fn decode_batches(mut frames: Bytes) -> Result<Vec<Batch>, CodecError> {
    let mut batches = Vec::new();
    while !frames.is_empty() {
        batches.push(Batch::decode(&take_frame(&mut frames)?)?);
    }
    Ok(batches)
}

fn push_frame(frames: &mut Vec<u8>, frame: &[u8]) {
    frames.extend_from_slice(&(frame.len() as u32).to_le_bytes());
    frames.extend_from_slice(frame);
}

fn take_frame(frames: &mut Bytes) -> Result<Bytes, CodecError> {
    match frames.try_get_u32_le() {
        Ok(length) if length as usize <= frames.len() => Ok(frames.split_to(length as usize)),
        _ => Err(CodecError::Truncated { what: WHAT, len: frames.len() }),
    }
}
