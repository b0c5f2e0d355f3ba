//! Precomputed answers, for when the cold tier is unavailable.
//!
//! What people ask of cold, they ask again tomorrow, with the same text or with tomorrow's dates.
//!
//! ```text
//! each query node:  query ─▶ cold_log ─▶ its disk ─╮          ╭─▶ the answer, while cold is unavailable
//!                                                  ▼          │
//! the task's owner:                      frequent_queries ─▶ cache tier
//!                                         (saved in cold)   one scan for all queries of a form
//! ```
//!
//! Invariant: an answer is given only to whom it was computed for, and only for the text that it was computed from.

pub mod analysis_message;
pub mod analysis_service;
mod batch_service;
pub mod cold_log;
pub mod date_habit;
pub mod frequent_queries;
mod habit;
mod keepable_service;
pub mod kept_answer;
mod list_files_service;
mod log_service;
pub mod precomputation_service;
mod stored_quality;

use bytes::Bytes;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::rows::{compress, decompress};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Grows with every change of what is stored. Lists and logs of earlier forms must stay readable, since they have pins.
const FORM: u32 = 1;

/// Compressed, with its form and a checksum.
fn pack(value: &impl Serialize) -> Bytes {
    let mut bytes = compress(&codec::to_bytes(&(FORM, value)));
    codec::seal(&mut bytes);
    bytes.into()
}

fn unpack<T: DeserializeOwned>(what: &'static str, bytes: &Bytes) -> Result<T, CodecError> {
    let sealed = codec::unseal(what, bytes)?.len();
    match codec::from_bytes(what, &decompress(&bytes.slice(..sealed))?)? {
        (FORM, value) => Ok(value),
        (form, _) => Err(CodecError::malformed(what, format!("a later release has written it, in form {form}"))),
    }
}
