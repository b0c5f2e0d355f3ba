//! Splits logged statements into words, and finds those that start and end transactions. Pure.
//!
//! Invariant: string literals, comments and the case of letters do not matter. Code in executable comments (`/*! … */`)
//! does.

use super::event::XaName;
use crate::rows::sql_text::{is_word, quoted};

/// A word or sign of a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Word {
    /// Unquoted: in lower case, and as written.
    Plain(String, String),
    /// A name in backticks, or in double quotes with `ANSI_QUOTES`.
    Quoted(String),
    /// A number, or a string as servers print it: in single quotes, with each quote and backslash twice.
    Value(String),
    Sign(char),
}

impl Word {
    /// The word in lower case, if it may be a keyword.
    pub fn keyword(&self) -> &str {
        match self {
            Self::Plain(word, _) => word,
            _ => "",
        }
    }

    /// The word as an identifier.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Plain(_, name) | Self::Quoted(name) => Some(name),
            Self::Value(_) | Self::Sign(_) => None,
        }
    }

    /// The word within a column's type.
    pub fn in_type(&self) -> String {
        match self {
            Self::Plain(word, _) | Self::Quoted(word) | Self::Value(word) => word.clone(),
            Self::Sign(sign) => sign.to_string(),
        }
    }
}

/// What decides where a statement's words end.
#[derive(Debug, Clone, Copy, Default)]
pub struct Quoting {
    /// For MySQL, `/*M! … */` is a comment like any other.
    pub is_maria: bool,
    pub has_ansi_quotes: bool,
    pub has_no_escapes: bool,
}

/// The words of a text with the usual quoting.
pub fn words(text: &str) -> Vec<Word> {
    words_with(text, Quoting::default())
}

pub fn words_with(text: &str, quoting: Quoting) -> Vec<Word> {
    let mut words = Vec::new();
    let (mut rest, mut is_in_code) = (text, false);
    while let Some(first) = rest.chars().next() {
        rest = match first {
            _ if is_space(first) => &rest[1..],
            '#' => after(rest, "\n"),
            '-' if rest.starts_with("--") && rest[2..].chars().next().is_none_or(is_space) => after(rest, "\n"),
            // A server that skips such code, since it is for other versions, logs it without the `!`.
            '/' if rest.starts_with("/*!") || quoting.is_maria && rest.starts_with("/*M!") => {
                is_in_code = true;
                let code = after(rest, "!");
                let digits = code.bytes().take(6).take_while(u8::is_ascii_digit).count();
                if digits >= 5 { &code[digits..] } else { code }
            }
            '/' if rest.starts_with("/*") => after(&rest[2..], "*/"),
            '*' if is_in_code && rest.starts_with("*/") => {
                is_in_code = false;
                &rest[2..]
            }
            '\'' | '"' | '`' => {
                let is_name = first == '`' || first == '"' && quoting.has_ansi_quotes;
                let (content, end) = quoted(rest, first, !is_name && !quoting.has_no_escapes);
                words.push(if is_name { Word::Quoted(content) } else { Word::Value(string(&content)) });
                end
            }
            _ if is_word(first) => {
                let end = rest.find(|c: char| !is_word(c)).unwrap_or(rest.len());
                let word = &rest[..end];
                words.push(if word.bytes().all(|byte| byte.is_ascii_digit()) {
                    Word::Value(word.to_owned())
                } else {
                    Word::Plain(word.to_lowercase(), word.to_owned())
                });
                &rest[end..]
            }
            _ => {
                words.push(Word::Sign(first));
                &rest[1..]
            }
        };
    }
    words
}

fn is_space(c: char) -> bool {
    c == ' ' || c.is_ascii_control()
}

fn after<'a>(text: &'a str, end: &str) -> &'a str {
    text.split_once(end).map_or("", |(_, rest)| rest)
}

fn string(content: &str) -> String {
    format!("'{}'", content.replace('\\', r"\\").replace('\'', "''"))
}

/// The keyword at this index, or nothing.
pub fn keyword(words: &[Word], index: usize) -> &str {
    words.get(index).map_or("", Word::keyword)
}

/// All words that may be names.
pub fn names(words: &[Word]) -> Vec<String> {
    words.iter().filter_map(Word::name).map(str::to_owned).collect()
}

/// How a word changes the depth of parentheses.
fn nesting(word: &Word) -> i32 {
    i32::from(*word == Word::Sign('(')) - i32::from(*word == Word::Sign(')'))
}

/// Splits words at the commas that are in no parentheses.
pub fn parts(words: &[Word]) -> Vec<&[Word]> {
    let mut depth = 0;
    let is_between = |word: &Word| {
        depth += nesting(word);
        depth == 0 && *word == Word::Sign(',')
    };
    words.split(is_between).collect()
}

/// The words within the parentheses at the start, and those after them.
pub fn within(words: &[Word]) -> Option<(&[Word], &[Word])> {
    let mut depth = 0;
    let end = words.iter().position(|word| {
        depth += nesting(word);
        depth <= 0
    })?;
    (end > 0).then(|| (&words[1..end], &words[end + 1..]))
}

/// The words that are in no parentheses. Of those that are, the closing parenthesis remains.
pub fn outside(words: &[Word]) -> Vec<Word> {
    let mut depth = 0;
    let is_outside = |word: &&Word| {
        depth += nesting(word);
        depth == 0
    };
    words.iter().filter(is_outside).cloned().collect()
}

/// What a statement does to the transaction around it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionControl {
    Begin,
    Commit,
    /// Undoes the whole transaction, including rows that are in the log already.
    Rollback,
    /// Undoes the rows since a savepoint.
    RollbackTo,
    /// Starts a transaction whose commit or rollback is elsewhere in the log.
    BeginXa,
    /// The commit or rollback of a prepared transaction, which is a transaction of its own in the log.
    EndXa {
        is_committed: bool,
    },
    /// Stays within the transaction.
    Within,
    /// Is a transaction of its own.
    Standalone,
}

/// Skips MariaDB's variables for a single statement: `set statement a = b for …`.
pub fn without_settings(words: &[Word]) -> &[Word] {
    let is = |index: usize, keyword: &str| words.get(index).is_some_and(|word| word.keyword() == keyword);
    match words.iter().position(|word| word.keyword() == "for") {
        Some(last) if is(0, "set") && is(1, "statement") => &words[last + 1..],
        _ => words,
    }
}

/// The name of the transaction in `xa commit X'61',X'62',1`.
pub fn xa_name(words: &[Word]) -> XaName {
    let mut parts = words.iter().filter_map(|word| match word {
        Word::Value(text) => Some(text.as_str()),
        _ => None,
    });
    let mut bytes = || {
        let digits = parts.next().unwrap_or_default().trim_matches('\'').as_bytes();
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
        digits.chunks(2).filter_map(byte).collect::<Vec<u8>>()
    };
    let (global, branch) = (bytes(), bytes());
    (parts.next().and_then(|format| format.parse().ok()).unwrap_or(1), global, branch)
}

pub fn transaction_control(words: &[Word]) -> TransactionControl {
    let keyword = |index: usize| words.get(index).map_or("", Word::keyword);
    match keyword(0) {
        "begin" => TransactionControl::Begin,
        "start" if keyword(1) == "transaction" => TransactionControl::Begin,
        "commit" => TransactionControl::Commit,
        "rollback" if words.iter().any(|word| word.keyword() == "to") => TransactionControl::RollbackTo,
        "rollback" => TransactionControl::Rollback,
        "savepoint" | "release" => TransactionControl::Within,
        "xa" if matches!(keyword(1), "start" | "begin") => TransactionControl::BeginXa,
        "xa" if matches!(keyword(1), "commit" | "rollback") => {
            TransactionControl::EndXa { is_committed: keyword(1) == "commit" }
        }
        "xa" | "insert" | "update" | "delete" | "replace" | "load" | "with" => TransactionControl::Within,
        _ => TransactionControl::Standalone,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn words_are_found_between_comments_quotes_and_signs() {
        let text =
            "/* a */ ALTER/*!40000 TABLE */ `sh``op`.`orders` -- b\n add Note varchar(10) DEFAULT 'it''s \\' x' # c";
        let found = words(text);
        let shown: Vec<&str> = found.iter().map(|word| word.name().unwrap_or("?")).collect();
        assert_eq!(
            shown,
            ["ALTER", "TABLE", "sh`op", "?", "orders", "add", "Note", "varchar", "?", "?", "?", "DEFAULT", "?"]
        );
        assert_eq!(found[0].keyword(), "alter");
    }

    #[test]
    fn comments_begin_and_end_where_the_server_says() {
        let found =
            |text: &str, is_maria| names(&words_with(text, Quoting { is_maria, ..Quoting::default() })).join(" ");
        assert_eq!(found("a--b, c -- d\ne /*/ f */ g*/*h*/i", false), "a b c e g i");
        let versioned = "/*!50700a*/ /* 99999 b */ /*M!100100 c */ /*M 999999 d */";
        assert_eq!((found(versioned, false), found(versioned, true)), ("a".into(), "a c".into()));
    }

    #[test]
    fn statements_that_control_transactions_are_recognised() {
        for (text, expected) in [
            ("BEGIN", TransactionControl::Begin),
            ("/* x */ commit", TransactionControl::Commit),
            ("ROLLBACK", TransactionControl::Rollback),
            ("ROLLBACK WORK TO SAVEPOINT `a`", TransactionControl::RollbackTo),
            ("XA START X'61',X'',1", TransactionControl::BeginXa),
            ("XA END X'61'", TransactionControl::Within),
            ("XA COMMIT X'61'", TransactionControl::EndXa { is_committed: true }),
            ("XA ROLLBACK X'61'", TransactionControl::EndXa { is_committed: false }),
            ("SET PASSWORD FOR a@b = 'c'", TransactionControl::Standalone),
            ("truncate orders", TransactionControl::Standalone),
            ("SAVEPOINT a", TransactionControl::Within),
            ("set statement max_statement_time = 1 for drop table a", TransactionControl::Standalone),
        ] {
            assert_eq!(transaction_control(without_settings(&words(text))), expected, "{text}");
        }
    }

    #[test]
    fn an_xa_transaction_is_named_by_its_parts() {
        let name = |text: &str| xa_name(&words(text));
        assert_eq!(name("XA COMMIT X'61ff',X'',1"), (1, vec![0x61, 0xff], vec![]));
        assert_eq!(name("xa rollback X'61',X'62',7"), (7, vec![0x61], vec![0x62]));
    }

    proptest! {
        #[test]
        fn any_text_is_split_without_panic_or_endless_loop(text in "[a-z'\"`/*!#\\\\ \n-]{0,40}") {
            prop_assert!(words(&text).len() <= text.len());
        }
    }
}
