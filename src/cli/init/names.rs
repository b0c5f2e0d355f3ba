//! Makes names that a configuration and SQL can have out of those in files and databases. Pure.
//!
//! Invariant: a name that is plain already stays, and no two are the same.

use holdfast_model::column_name::words;
use holdfast_model::expr::parse_whole;
use holdfast_model::metric::WINDOW_START;
use sqlparser::ast;
use sqlparser::keywords::{RESERVED_FOR_COLUMN_ALIAS, RESERVED_FOR_TABLE_ALIAS};

/// Leaves room for a number, and for `_hour`.
const LONGEST: usize = 56;

/// `Paid at` becomes `paid_at`. A name without Latin letters becomes `fallback`.
pub fn plain_name(name: &str, fallback: &str) -> String {
    let words: Vec<String> = words(name).iter().map(|word| word.chars().filter_map(latin).collect()).collect();
    let mut plain = words.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join("_");
    if !plain.starts_with(|c: char| c.is_ascii_alphabetic()) {
        plain = if plain.is_empty() { fallback.to_owned() } else { format!("{fallback}_{plain}") };
    }
    plain.truncate(LONGEST);
    plain
}

fn latin(c: char) -> Option<String> {
    const ACCENTED: [(&str, &str); 12] = [
        ("äæ", "ae"),
        ("öœø", "oe"),
        ("ü", "ue"),
        ("ß", "ss"),
        ("àáâãåą", "a"),
        ("çćč", "c"),
        ("èéêëęě", "e"),
        ("ìíîïı", "i"),
        ("ñń", "n"),
        ("òóôõ", "o"),
        ("ùúû", "u"),
        ("śšş", "s"),
    ];
    let plain = || ACCENTED.iter().find(|(letters, _)| letters.contains(c)).map(|(_, plain)| (*plain).to_owned());
    if c.is_ascii() { Some(c.to_string()) } else { plain() }
}

/// The name, with a number behind it if it is taken.
pub fn unique(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut numbered = std::iter::once(name.to_owned()).chain((2..).map(|number| format!("{name}_{number}")));
    numbered.find(|name| name != WINDOW_START && !is_taken(name)).expect("numbers do not end")
}

/// The name in SQL: in quotes if it would be taken for a keyword.
pub fn sql_name(name: &str) -> String {
    let mut reserved = RESERVED_FOR_COLUMN_ALIAS.iter().chain(RESERVED_FOR_TABLE_ALIAS);
    let is_plain = matches!(parse_whole(name), Ok(ast::Expr::Identifier(_)))
        && !reserved.any(|keyword| format!("{keyword:?}").eq_ignore_ascii_case(name));
    if is_plain { name.to_owned() } else { format!("\"{name}\"") }
}
