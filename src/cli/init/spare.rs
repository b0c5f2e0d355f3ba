//! Finds the columns that are left out unless something uses them. Pure.
//!
//! Invariant: it never changes a guess or leaves out what a metric, a key or a flag needs. A value that it sees is never shown.

use holdfast_model::schema::ColumnType;

use super::meaning;
use super::survey::{SurveyedColumn, UnwantedReason};

/// What a text is called that opens or proves something, whatever stands before it: `signing_key`, `pin_hash`.
const SECRET_NOUNS: &str = "key hash digest signature secret credential token password passphrase cookie authorization";
/// A shorter key could be guessed.
const SHORTEST_KEY: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpareReason {
    /// Nobody has named its table.
    Unused,
    SecretName,
    SecretValues,
    TooManyDigits,
    InvalidValues,
}

impl SpareReason {
    pub fn text(self) -> &'static str {
        match self {
            Self::Unused => "not needed",
            Self::SecretName => UnwantedReason::Secret.text(),
            Self::SecretValues => "its values look like secrets",
            Self::TooManyDigits => "some values have too many digits, and their rows would be missing",
            Self::InvalidValues => "some values are invalid, and their rows would be missing",
        }
    }
}

pub fn by_name(column: &SurveyedColumn) -> Option<SpareReason> {
    let is_secret = meaning::nouns(&column.name).last().is_some_and(|it| meaning::place(SECRET_NOUNS, it).is_some());
    (is_secret && may_be_secret(column)).then_some(SpareReason::SecretName)
}

/// Could its values give a reason?
pub fn needs_values(column: &SurveyedColumn) -> bool {
    column.is_narrowed || may_be_secret(column) && !column.has_all_values
}

/// `values`: those of some rows, as texts.
pub fn by_values(column: &SurveyedColumn, values: &[String]) -> Option<SpareReason> {
    if let Ok(ColumnType::Decimal { precision, scale }) = column.kind {
        return values.iter().any(|it| !fits(it, precision, scale)).then_some(SpareReason::TooManyDigits);
    }
    let filled = values.iter().filter(|it| !it.is_empty());
    let is_secret = 2 * filled.clone().filter(|it| has_random_part(it)).count() > filled.count();
    (is_secret && may_be_secret(column)).then_some(SpareReason::SecretValues)
}

/// Ids are random, too, but are there to be joined and counted.
fn may_be_secret(column: &SurveyedColumn) -> bool {
    column.kind == Ok(ColumnType::Text) && !meaning::is_identifier(&column.name)
}

fn fits(number: &str, precision: u8, scale: u8) -> bool {
    let number = number.trim_start_matches('-');
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    // `NaN` and `Infinity` have letters.
    whole.bytes().all(|it| it.is_ascii_digit())
        && whole.trim_start_matches('0').len() <= usize::from(precision - scale)
        && fraction.trim_end_matches('0').len() <= usize::from(scale)
}

/// In hex and Base64, nearly every second step leads between letters and digits, or up to a capital. In words and slugs few do.
fn has_random_part(text: &str) -> bool {
    let is_step = |pair: &&[u8]| {
        pair[0].is_ascii_digit() && pair[1].is_ascii_alphabetic()
            || pair[0].is_ascii_alphabetic() && pair[1].is_ascii_digit()
            || pair[0].is_ascii_lowercase() && pair[1].is_ascii_uppercase()
    };
    let mut parts = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_+/".contains(c));
    parts.any(|it| it.len() >= SHORTEST_KEY && 5 * it.as_bytes().windows(2).filter(is_step).count() >= it.len())
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    fn text(name: &str) -> SurveyedColumn {
        SurveyedColumn::new(name.into(), Ok(ColumnType::Text))
    }

    fn drawn(alphabet: &str, length: u8) -> Vec<String> {
        let letter = |row, at| char::from(alphabet.as_bytes()[xxh3_64(&[row, at]) as usize % alphabet.len()]);
        (0..20).map(|row| (0..length).map(|at| letter(row, at)).collect()).collect()
    }

    #[test]
    fn a_text_is_a_secret_by_its_last_noun_unless_it_identifies() {
        for name in [
            "hmac_key",
            "signingKey",
            "merchant_key",
            "secrets",
            "credentials",
            "pin_hash",
            "refresh_tokens",
            "session_cookie",
        ] {
            assert_eq!(by_name(&text(name)), Some(SpareReason::SecretName), "{name}");
        }
        for name in ["user_id_hash", "key_account", "turkey", "hashtag"] {
            assert_eq!(by_name(&text(name)), None, "{name}");
        }
        assert_eq!(by_name(&SurveyedColumn::new("input_tokens".into(), Ok(ColumnType::Int))), None);
    }

    #[test]
    fn random_texts_are_secrets_under_any_name_but_that_of_an_id() {
        let hex = drawn("0123456789abcdef", 32);
        let mixed = drawn("0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ", 24);
        let in_address = mixed.iter().map(|it| format!("https://shop.example/hook?as={it}")).collect();
        let seldom = [vec![String::new(); 50], hex.clone()].concat();
        for values in [&hex, &mixed, &in_address, &seldom] {
            assert_eq!(by_values(&text("gateway"), values), Some(SpareReason::SecretValues), "{values:?}");
            assert_eq!(by_values(&text("charge_id"), values), None);
        }
        for value in
            ["", "EUR", "blue-shirt-2026-summer-collection", "PaymentAuthorizedByBank", "ORD-2026-000123-000456"]
        {
            assert_eq!(by_values(&text("gateway"), &[value.into()]), None, "{value}");
        }
    }

    #[test]
    fn one_number_that_does_not_fit_is_enough() {
        let column = SurveyedColumn::new("rate".into(), Ok(ColumnType::Decimal { precision: 5, scale: 2 }));
        for (value, fits) in [("-999.990000", true), ("0", true), ("0.855", false), ("1000", false), ("NaN", false)] {
            assert_eq!(by_values(&column, &["1".into(), value.into()]).is_none(), fits, "{value}");
        }
    }
}
