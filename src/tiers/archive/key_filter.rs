//! Tells which keys are not in a file: a Bloom filter in blocks, as Parquet has it
//! (<https://github.com/apache/parquet-format/blob/master/BloomFilter.md>), but with blocks of a whole cache line and more bits for a key. Each
//! key that is not ruled out costs a read. Pure.
//!
//! Invariant: it never rules out a key that is there. Of 10,000 others it fails to rule out about one.

use serde::{Deserialize, Serialize};

type KeyHash = u128;

const WORDS: usize = 8;
const BITS_OF_KEY: usize = 24;
/// Odd numbers, one for each word.
const SALT: [u32; WORDS] =
    [0x47b6_137b, 0x4497_4d91, 0x8824_ad5b, 0xa2b7_289d, 0x7054_95c7, 0x2df1_424b, 0x9efc_4947, 0x5c6b_fb31];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyFilter(Vec<[u64; WORDS]>);

impl KeyFilter {
    pub fn new(keys: impl ExactSizeIterator<Item = KeyHash>) -> Self {
        let blocks = (keys.len() * BITS_OF_KEY).div_ceil(WORDS * 64).max(1);
        let mut filter = Self(vec![[0; WORDS]; blocks]);
        for key in keys {
            let block = filter.block(key);
            let mask = mask(key);
            filter.0[block].iter_mut().zip(mask).for_each(|(word, bit)| *word |= bit);
        }
        filter
    }

    #[inline]
    fn block(&self, key: KeyHash) -> usize {
        // The hash's second half; `mask` has the first.
        let high = (key >> 64) as u64 >> 32;
        ((high * self.0.len() as u64) >> 32) as usize
    }

    #[inline]
    pub fn may_have(&self, key: KeyHash) -> bool {
        let block = self.0.get(self.block(key));
        // Without a branch for each word, the processor fetches the blocks of several keys at once.
        block.is_none_or(|block| block.iter().zip(mask(key)).fold(0, |unset, (word, bit)| unset | (bit & !word)) == 0)
    }

    pub fn bytes(&self) -> usize {
        self.0.len() * WORDS * 8
    }
}

#[inline]
fn mask(key: KeyHash) -> impl Iterator<Item = u64> {
    SALT.iter().map(move |salt| 1 << ((key as u32).wrapping_mul(*salt) >> 26))
}

#[cfg(test)]
mod tests {
    use super::*;
    use xxhash_rust::xxh3::xxh3_128 as hash;

    #[test]
    fn it_has_its_keys_and_hardly_any_other() {
        let key = |number: u32| hash(&number.to_le_bytes());
        let filter = KeyFilter::new((0..20_000).map(key).collect::<Vec<_>>().into_iter());
        assert!((0..20_000).all(|number| filter.may_have(key(number))));
        let wrong = (20_000..1_020_000).filter(|number| filter.may_have(key(*number))).count();
        assert!((10..200).contains(&wrong), "{wrong} of a million");
        assert_eq!(filter.bytes(), 60_032);
        assert!(!KeyFilter::new([].into_iter()).may_have(key(1)));
    }
}
