//! Reads a logged statement as its server did: in the character set and the `sql_mode` of its client. Pure.
//!
//! Invariant: nothing is guessed. A letter that cannot be decoded becomes `GARBLED`, and a statement that may have meant
//! something else says so.

use super::event::{ByteReader, StatementEvent, Truncated};
use super::statement::{self, Quoting, Word};
use crate::rows::column_conversion::decoded;
use crate::rows::sql_text::GARBLED;

/// Bits of `sql_mode`.
mod mode {
    pub const REAL_AS_FLOAT: u64 = 1;
    pub const ANSI_QUOTES: u64 = 1 << 2;
    pub const NO_BACKSLASH_ESCAPES: u64 = 1 << 20;
    /// `STRICT_TRANS_TABLES` and `STRICT_ALL_TABLES`.
    pub const STRICT: u64 = 1 << 21 | 1 << 22;
    /// Types or values mean something else: `ORACLE`, `MAXDB`, `PAD_CHAR_TO_FULL_LENGTH`, and MariaDB's
    /// `EMPTY_STRING_IS_NULL`.
    pub const OTHER_TYPES: u64 = 1 << 9 | 1 << 12 | 1 << 31 | 1 << 32;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedStatement {
    pub text: String,
    /// Without `set statement … for`.
    pub words: Vec<Word>,
    /// The database in use.
    pub database: String,
    /// Would it have failed rather than make a null a zero?
    pub is_strict: bool,
    /// Do the types of its columns mean what they usually do?
    pub has_usual_types: bool,
    /// Did it do what its words say? Not if it failed halfway, is one of two phases, or its quotes are ambiguous.
    pub is_certain: bool,
}

impl LoggedStatement {
    pub fn read(event: &StatementEvent<'_>, is_maria: bool) -> Self {
        let mut session = StatusVariables::default();
        let is_whole = session.read(ByteReader(event.variables)).is_ok();
        let [client, connection] = session.collations.map_or([Some("utf8mb4"); 2], |ids| ids.map(charset_of));
        let text = decode(event.text, client);
        let quoting = Quoting {
            is_maria,
            has_ansi_quotes: session.sql_mode & mode::ANSI_QUOTES != 0,
            has_no_escapes: session.sql_mode & mode::NO_BACKSLASH_ESCAPES != 0,
        };
        let mut words = statement::words_with(&text, quoting);
        let settings = words.len() - statement::without_settings(&words).len();
        // The log has only one of the two modes: that in which it was parsed, or that in which it ran.
        let has_two_modes =
            words.drain(..settings).any(|word| word.name().is_some_and(|name| name.eq_ignore_ascii_case("sql_mode")));
        let has_unclear_quotes = has_two_modes && text.contains(['"', '\\']);
        // Labels of enums pass through the connection's character set, and may lose letters there.
        let keeps_labels = text.is_ascii() || client == connection;
        let has_other_types = session.sql_mode & mode::OTHER_TYPES != 0
            || session.sql_mode & mode::REAL_AS_FLOAT != 0 && words.iter().any(|word| word.keyword() == "real");
        Self {
            database: String::from_utf8_lossy(event.database).into_owned(),
            is_strict: session.sql_mode & mode::STRICT != 0 && !has_two_modes,
            has_usual_types: !has_other_types && !has_two_modes && keeps_labels,
            is_certain: is_whole && !event.has_failed && !session.is_phase && !has_unclear_quotes,
            text,
            words,
        }
    }

    /// Its beginning, for messages.
    pub fn shown(&self) -> String {
        self.text.chars().take(300).collect()
    }
}

fn decode(bytes: &[u8], charset: Option<&str>) -> String {
    // Servers write some statements themselves, in UTF-8 whatever the event says.
    let begins = |word: &str| bytes.get(..word.len()).is_some_and(|first| first == word.as_bytes());
    let is_ambiguous = ["DROP ", "CREATE "].into_iter().any(begins)
        && charset.is_none_or(|name| !name.starts_with("utf8"))
        && std::str::from_utf8(bytes).is_ok();
    let garbled = || bytes.iter().map(|byte| if byte.is_ascii() { char::from(*byte) } else { GARBLED }).collect();
    charset.filter(|_| !is_ambiguous).and_then(|charset| decoded(bytes, charset)).unwrap_or_else(garbled)
}

/// What a statement's event says of its session.
#[derive(Default)]
struct StatusVariables {
    sql_mode: u64,
    /// Of the client and of the connection.
    collations: Option<[u64; 2]>,
    /// With MariaDB's `binlog_alter_two_phase`, an `alter table` is logged when it begins and again when it ends.
    is_phase: bool,
}

impl StatusVariables {
    /// Each has a code, which tells its length. Those that matter here precede all whose code is not known.
    fn read(&mut self, mut input: ByteReader<'_>) -> Result<(), Truncated> {
        while !input.is_empty() {
            let skipped = match input.u8()? {
                1 => {
                    self.sql_mode = input.uint(8)?;
                    0
                }
                4 => {
                    self.collations = Some([input.uint(2)?, input.uint(2)?]);
                    2
                }
                130 => {
                    self.is_phase = true;
                    break;
                }
                7 | 8 => 2,
                128 => 3,
                0 | 3 | 10 => 4,
                9 | 129 => 8,
                5 | 6 => input.u8()?.into(),
                11 => {
                    let user = input.u8()?;
                    input.take(user.into())?;
                    input.u8()?.into()
                }
                131 => 4 * usize::from(input.u8()?),
                _ => break,
            };
            input.take(skipped)?;
        }
        Ok(())
    }
}

/// The character set of a collation's id, as in `information_schema.collations`; `None`: one that cannot be decoded.
fn charset_of(collation: u64) -> Option<&'static str> {
    const NO_PAD: u64 = 1_024;
    Some(match collation {
        NO_PAD..2_048 => return charset_of(collation - NO_PAD),
        45 | 46 | 224..=247 | 255..=323 | 608..=611 | 2_304..2_560 => "utf8mb4",
        33 | 76 | 83 | 192..=215 | 223 | 576..=579 | 2_048..2_304 => "utf8mb3",
        5 | 8 | 15 | 31 | 47..=49 | 94 => "latin1",
        2 | 9 | 21 | 27 | 77 => "latin2",
        30 | 78 => "latin5",
        20 | 41 | 42 | 79 => "latin7",
        26 | 34 | 44 | 66 | 99 => "cp1250",
        14 | 23 | 50..=52 => "cp1251",
        57 | 67 => "cp1256",
        29 | 58 | 59 => "cp1257",
        36 | 68 => "cp866",
        7 | 74 => "koi8r",
        22 | 75 => "koi8u",
        25 | 70 => "greek",
        16 | 71 => "hebrew",
        39 | 53 => "macroman",
        18 | 89 => "tis620",
        1 | 84 => "big5",
        24 | 86 => "gb2312",
        28 | 87 => "gbk",
        248..=250 => "gb18030",
        13 | 88 => "sjis",
        95 | 96 => "cp932",
        12 | 91 => "ujis",
        97 | 98 => "eucjpms",
        19 | 85 => "euckr",
        _ => return None,
    })
}

#[cfg(test)]
impl LoggedStatement {
    /// As a client with the usual settings sends it to the database `shop`.
    pub fn usual(text: &str) -> Self {
        Self::sent(text.as_bytes(), mode::STRICT, 45)
    }

    pub fn sent(text: &[u8], sql_mode: u64, collation: u8) -> Self {
        let charsets = [4, collation, 0, collation, 0, 8, 0];
        let variables = [&[0, 0, 0, 0, 0, 1][..], &sql_mode.to_le_bytes(), b"\x06\x03std", &charsets].concat();
        Self::read(&StatementEvent { database: b"shop", text, variables: &variables, has_failed: false }, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATIN1: u8 = 8;
    const SJIS: u8 = 13;
    const CP850: u8 = 4;

    #[test]
    fn a_statement_is_decoded_in_its_clients_character_set() {
        let text = |bytes: &[u8], collation| LoggedStatement::sent(bytes, 0, collation).text;
        assert_eq!(text(b"alter 'b\xfcro'", LATIN1), "alter 'büro'");
        assert_eq!(text("alter 'büro'".as_bytes(), LATIN1), "alter 'bÃ¼ro'", "as the server takes it");
        assert_eq!(text(b"alter 'b\x81ro'", CP850), "alter 'b\u{fffd}ro'");
        assert_eq!(text("DROP TABLE `ü`".as_bytes(), LATIN1), "DROP TABLE `\u{fffd}\u{fffd}`", "it may be UTF-8");
        let words = LoggedStatement::sent(b"'\x95\x5c', a", 0, SJIS).words;
        assert_eq!((&words[0], words.len()), (&Word::Value("'表'".into()), 3), "its second byte is no backslash");
    }

    #[test]
    fn quotes_and_backslashes_mean_what_the_sql_mode_says() {
        let words = |text: &str, sql_mode| LoggedStatement::sent(text.as_bytes(), sql_mode, 45).words;
        assert_eq!(words(r#""a\"b""#, 0), [Word::Value("'a\"b'".into())]);
        assert_eq!(words(r#""a\" ,"#, mode::ANSI_QUOTES), [Word::Quoted("a\\".into()), Word::Sign(',')]);
        assert_eq!(words(r"'a\' ,", mode::NO_BACKSLASH_ESCAPES), [Word::Value(r"'a\\'".into()), Word::Sign(',')]);
    }

    #[test]
    fn a_statement_that_may_have_done_something_else_says_so() {
        let own_mode = LoggedStatement::usual(r"set statement sql_mode = '' for alter table a comment 'b\'");
        assert_eq!(own_mode.words[0].keyword(), "alter");
        assert!(!own_mode.is_certain && !own_mode.is_strict && !own_mode.has_usual_types);
        let other = LoggedStatement::usual(r"set statement lock_wait_timeout = 1 for alter table a comment 'b\\'");
        assert!(other.is_certain && other.is_strict && other.has_usual_types);
        for (variables, has_failed) in [(&[][..], true), (&[128, 0, 0, 0, 130, 2], false), (&[1, 0], false)] {
            let event = StatementEvent { database: b"", text: b"alter table a force", variables, has_failed };
            assert!(!LoggedStatement::read(&event, true).is_certain, "{variables:?}");
        }
    }
}
