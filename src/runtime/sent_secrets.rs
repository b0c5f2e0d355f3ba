//! The credentials that went to a service, so that what it answers can be quoted without them. Pure.
//!
//! Invariant: a word that has a credential, or a dozen of its bytes in a row, is hidden whole. So one that the service has cut short or
//! escaped is hidden, too.

use std::collections::BTreeSet;
use std::sync::Arc;

const HIDDEN: &str = "(hidden)";
/// So many bytes in a row are no coincidence.
const PIECE_BYTES: usize = 12;
/// Of an answer that is quoted.
const MOST_CHARACTERS: usize = 4_096;

#[derive(Clone)]
pub struct SentSecrets(Arc<[String]>);

impl SentSecrets {
    pub fn new<'a>(secrets: impl IntoIterator<Item = &'a str>) -> Self {
        Self(secrets.into_iter().filter(|secret| !secret.is_empty()).map(str::to_owned).collect())
    }

    /// Of an address that is itself the credential, as a webhook's. Its short parts are names such as `send`.
    pub fn in_address(address: &str) -> Self {
        let after_host = address.splitn(4, '/').nth(3).unwrap_or_default();
        let values =
            after_host.split(['/', '?', '&']).map(|part| part.split_once('=').map_or(part, |(_, value)| value));
        Self::new(values.filter(|value| value.len() >= PIECE_BYTES))
    }

    /// The start of `text`, without them. JSON and XML keep their form.
    pub fn hide(&self, text: &str) -> String {
        let text = &text[..text.char_indices().nth(MOST_CHARACTERS).map_or(text.len(), |(at, _)| at)];
        let mut is_secret = vec![false; text.len()];
        self.0.iter().for_each(|secret| mark(text, secret, &mut is_secret));
        let mut shown = String::new();
        let mut start = 0;
        for piece in text.split_inclusive(ends_word) {
            let word = piece.strip_suffix(ends_word).unwrap_or(piece);
            shown.push_str(if is_secret[start..start + word.len()].contains(&true) { HIDDEN } else { word });
            shown.push_str(&piece[word.len()..]);
            start += piece.len();
        }
        shown
    }
}

fn ends_word(letter: char) -> bool {
    letter.is_whitespace() || "\"'`<>()[]{},".contains(letter)
}

fn mark(text: &str, secret: &str, is_secret: &mut [bool]) {
    if secret.len() < PIECE_BYTES {
        // Within a longer word it is a coincidence.
        let is_alone = |at: &usize| {
            !text[..*at].ends_with(char::is_alphanumeric)
                && !text[at + secret.len()..].starts_with(char::is_alphanumeric)
        };
        let places = text.match_indices(secret).map(|(at, _)| at).filter(is_alone);
        return places.for_each(|at| is_secret[at..at + secret.len()].fill(true));
    }
    let pieces: BTreeSet<&[u8]> = secret.as_bytes().windows(PIECE_BYTES).collect();
    let places = text.as_bytes().windows(PIECE_BYTES).enumerate().filter(|(_, piece)| pieces.contains(piece));
    places.for_each(|(at, _)| is_secret[at..at + PIECE_BYTES].fill(true));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_hidden_whole_cut_short_or_escaped() {
        let secrets = SentSecrets::new(["FwoGZXIvYXdzEBYa/DHqa0AP+Zk9w==", "pass word", "key", ""]);
        for (answer, shown) in [
            ("the token FwoGZXIvYXdzEBYa/DHqa0AP+Zk9w== is old", "the token (hidden) is old"),
            ("größe 'FwoGZXIvYXdzE…'", "größe '(hidden)'"),
            (r#"{"reason":"t=FwoGZXIvYXdzEBYa%2FDHqa0AP%2BZk9w"}"#, r#"{"reason":"(hidden)"}"#),
            ("AUTH 'pass word'", "AUTH '(hidden) (hidden)'"),
            ("no keys like key.", "no keys like (hidden)"),
        ] {
            assert_eq!(secrets.hide(answer), shown);
        }
    }

    #[test]
    fn the_long_parts_of_a_webhooks_address_are_secret() {
        let secrets = SentSecrets::in_address("https://chat.example.com/robot/send?access_token=0123456789abcdef");
        let answer = "chat.example.com: send a valid access_token, not 0123456789abcdef";
        assert_eq!(secrets.hide(answer), "chat.example.com: send a valid access_token, not (hidden)");
    }
}
