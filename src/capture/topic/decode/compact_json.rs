//! Takes apart the JSON that connectors usually write, in one pass: without white space, escapes, exponents and arrays. Pure.
//!
//! Each function gets where a value begins, and gives where it ends. `None` leaves the text to `serde_json`.
//!
//! Invariant: what it accepts is valid JSON.

const EACH_BYTE: u64 = u64::MAX / 255;

/// `value` gets each member's name.
#[inline(always)]
pub fn object_end<'a>(
    text: &'a str,
    mut at: usize,
    mut value: impl FnMut(&'a str, usize) -> Option<usize>,
) -> Option<usize> {
    let (bytes, mut before_name) = (text.as_bytes(), b'{');
    while bytes.get(at..at + 2) == Some(&[before_name, b'"']) {
        let colon = string_end(bytes, at + 1).filter(|end| bytes.get(*end) == Some(&b':'))?;
        (at, before_name) = (value(&text[at + 2..colon - 1], colon + 1)?, b',');
    }
    (before_name == b',' && bytes.get(at) == Some(&b'}')).then_some(at + 1)
}

#[inline(always)]
pub fn scalar_end(bytes: &[u8], at: usize) -> Option<usize> {
    match bytes.get(at..)? {
        [b'"', ..] => string_end(bytes, at),
        [b'n', b'u', b'l', b'l', ..] | [b't', b'r', b'u', b'e', ..] => Some(at + 4),
        [b'f', b'a', b'l', b's', b'e', ..] => Some(at + 5),
        number => {
            let first = at + usize::from(number.starts_with(b"-"));
            let end = digits_end(bytes, first).filter(|end| bytes[first] != b'0' || *end == first + 1)?;
            if bytes.get(end) == Some(&b'.') { digits_end(bytes, end + 1) } else { Some(end) }
        }
    }
}

#[inline(always)]
fn string_end(bytes: &[u8], at: usize) -> Option<usize> {
    let below = |word: u64, limit: u64| word.wrapping_sub(EACH_BYTE * limit) & !word;
    let equal = |word: u64, byte: u8| below(word ^ (EACH_BYTE * u64::from(byte)), 1);
    let end = first_marked(bytes, at + 1, |word| equal(word, b'"') | equal(word, b'\\') | below(word, 0x20));
    (bytes.get(end) == Some(&b'"')).then_some(end + 1)
}

#[inline(always)]
fn digits_end(bytes: &[u8], at: usize) -> Option<usize> {
    let above_nine = |values: u64| values.wrapping_add(EACH_BYTE * (127 - 9)) | values;
    Some(first_marked(bytes, at, |word| above_nine(word ^ (EACH_BYTE * u64::from(b'0'))))).filter(|end| *end > at)
}

/// The first byte in which `mark` sets the highest bit. It gets eight at a time, and must mark the zeros that follow the text.
#[inline(always)]
fn first_marked(bytes: &[u8], mut at: usize, mark: impl Fn(u64) -> u64) -> usize {
    loop {
        let word = match bytes[at..].first_chunk() {
            Some(word) => u64::from_le_bytes(*word),
            None => bytes[at..].iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)),
        };
        match mark(word) & (EACH_BYTE << 7) {
            0 => at += 8,
            marks => return at + marks.trailing_zeros() as usize / 8,
        }
    }
}
