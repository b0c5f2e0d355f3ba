//! Decodes texts in older character sets. Pure.
//!
//! Invariant: a letter is the one that the server would send as UTF-8. `tests/capture/values.rs` compares all codes.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use encoding_rs::Encoding;

/// MySQL's character sets by the names of the Encoding Standard.
const ENCODINGS: [(&str, &str); 23] = [
    ("gbk", "gbk"),
    ("gb18030", "gb18030"),
    ("big5", "big5"),
    ("gb2312", "gbk"),
    ("sjis", "shift_jis"),
    ("cp932", "shift_jis"),
    ("ujis", "euc-jp"),
    ("eucjpms", "euc-jp"),
    ("euckr", "euc-kr"),
    ("tis620", "windows-874"),
    ("koi8r", "koi8-r"),
    ("koi8u", "koi8-u"),
    ("latin2", "iso-8859-2"),
    ("latin5", "windows-1254"),
    ("latin7", "iso-8859-13"),
    ("greek", "iso-8859-7"),
    ("hebrew", "iso-8859-8"),
    ("cp1250", "windows-1250"),
    ("cp1251", "windows-1251"),
    ("cp1256", "windows-1256"),
    ("cp1257", "windows-1257"),
    ("cp866", "ibm866"),
    ("macroman", "macintosh"),
];

static CHARSETS: LazyLock<Vec<Charset>> = LazyLock::new(|| ENCODINGS.into_iter().filter_map(Charset::new).collect());

#[derive(Debug, PartialEq, Eq)]
pub struct Charset {
    name: &'static str,
    standard: &'static Encoding,
    /// By their bytes, as a big-endian number.
    other_letters: BTreeMap<u32, char>,
}

impl Charset {
    fn new((name, standard): (&'static str, &str)) -> Option<Self> {
        let lines = include_str!("charset_letters.txt").lines().filter_map(|line| line.strip_prefix(name));
        let letters = |entry: &str| {
            let ((codes, letter), number) = (entry.split_once('=')?, |digits| u32::from_str_radix(digits, 16).ok());
            let (first, last) = codes.split_once('-').unwrap_or((codes, codes));
            Some((number(first)?..=number(last)?).zip(char::from_u32(number(letter)?)?..))
        };
        let other_letters = lines.flat_map(str::split_whitespace).filter_map(letters).flatten().collect();
        Some(Self { name, standard: Encoding::for_label(standard.as_bytes())?, other_letters })
    }

    pub fn named(name: &str) -> Option<&'static Self> {
        CHARSETS.iter().find(|charset| charset.name == name)
    }

    /// False in doubt.
    pub fn has(&self, letter: char) -> bool {
        let text = letter.to_string();
        self.decode(&self.standard.encode(&text).0).0 == text
    }

    /// The text, and whether some bytes were no letter.
    pub fn decode(&self, mut bytes: &[u8]) -> (String, bool) {
        let (mut text, mut is_garbled) = (String::with_capacity(bytes.len()), false);
        while !bytes.is_empty() {
            let (usual, other, rest) = self.split_at_other_letter(bytes);
            let (decoded, has_errors) = self.standard.decode_without_bom_handling(usual);
            text += &decoded;
            text.extend(other);
            (bytes, is_garbled) = (rest, is_garbled || has_errors);
        }
        (text, is_garbled)
    }

    fn split_at_other_letter<'a>(&self, bytes: &'a [u8]) -> (&'a [u8], Option<char>, &'a [u8]) {
        let mut rest = bytes;
        while let Some((code, after)) = rest.split_at_checked(self.first_width(rest)) {
            if let Some(letter) = self.other_letters.get(&code.iter().fold(0, |all, byte| all << 8 | u32::from(*byte)))
            {
                return (&bytes[..bytes.len() - rest.len()], Some(*letter), after);
            }
            rest = after;
        }
        (bytes, None, &[])
    }

    fn first_width(&self, bytes: &[u8]) -> usize {
        match (bytes, self.name) {
            ([..0x80, ..], _) | ([0xa0..0xe0, ..], "sjis" | "cp932") => 1,
            ([0x8f, ..], "ujis" | "eucjpms") => 3,
            ([_, b'0'..=b'9', ..], "gb18030") => 4,
            _ if self.standard.is_single_byte() => 1,
            _ => 2,
        }
    }
}
