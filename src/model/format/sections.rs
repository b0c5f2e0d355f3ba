//! Tagged sections: the part of a stored form that can grow. Pure.
//!
//! Invariant: a reader skips an ignorable section that it does not know, and refuses a required one. The number and the type of a
//! released section never change.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError};

/// Names a section of type `T` within one stored form.
pub struct SectionTag<T> {
    number: u16,
    is_required: bool,
    value: PhantomData<fn() -> T>,
}

impl<T> SectionTag<T> {
    /// Without it, a reader would be wrong. A new one needs a new cluster version.
    pub const fn required(number: u16) -> Self {
        Self { number, is_required: true, value: PhantomData }
    }

    /// A reader can do without it, and may drop it when it passes the value on.
    pub const fn ignorable(number: u16) -> Self {
        Self { number, is_required: false, value: PhantomData }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Section {
    number: u16,
    is_required: bool,
    #[serde(with = "codec::byte_string")]
    bytes: Bytes,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sections(Vec<Section>);

impl Sections {
    /// A default value is left out.
    pub fn put<T: Serialize + Default + PartialEq>(&mut self, tag: SectionTag<T>, value: &T) {
        if *value != T::default() {
            let bytes = codec::to_bytes(value).into();
            self.0.push(Section { number: tag.number, is_required: tag.is_required, bytes });
        }
    }

    pub fn take<T: DeserializeOwned + Default>(&mut self, tag: SectionTag<T>) -> Result<T, CodecError> {
        match self.0.iter().position(|section| section.number == tag.number) {
            Some(at) => codec::from_bytes("section", &self.0.swap_remove(at).bytes),
            None => Ok(T::default()),
        }
    }

    /// To be called once all known sections are taken.
    pub fn finish(self) -> Result<(), CodecError> {
        let Some(Section { number, .. }) = self.0.iter().find(|section| section.is_required) else { return Ok(()) };
        Err(CodecError::malformed("section", format!("number {number} is of a later release; upgrade this node")))
    }
}
