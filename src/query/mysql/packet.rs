//! Reads and writes the packets of MySQL's protocol. Pure.
//!
//! Invariant: no length that a client states is believed: it is compared with the limit, or with the bytes that are there.

use super::error::{ClientError, ErrorCode};

pub const HEADER_BYTES: usize = 4;
/// A packet of this length is continued by the next.
const FULL_PACKET: usize = 0xff_ffff;

/// The length of the payload, and the packet's number.
pub fn header([low, middle, high, sequence]: [u8; HEADER_BYTES]) -> (usize, u8) {
    (u32::from_le_bytes([low, middle, high, 0]) as usize, sequence)
}

/// The payload at the start of `bytes`. `None`: it is not all there yet.
pub fn first_payload(bytes: &[u8], limit: usize) -> Result<Option<&[u8]>, ClientError> {
    let Some((first, rest)) = bytes.split_first_chunk() else { return Ok(None) };
    match header(*first).0 {
        length if length > limit => Err(ErrorCode::PacketTooLarge
            .because(format!("the packet has more than {limit} bytes ([mysql.limits] packet)"))),
        length => Ok(rest.get(..length)),
    }
}

/// What is left of a payload.
pub struct PayloadReader<'a>(pub &'a [u8]);

impl<'a> PayloadReader<'a> {
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], ClientError> {
        self.0.split_off(..length).ok_or_else(|| ErrorCode::Malformed.because("the packet ends too early"))
    }

    /// Of so many bytes, the lowest first.
    pub fn int(&mut self, length: usize) -> Result<u64, ClientError> {
        Ok(self.take(length)?.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    /// A length-encoded string.
    pub fn counted(&mut self) -> Result<&'a [u8], ClientError> {
        let length = match self.int(1)? {
            0xfc => self.int(2)?,
            0xfd => self.int(3)?,
            0xfe => self.int(8)?,
            short => short,
        };
        self.take(length as usize)
    }

    /// Up to a zero byte, or the end.
    pub fn terminated(&mut self) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(memchr::memchr(0, self.0).unwrap_or(self.0.len()));
        self.0 = rest.get(1..).unwrap_or_default();
        taken
    }
}

pub fn utf8(bytes: &[u8]) -> Result<&str, ClientError> {
    str::from_utf8(bytes)
        .map_err(|_| ErrorCode::WrongArguments.because("a text is not UTF-8; connect with the character set utf8mb4"))
}

pub fn write_count(out: &mut Vec<u8>, count: usize) {
    let (mark, length) = match count {
        ..0xfb => return out.push(count as u8),
        0xfb..=0xffff => (0xfc, 2),
        0x1_0000..=0xff_ffff => (0xfd, 3),
        _ => (0xfe, 8),
    };
    out.push(mark);
    out.extend_from_slice(&(count as u64).to_le_bytes()[..length]);
}

pub fn write_counted(out: &mut Vec<u8>, text: &str) {
    write_count(out, text.len());
    out.extend_from_slice(text.as_bytes());
}

/// Packets that wait to be sent.
#[derive(Default)]
pub struct PacketWriter {
    pub bytes: Vec<u8>,
    /// Of the next packet.
    pub sequence: u8,
}

impl PacketWriter {
    pub fn packet(&mut self, payload: impl FnOnce(&mut Vec<u8>)) {
        let mut start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; HEADER_BYTES]);
        payload(&mut self.bytes);
        loop {
            let length = (self.bytes.len() - start - HEADER_BYTES).min(FULL_PACKET);
            let header = length as u32 | u32::from(self.sequence) << 24;
            self.bytes[start..start + HEADER_BYTES].copy_from_slice(&header.to_le_bytes());
            self.sequence = self.sequence.wrapping_add(1);
            if length < FULL_PACKET {
                return;
            }
            start += HEADER_BYTES + FULL_PACKET;
            self.bytes.splice(start..start, [0; HEADER_BYTES]);
        }
    }

    pub fn parts(&mut self, parts: &[&[u8]]) {
        self.packet(|out| parts.iter().for_each(|part| out.extend_from_slice(part)));
    }

    pub fn error(&mut self, ClientError { code, message }: &ClientError) {
        self.parts(&[&[0xff], &(*code as u16).to_le_bytes(), b"#", code.sql_state().as_bytes(), message.as_bytes()]);
    }
}
