//! Fuzzing: over a million random and mutated frames, for everything that decodes a peer's bytes.
//!
//! Invariant: every input is either understood or refused; nothing panics, and memory stays within the limits.

use bytes::{Bytes, BytesMut};
use holdfast_model::codec;

use super::settings::Settings;
use super::wire::flow_class::{FlowClass, PieceHead};
use super::wire::frame::tests::Random;
use super::wire::frame::{Decoder, FrameKind, HEADER_BYTES, encode};
use super::wire::handshake::{Credentials, HandshakeDialer, HandshakeListener, NONCE_BYTES};
use super::wire::hello::{Hello, PeerLimits};
use super::wire::mux::Mux;

const KINDS: [FrameKind; 10] = [
    FrameKind::Handshake,
    FrameKind::Refuse,
    FrameKind::Hello,
    FrameKind::Piece,
    FrameKind::Credit,
    FrameKind::Cancel,
    FrameKind::Open,
    FrameKind::Abort,
    FrameKind::Alive,
    FrameKind::Goodbye,
];
const LIMIT: usize = 4 << 10;

fn noise(random: &mut Random, most: usize) -> Vec<u8> {
    let length = random.below(most + 1);
    // Small numbers are valid ids, flow classes and lengths more often.
    let small = random.below(2) == 0;
    (0..length).map(|_| if small { random.below(4) as u8 } else { random.draw() as u8 }).collect()
}

/// A frame from an unauthenticated peer: valid, of another version, oversized, damaged, truncated, or random bytes.
fn hostile_frame(random: &mut Random) -> Vec<u8> {
    let kind = KINDS[random.below(KINDS.len())];
    let mut out = BytesMut::new();
    encode(kind, &[&noise(random, 60)], &mut out);
    let mut bytes = out.to_vec();
    match random.below(8) {
        0 => bytes[1] = random.draw() as u8,
        1 => bytes[4..8].copy_from_slice(&(random.draw() as u32).to_le_bytes()),
        2 => {
            let at = random.below(bytes.len());
            bytes[at] ^= 1 << random.below(8);
        }
        3 => bytes.truncate(random.below(bytes.len())),
        4 => bytes = noise(random, 80),
        _ => {}
    }
    bytes
}

#[test]
fn the_decoder_refuses_half_a_million_hostile_frames_and_holds_no_more_than_one() {
    let mut random = Random(1);
    let (mut understood, mut refused) = (0, 0);
    let mut decoder = Decoder::new(LIMIT);
    for _ in 0..500_000 {
        let bytes = hostile_frame(&mut random);
        let mut input = &bytes[..];
        loop {
            match decoder.decode(&mut input) {
                Ok(Some(frame)) => {
                    understood += 1;
                    assert!(frame.body.len() <= LIMIT);
                }
                Ok(None) => break,
                // A real connection would be closed; the next one has a new decoder.
                Err(_) => {
                    refused += 1;
                    decoder = Decoder::new(LIMIT);
                    break;
                }
            }
        }
        assert!(decoder.held_bytes() <= LIMIT + HEADER_BYTES, "{}", decoder.held_bytes());
    }
    assert!(understood > 100_000 && refused > 100_000, "{understood} understood, {refused} refused");
}

fn credentials(secret: &str) -> Credentials {
    Credentials {
        cluster: "shop".into(),
        node: "b".into(),
        secret: secret.into(),
        accepted_secret: None,
        binding: Vec::new(),
    }
}

/// A valid message, usually damaged.
fn damaged(random: &mut Random, good: &[u8]) -> Vec<u8> {
    let mut bytes = good.to_vec();
    match random.below(5) {
        0 => bytes.truncate(random.below(bytes.len() + 1)),
        1 => bytes.extend(noise(random, 20)),
        2 => bytes = noise(random, 200),
        3 if !bytes.is_empty() => {
            let at = random.below(bytes.len());
            bytes[at] ^= 1 << random.below(8);
        }
        _ => {}
    }
    bytes
}

#[test]
fn nobody_without_the_secret_gets_through_the_handshake_in_a_hundred_thousand_attempts() {
    let mut random = Random(2);
    let (mut challenged, mut proofs) = (0, 0);
    for attempt in 0..100_000_u64 {
        let (nonce, other) = ([attempt as u8; NONCE_BYTES], [!attempt as u8; NONCE_BYTES]);
        let (dialer, first) = HandshakeDialer::start(credentials("guess"), nonce);
        let first = damaged(&mut random, &first);
        let Ok((listener, challenge)) = HandshakeListener::start(credentials("secret"), other, &first) else {
            continue;
        };
        challenged += 1;
        let challenge = damaged(&mut random, &challenge);
        let proof =
            dialer.answer_challenge(&challenge).map_or_else(|_| noise(&mut random, 64), |(_, proof)| proof.to_vec());
        proofs += 1;
        assert!(listener.verify(&damaged(&mut random, &proof)).is_err());
    }
    assert!(challenged > 10_000 && proofs > 10_000, "{challenged} {proofs}");
}

#[test]
fn words_that_are_decoded_after_the_handshake_may_be_anything() {
    let mut random = Random(3);
    for _ in 0..100_000 {
        let bytes = noise(&mut random, 120);
        let _ = codec::from_bytes::<Hello>("hello", &bytes);
        let _ = codec::decode::<super::control::FromNode>("message", &bytes);
        let _ = codec::decode::<super::control::FromMaster>("message", &bytes);
    }
}

#[test]
fn a_peer_that_keeps_to_nothing_is_refused_and_takes_no_memory_in_half_a_million_frames() {
    let limits = PeerLimits::from(&Settings::for_tests());
    let most = u64::from(limits.services) * limits.send_window
        + 4 * limits.call_window
        + u64::from(limits.streams) * limits.stream_window;
    let new = |random: &mut Random| Mux::new(random.below(2) == 0, limits, limits, 256 << 10);
    let mut random = Random(4);
    let mut mux = new(&mut random);
    let (mut accepted, mut refused) = (0, 0);
    for step in 0..500_000 {
        // Handshake frames end a connection at once, so they are rare here.
        let kind = KINDS[if random.below(50) == 0 { random.below(3) } else { 3 + random.below(7) }];
        let body = Bytes::from(noise(&mut random, 40));
        match mux.accept(super::wire::frame::Frame { kind, body }) {
            Ok(_) => accepted += 1,
            Err(_) => {
                refused += 1;
                mux = new(&mut random);
            }
        }
        if step % 64 == 0 {
            assert!(mux.incoming_bytes() <= most);
            mux.write_frames(&mut BytesMut::new(), 64 << 10);
        }
    }
    assert!(accepted > 50_000 && refused > 10_000, "{accepted} accepted, {refused} refused");
}

#[test]
fn calls_that_are_called_off_half_sent_by_a_peer_that_takes_no_answers_end_the_connection() {
    let limits = PeerLimits::from(&Settings::for_tests());
    let mut mux = Mux::new(true, limits, limits, 256 << 10);
    let accepted = (0..100_000_u64).take_while(|id| {
        let head =
            PieceHead { class: FlowClass::Calls, id: *id, first: Some((7, 2)), is_last: false, is_stream_end: false };
        let mut piece = BytesMut::new();
        head.write(&mut piece);
        piece.extend_from_slice(b"a");
        let cancel = Bytes::copy_from_slice(&id.to_le_bytes());
        let is_taken = [(FrameKind::Piece, piece.freeze()), (FrameKind::Cancel, cancel)]
            .into_iter()
            .all(|(kind, body)| mux.accept(super::wire::frame::Frame { kind, body }).is_ok());
        mux.write_frames(&mut BytesMut::new(), 64 << 10);
        is_taken
    });
    assert!(accepted.count() < 50_000);
}
