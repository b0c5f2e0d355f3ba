//! The bytes of a partition key. Millions of block names have one, so short ones are copied and compared as one number. Pure.
//!
//! Invariant: order, hash and stored form are those of the plain bytes.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::byte_string;

const INLINE: usize = 15;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct KeyBytes {
    /// The first bytes, padded with zeros, and the length up to `INLINE + 1`.
    head: [u8; INLINE + 1],
    /// All bytes, if the head lacks some.
    long: Option<Arc<Box<[u8]>>>,
}

impl KeyBytes {
    #[inline]
    pub fn new(bytes: &[u8]) -> Self {
        let (mut head, len) = ([0; INLINE + 1], bytes.len().min(INLINE));
        head[..len].copy_from_slice(&bytes[..len]);
        head[INLINE] = bytes.len().min(INLINE + 1) as u8;
        Self { head, long: (bytes.len() > INLINE).then(|| Arc::new(bytes.into())) }
    }
}

impl Deref for KeyBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.long {
            Some(bytes) => bytes,
            None => &self.head[..usize::from(self.head[INLINE])],
        }
    }
}

impl Ord for KeyBytes {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        u128::from_be_bytes(self.head).cmp(&u128::from_be_bytes(other.head)).then_with(|| self.long.cmp(&other.long))
    }
}

impl PartialOrd for KeyBytes {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for KeyBytes {
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl fmt::Debug for KeyBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Bytes::copy_from_slice(self).fmt(f)
    }
}

impl Serialize for KeyBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for KeyBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        byte_string::deserialize(deserializer).map(|bytes| Self::new(&bytes))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::proptest;

    use super::*;
    use crate::codec;

    proptest! {
        #[test]
        fn keys_are_ordered_and_stored_as_their_bytes(common in vec(0u8..2, 0..18), ends in [vec(0u8..2, 0..4), vec(0u8..2, 0..4)]) {
            let [one, two] = ends.map(|end| [common.clone(), end].concat());
            assert_eq!(KeyBytes::new(&one).cmp(&KeyBytes::new(&two)), one.cmp(&two));
            assert_eq!(KeyBytes::new(&one) == KeyBytes::new(&two), one == two);
            assert_eq!(codec::to_bytes(&KeyBytes::new(&one)), codec::to_bytes(&one));
        }
    }
}
