//! Names of a database's tables, and the patterns in `[[source]] tables` that choose them. Pure.
//!
//! Invariant: a name keeps the letters that the server gave it. Whether their case matters is the server's decision.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::sql_text::{GARBLED, is_word};

/// Does the server tell names apart by the case of their letters (`lower_case_table_names=0`)?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameCase {
    Matters,
    Ignored,
}

impl NameCase {
    pub fn is_same(self, one: &str, other: &str) -> bool {
        match self {
            Self::Matters => one == other,
            Self::Ignored => one.to_lowercase() == other.to_lowercase(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TableName {
    pub database: String,
    pub table: String,
}

impl TableName {
    pub fn new(database: impl Into<String>, table: impl Into<String>) -> Self {
        Self { database: database.into(), table: table.into() }
    }

    pub fn is(&self, other: &Self, case: NameCase) -> bool {
        case.is_same(&self.database, &other.database) && case.is_same(&self.table, &other.table)
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.database, self.table)
    }
}

/// An entry of `tables`: `shop.orders`, or with `%` for any text: `shop_%.orders_%`. With `!` before it, its tables are
/// left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TablePattern {
    pub text: String,
    pub name: TableName,
    pub is_excluded: bool,
}

impl TablePattern {
    pub fn parse(text: &str) -> Result<Self, String> {
        let (is_excluded, name) = text.strip_prefix('!').map_or((false, text), |name| (true, name));
        let mut parts = vec![String::new()];
        let mut is_quoted = false;
        for c in name.trim().chars() {
            match c {
                '`' => is_quoted = !is_quoted,
                '.' if !is_quoted => parts.push(String::new()),
                _ => parts.last_mut().expect("there is always one").push(c),
            }
        }
        match parts.as_slice() {
            _ if !name.contains('`') && name.contains('*') => {
                Err(format!("'{text}': '%' stands for any text, not '*'"))
            }
            _ if is_quoted => Err(format!("'{text}' has a backtick without its other half")),
            [database, table] if !database.is_empty() && !table.is_empty() => {
                Ok(Self { text: text.to_owned(), name: TableName::new(database, table), is_excluded })
            }
            [_, _, _, ..] => Err(format!("'{text}' has several points; quote names with points: `my.db`.`orders`")),
            _ => Err(format!("'{text}' is not of the form database.table")),
        }
    }

    /// Does it name one table?
    pub fn is_exact(&self) -> bool {
        !self.is_excluded && !self.name.database.contains('%') && !self.name.table.contains('%')
    }

    pub fn matches(&self, name: &TableName, case: NameCase) -> bool {
        fits(&self.name.database, &name.database, case) && fits(&self.name.table, &name.table, case)
    }

    /// May a statement with this text name one of its tables? Quotes and comments do not matter: they may be misread.
    pub fn may_be_named_in(&self, text: &str) -> bool {
        let (text, table) = (text.to_lowercase(), self.name.table.to_lowercase());
        if self.is_excluded {
            false
        } else if text.contains(GARBLED) && !(self.is_exact() && self.text.is_ascii()) {
            true
        } else if table.contains('%') {
            table.split('%').all(|part| text.contains(part))
        } else {
            // The version of an executable comment may stand right before a name.
            let is_apart = |(at, _): (usize, &str)| {
                !text[..at].ends_with(|c: char| is_word(c) && !c.is_ascii_digit())
                    && !text[at + table.len()..].starts_with(is_word)
            };
            text.match_indices(&table).any(is_apart)
        }
    }

    /// Is the table chosen by these patterns?
    pub fn choose(patterns: &[Self], name: &TableName, case: NameCase) -> bool {
        let matches = |is_excluded: bool| {
            patterns.iter().any(|pattern| pattern.is_excluded == is_excluded && pattern.matches(name, case))
        };
        matches(false) && !matches(true)
    }
}

/// `%` stands for any text, the empty one included.
fn fits(pattern: &str, text: &str, case: NameCase) -> bool {
    let lower = |text: &str| if case == NameCase::Ignored { text.to_lowercase() } else { text.to_owned() };
    let (pattern, text) = (lower(pattern), lower(text));
    let Some((first, rest)) = pattern.split_once('%') else { return pattern == text };
    let Some(mut text) = text.strip_prefix(first) else { return false };
    let mut parts: Vec<&str> = rest.split('%').collect();
    let last = parts.pop().unwrap_or_default();
    for part in parts {
        let Some(at) = text.find(part) else { return false };
        text = &text[at + part.len()..];
    }
    text.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patterns(texts: &[&str]) -> Vec<TablePattern> {
        texts.iter().map(|text| TablePattern::parse(text).expect("a pattern")).collect()
    }

    #[test]
    fn patterns_choose_tables_of_many_databases_and_leave_some_out() {
        let all = patterns(&["shop.orders", "shop_%.orders_%", "!shop_%.%_backup"]);
        let is = |database: &str, table: &str| {
            TablePattern::choose(&all, &TableName::new(database, table), NameCase::Matters)
        };
        assert!(is("shop", "orders") && is("shop_1", "orders_07") && is("shop_", "orders_"));
        for (database, table) in
            [("shop", "Orders"), ("shop", "orders_1"), ("shop_1", "orders"), ("shop_1", "orders_1_backup"), ("x", "y")]
        {
            assert!(!is(database, table), "{database}.{table}");
        }
        assert!(TablePattern::choose(&all, &TableName::new("SHOP_1", "Orders_2"), NameCase::Ignored));
        assert!(fits("a%b%a", "abba", NameCase::Matters) && !fits("a%b%a", "aba_", NameCase::Matters));
        assert!(!fits("ab%b", "ab", NameCase::Matters), "no letter is used twice");
    }

    #[test]
    fn names_may_have_dashes_spaces_points_and_any_script() {
        for (text, database, table) in
            [("my-db.订单 表", "my-db", "订单 表"), ("`a.b`.`c d`", "a.b", "c d"), ("2026.%", "2026", "%")]
        {
            assert_eq!(TablePattern::parse(text).map(|found| found.name), Ok(TableName::new(database, table)));
        }
        for (text, reason) in [
            ("shop.orders_*", "'%'"),
            ("orders", "database.table"),
            ("a.b.c", "several points"),
            ("`a.b", "other half"),
            (".a", "form"),
        ] {
            let error = TablePattern::parse(text).expect_err(text);
            assert!(error.contains(reason), "{error}");
        }
    }
}
