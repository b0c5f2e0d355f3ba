//! The handshake: capabilities, the change to TLS, and the password. Pure.
//!
//! A configured token is proved by the scramble of `caching_sha2_password`. A signed token is not known before, so the client must send it.
//!
//! Invariant: no password is asked for in clear text, unless the connection has TLS or stays on this machine.

use core::net::IpAddr;
use std::sync::Arc;

use holdfast_rpc::caller::Caller;
use sha2::{Digest, Sha256};

use super::error::{ClientError, ErrorCode};
use super::packet::{PacketWriter, PayloadReader, utf8};
use super::variables::VERSION;
use crate::sql::information_schema::COLLATION_ID;

const CONNECT_WITH_DB: u32 = 1 << 3;
pub const PROTOCOL_41: u32 = 1 << 9;
const SSL: u32 = 1 << 11;
pub const MULTI_STATEMENTS: u32 = 1 << 16;
const LONG_AUTH_DATA: u32 = 1 << 21;
pub const DEPRECATE_EOF: u32 = 1 << 24;
/// `LONG_PASSWORD`, `FOUND_ROWS`, `LONG_FLAG`; `TRANSACTIONS`; `SECURE_CONNECTION`; `MULTI_RESULTS`, `PS_MULTI_RESULTS`, `PLUGIN_AUTH`,
/// `CONNECT_ATTRS`. Clients expect them, and nothing here depends on them.
const USUAL: u32 = 0b111 | 1 << 13 | 1 << 15 | 0b1111 << 17;
const OFFERED: u32 = USUAL | CONNECT_WITH_DB | PROTOCOL_41 | MULTI_STATEMENTS | LONG_AUTH_DATA | DEPRECATE_EOF;

const PLUGIN: &[u8] = b"caching_sha2_password";
const SCRAMBLE_ACCEPTED: &[u8] = &[1, 3];
const SEND_THE_PASSWORD: &[u8] = &[1, 4];
/// Of big5, sjis, gbk, cp932 and gb18030. Their characters may end with the byte of a backslash, which drivers then do not escape.
const UNSAFE_COLLATIONS: [u64; 11] = [1, 84, 13, 88, 28, 87, 95, 96, 248, 249, 250];

/// What a client has proved to have.
#[derive(Clone)]
pub enum PasswordProof {
    Nothing,
    /// The SHA-256 of a configured token.
    Digest([u8; 32]),
    Token(String),
}

/// The node's tokens as they are now.
pub trait Passwords: Send + Sync {
    /// The SHA-256 of each configured token.
    fn digests(&self) -> Vec<[u8; 32]>;
    fn takes_signed_tokens(&self) -> bool;
    /// An error says why the client may not ask.
    fn caller(&self, proof: &PasswordProof) -> Result<Arc<Caller>, String>;
    /// For the audit log.
    fn note_refusal(&self, address: IpAddr, reason: &str);
}

/// What a client says of itself.
#[derive(Default, Clone)]
pub struct ClientProfile {
    pub capabilities: u32,
    pub user: String,
    pub database: String,
}

pub enum LoginStep {
    Read,
    StartTls,
    /// `Passwords::caller` decides whether it is enough.
    Proved(PasswordProof),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Encryption {
    Unavailable,
    Offered,
    InUse,
}

enum Awaited {
    Profile,
    Scramble,
    Password,
}

pub struct MysqlLogin {
    nonce: [u8; 20],
    encryption: Encryption,
    is_local: bool,
    awaited: Awaited,
    pub client: ClientProfile,
}

impl MysqlLogin {
    pub fn new(random: [u8; 20], encryption: Encryption, is_local: bool) -> Self {
        // Some clients read it as ASCII.
        let nonce = random.map(|byte| b'0' + byte % 64);
        Self { nonce, encryption, is_local, awaited: Awaited::Profile, client: ClientProfile::default() }
    }

    pub fn greet(&self, connection: u32, out: &mut PacketWriter) {
        let offered = (OFFERED | if self.encryption == Encryption::Offered { SSL } else { 0 }).to_le_bytes();
        let server = [&[10], VERSION.as_bytes(), &[0], &connection.to_le_bytes()].concat();
        let abilities = [0, offered[0], offered[1], COLLATION_ID, 2, 0, offered[2], offered[3], 21];
        out.parts(&[&server, &self.nonce[..8], &abilities, &[0; 10], &self.nonce[8..], &[0], PLUGIN, &[0]]);
    }

    pub fn step(
        &mut self,
        payload: &[u8],
        passwords: &dyn Passwords,
        out: &mut PacketWriter,
    ) -> Result<LoginStep, ClientError> {
        match self.awaited {
            Awaited::Profile => self.profile(PayloadReader(payload), passwords, out),
            Awaited::Scramble => self.scramble(payload, passwords, out),
            Awaited::Password => {
                Ok(LoginStep::Proved(PasswordProof::Token(utf8(PayloadReader(payload).terminated())?.into())))
            }
        }
    }

    fn profile(
        &mut self,
        mut payload: PayloadReader<'_>,
        passwords: &dyn Passwords,
        out: &mut PacketWriter,
    ) -> Result<LoginStep, ClientError> {
        let (wanted, _longest_packet, collation) = (payload.int(4)? as u32, payload.int(4)?, payload.int(1)?);
        payload.take(23)?;
        let refuse = |reason| Err(ErrorCode::AccessDenied.because(reason));
        match self.encryption {
            _ if wanted & PROTOCOL_41 == 0 => return refuse("the client is too old: protocol 4.1 is needed"),
            Encryption::Offered if wanted & SSL != 0 => {
                self.encryption = Encryption::InUse;
                return Ok(LoginStep::StartTls);
            }
            Encryption::Offered if !self.is_local => return refuse("this node has a certificate; connect with TLS"),
            Encryption::Unavailable if payload.0.is_empty() => return refuse("TLS needs a certificate in [http] tls"),
            _ if UNSAFE_COLLATIONS.contains(&collation) => return refuse("connect with the character set utf8mb4"),
            _ => {}
        }
        let user = utf8(payload.terminated())?.into();
        let scramble = match wanted & LONG_AUTH_DATA {
            0 => payload.int(1).and_then(|length| payload.take(length as usize))?,
            _ => payload.counted()?,
        };
        let database = if wanted & CONNECT_WITH_DB == 0 { "" } else { utf8(payload.terminated())? };
        self.client = ClientProfile { capabilities: wanted & OFFERED, user, database: database.into() };
        if payload.terminated() == PLUGIN {
            return self.scramble(scramble, passwords, out);
        }
        if passwords.caller(&PasswordProof::Nothing).is_ok() {
            return Ok(LoginStep::Proved(PasswordProof::Nothing));
        }
        out.parts(&[&[0xfe], PLUGIN, &[0], &self.nonce, &[0]]);
        self.awaited = Awaited::Scramble;
        Ok(LoginStep::Read)
    }

    fn scramble(
        &mut self,
        scramble: &[u8],
        passwords: &dyn Passwords,
        out: &mut PacketWriter,
    ) -> Result<LoginStep, ClientError> {
        // Without a password, clients send no scramble and wait for no word on it.
        if scramble.len() != 32 {
            return Ok(LoginStep::Proved(PasswordProof::Nothing));
        }
        let known = passwords.digests().into_iter().find(|digest| self.is_scramble_of(digest, scramble));
        let proof = known.map_or(PasswordProof::Nothing, PasswordProof::Digest);
        if passwords.caller(&proof).is_ok() {
            out.parts(&[SCRAMBLE_ACCEPTED]);
        } else if known.is_none() && passwords.takes_signed_tokens() {
            return self.ask_for_password(out);
        }
        Ok(LoginStep::Proved(proof))
    }

    /// MySQL would have it encrypted with RSA where there is no TLS. Signed tokens are too long for that.
    fn ask_for_password(&mut self, out: &mut PacketWriter) -> Result<LoginStep, ClientError> {
        match self.encryption {
            Encryption::InUse => out.parts(&[SEND_THE_PASSWORD]),
            _ if self.is_local => out.parts(&[b"\xfemysql_clear_password\0"]),
            _ => {
                return Err(ErrorCode::AccessDenied
                    .because("the password is not a configured token, and signed tokens need TLS ([http] tls)"));
            }
        }
        self.awaited = Awaited::Password;
        Ok(LoginStep::Read)
    }

    /// A scramble is `digest xor SHA-256(SHA-256(digest), nonce)`. Hashes are compared, so the time that it takes tells nothing.
    fn is_scramble_of(&self, digest: &[u8; 32], scramble: &[u8]) -> bool {
        let twice = Sha256::digest(digest);
        let mask = Sha256::new().chain_update(twice).chain_update(self.nonce).finalize();
        Sha256::digest(scramble.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect::<Vec<u8>>()) == twice
    }
}
