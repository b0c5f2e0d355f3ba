//! `[money]`: which columns are amounts, and in which currency. Pure.
//!
//! Invariant: without any setting, a table with a column named like a currency's counts as having several currencies.

use arrow::datatypes::{DataType, Schema};
use serde::{Deserialize, Serialize};

use super::column_name::words;
use super::schema::Table;

const USUAL_COLUMNS: [&str; 2] = ["currency", "currency_code"];
/// The currencies of ISO 4217 that have no hundredths, by their digits after the point.
const UNUSUAL_DIGITS: [(u8, &[&str]); 3] = [
    (
        0,
        &[
            "BIF", "CLP", "DJF", "GNF", "ISK", "JPY", "KMF", "KRW", "PYG", "RWF", "UGX", "UYI", "VND", "VUV", "XAF",
            "XOF", "XPF",
        ],
    ),
    (3, &["BHD", "IQD", "JOD", "KWD", "LYD", "OMR", "TND"]),
    (4, &["CLF", "UYW"]),
];

/// Codes of ISO 4217 that are no words, nor usual abbreviations of anything else.
const UNMISTAKABLE_CODES: [&str; 48] = [
    "AED", "ARS", "AUD", "BDT", "BGN", "BHD", "BRL", "CAD", "CHF", "CLP", "CNY", "CZK", "DKK", "EGP", "EUR", "GBP",
    "HKD", "HUF", "IDR", "ILS", "INR", "ISK", "JOD", "JPY", "KES", "KRW", "KWD", "KZT", "LKR", "MXN", "MYR", "NGN",
    "NOK", "NZD", "OMR", "PHP", "PKR", "PLN", "QAR", "SAR", "SEK", "SGD", "THB", "TWD", "UAH", "USD", "VND", "ZAR",
];

/// After the point, by ISO 4217. Any other text has two.
pub fn currency_digits(code: &str) -> u8 {
    let has_it = |codes: &[&str]| codes.iter().any(|known| known.eq_ignore_ascii_case(code.trim()));
    UNUSUAL_DIGITS.iter().find(|(_, codes)| has_it(codes)).map_or(2, |(digits, _)| *digits)
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Money {
    /// The columns that are money. `None`: all decimals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub amounts: Option<Vec<String>>,
    /// Columns of money that count a currency's smallest unit, such as cents.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub minor_units: Vec<String>,
    /// Columns with fractions that multiply amounts, and are no exchange rates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub factors: Vec<String>,
    /// The column with a row's currency.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub column: Option<String>,
    /// Of amounts without that column, and of converted ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub currency: Option<String>,
    /// A table or view with `currency`, `rate` and perhaps `day`. `None`: currencies are shown apart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rates: Option<String>,
}

impl Money {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Its place in `table.columns`.
    pub fn currency_column(&self, table: &Table) -> Option<usize> {
        self.currency_field(&table.schema)
    }

    /// A column that `column` names may have ids, too.
    pub fn currency_field(&self, schema: &Schema) -> Option<usize> {
        let named = |name: &str| schema.fields().iter().position(|field| field.name().eq_ignore_ascii_case(name));
        let is_text = |place: &usize| *schema.field(*place).data_type() == DataType::Utf8;
        self.column.as_deref().and_then(named).or_else(|| USUAL_COLUMNS.into_iter().filter_map(named).find(is_text))
    }

    pub fn is_in_minor_units(&self, name: &str) -> bool {
        self.minor_units.iter().any(|column| column.eq_ignore_ascii_case(name))
    }

    pub fn is_factor(&self, name: &str) -> bool {
        self.factors.iter().any(|column| column.eq_ignore_ascii_case(name))
    }

    /// Does `amounts` or `minor_units` have it?
    pub fn lists_as_amount(&self, name: &str) -> bool {
        self.amounts.iter().flatten().chain(&self.minor_units).any(|column| column.eq_ignore_ascii_case(name))
    }

    /// As `usd_total` and `totalUsd` do. Such a column is seldom in its row's currency.
    pub fn names_a_currency(&self, column: &str) -> bool {
        let is_code = |word: &str| {
            UNMISTAKABLE_CODES.into_iter().chain(self.currency.as_deref()).any(|it| it.eq_ignore_ascii_case(word))
        };
        words(column).iter().any(|word| is_code(word))
    }

    pub fn is_amount(&self, name: &str, data_type: &DataType) -> bool {
        match &self.amounts {
            None if matches!(data_type, DataType::Decimal128(..)) => !self.is_factor(name),
            _ => self.lists_as_amount(name),
        }
    }
}
