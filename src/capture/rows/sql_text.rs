//! Names and quoted texts in a database's SQL. Pure.
//!
//! Invariant: any text can be read, even if a quote is not closed.

/// Stands for a letter that could not be decoded.
pub const GARBLED: char = char::REPLACEMENT_CHARACTER;

/// Can it be part of a name without quotes?
pub fn is_word(c: char) -> bool {
    !c.is_ascii() || c.is_ascii_alphanumeric() || matches!(c, '_' | '$' | '@')
}

/// Unescapes a quoted text. Returns its content, and the rest after the closing quote.
pub fn quoted(text: &str, quote: char, has_escapes: bool) -> (String, &str) {
    let mut content = String::new();
    let mut chars = text.char_indices().skip(1).peekable();
    while let Some((at, c)) = chars.next() {
        if c == '\\' && has_escapes {
            match chars.next().map(|(_, escaped)| escaped) {
                Some('0') => content.push('\0'),
                Some('b') => content.push('\u{8}'),
                Some('n') => content.push('\n'),
                Some('r') => content.push('\r'),
                Some('t') => content.push('\t'),
                Some('Z') => content.push('\u{1a}'),
                Some(wildcard @ ('%' | '_')) => content.extend([c, wildcard]),
                other => content.extend(other),
            }
        } else if c != quote {
            content.push(c);
        } else if chars.next_if(|(_, next)| *next == quote).is_some() {
            content.push(quote);
        } else {
            return (content, &text[at + c.len_utf8()..]);
        }
    }
    (content, "")
}
