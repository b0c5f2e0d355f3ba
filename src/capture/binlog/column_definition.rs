//! Parses the columns and constraints that `create table` and `alter table` define. Pure.
//!
//! Invariant: a definition has the columns in the order of the log's rows. A column with a word that is not known here has
//! no type, so that no value is read by it.

use serde::{Deserialize, Serialize};

use super::statement::{Word, keyword, names, outside, parts, within};
use crate::rows::column_conversion::DeclaredColumn;
use crate::rows::column_rules::ColumnRules;

/// The columns of a table at one place in the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableDefinition {
    pub columns: Vec<DeclaredColumn>,
    /// The character set of new text columns; `None`: not known.
    pub charset: Option<String>,
    /// Columns at the end that only the log shows: those of indexes on expressions, and of rows with a history.
    pub hidden: u16,
    /// The column that says when a row ended, of tables that keep a history of their rows.
    pub row_end: Option<u16>,
}

impl From<Vec<DeclaredColumn>> for TableDefinition {
    fn from(columns: Vec<DeclaredColumn>) -> Self {
        Self { columns, ..Self::default() }
    }
}

impl TableDefinition {
    pub fn find(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| column.is_named(name))
    }

    /// Notes that something depends on the columns with these names.
    pub fn refer_to(&mut self, names: &[String]) {
        let named = self.columns.iter_mut().filter(|column| names.iter().any(|name| column.is_named(name)));
        named.filter_map(|column| column.rules.as_mut()).for_each(|rules| rules.is_referenced = true);
    }
}

/// Where a column is put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// Of new columns the end, of others where they are.
    Unchanged,
    First,
    After(String),
}

/// A column as a statement defines it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnClause {
    pub column: DeclaredColumn,
    pub place: Place,
    /// The names that its expression and its constraints have.
    pub referenced: Vec<String>,
    /// Some servers make a column `not null` without being told.
    pub may_refuse_nulls: bool,
    /// Has it a constraint that a row can break?
    pub may_refuse_rows: bool,
}

/// The words after a column's type that leave its meaning as it is.
const ATTRIBUTES: &str = "signed unsigned zerofill binary ascii character charset set collate not null default on update \
    current_timestamp now localtime localtimestamp auto_increment primary unique key comment visible invisible constraint \
    check enforced generated always as stored virtual persistent column_format storage";
/// The words that a name or a value follows.
const BEFORE_VALUES: [&str; 7] = ["default", "set", "charset", "collate", "constraint", "column_format", "storage"];

/// `name type attributes place`. Without `has_usual_types`, it gets no type.
pub fn column(words: &[Word], has_usual_types: bool) -> Option<ColumnClause> {
    let (name, words) = words.split_first()?;
    let name = name.name()?.to_owned();
    let (words, place) = without_place(words);
    let (mut sql_type, rest) = column_type(words)?;
    // Expressions may have any words, and so may the table of a foreign key.
    let mut attributes = outside(rest);
    attributes.truncate(attributes.iter().position(|word| word.keyword() == "references").unwrap_or(usize::MAX));
    let before = |index: usize| index.checked_sub(1).map_or("", |index| keyword(&attributes, index));
    let has = |wanted: &str| attributes.iter().any(|word| word.keyword() == wanted);
    let has_null = |is_after: fn(&str) -> bool| {
        (0..attributes.len()).any(|index| keyword(&attributes, index) == "null" && is_after(before(index)))
    };
    let is_known = |index: usize| match &attributes[index] {
        Word::Plain(word, _) => is_listed(ATTRIBUTES, word) || BEFORE_VALUES.contains(&before(index)),
        Word::Quoted(_) | Word::Value(_) | Word::Sign(_) => true,
    };
    let (says_not_null, says_null) = (has_null(|it| it == "not"), has_null(|it| it != "not" && it != "default"));
    let is_known = has_usual_types && (0..attributes.len()).all(is_known);
    let is_implied = has("key") || has("auto_increment") || keyword(words, 0) == "timestamp" && !says_null;
    // MariaDB checks the texts of a `json` column.
    let is_constraint = |word: &Word| is_listed("unique key check references serial", word.keyword());
    let is_json = keyword(words, 0) == "json";
    let may_refuse_rows = words.iter().any(is_constraint) || is_json && (says_not_null || has("default"));
    let mut referenced = if has("as") || has("check") { names(rest) } else { Vec::new() };
    referenced.extend((may_refuse_rows || is_json).then(|| name.clone()));
    if !is_known {
        sql_type.clear();
    } else if has("unsigned") || has("zerofill") {
        sql_type += " unsigned";
    }
    let rules = ColumnRules {
        is_not_null: says_not_null && !says_null,
        is_auto_increment: has("auto_increment"),
        is_generated: has("as"),
        is_referenced: false,
    };
    let column = DeclaredColumn { name, sql_type, charset: charset(&attributes), rules: Some(rules) };
    Some(ColumnClause { column, place, referenced, may_refuse_nulls: says_not_null || is_implied, may_refuse_rows })
}

/// Is the word one of the list, which has spaces between them?
pub fn is_listed(list: &str, word: &str) -> bool {
    list.split_ascii_whitespace().any(|listed| listed == word)
}

fn without_place(words: &[Word]) -> (&[Word], Place) {
    match words {
        [rest @ .., after, name] if after.keyword() == "after" && name.name().is_some() => {
            (rest, Place::After(name.name().unwrap_or_default().to_owned()))
        }
        // A foreign key's table may have that name.
        [.., before, _] if before.keyword() == "references" || *before == Word::Sign('.') => (words, Place::Unchanged),
        [rest @ .., first] if first.keyword() == "first" => (rest, Place::First),
        _ => (words, Place::Unchanged),
    }
}

/// The type at the start, as `decimal(12,2)`, and the words after it.
fn column_type(words: &[Word]) -> Option<(String, &[Word])> {
    let (base, rest) = match (keyword(words, 0), keyword(words, 1)) {
        ("", _) => return None,
        ("double", "precision") => ("double", &words[2..]),
        ("char" | "character", "varying") => ("varchar", &words[2..]),
        (base, _) => (base, &words[1..]),
    };
    if rest.first() != Some(&Word::Sign('(')) {
        return Some((base.to_owned(), rest));
    }
    let (arguments, rest) = within(rest)?;
    Some((format!("{base}({})", arguments.iter().map(Word::in_type).collect::<String>()), rest))
}

/// Do changes of another table change rows of this one without a trace in the log?
pub fn cascades(words: &[Word]) -> bool {
    let acts = |at: usize| {
        let is_action = keyword(words, at) == "on" && matches!(keyword(words, at + 1), "delete" | "update");
        is_action && matches!(keyword(words, at + 2), "cascade" | "set")
    };
    words.iter().any(|word| word.keyword() == "references") && (0..words.len()).any(acts)
}

/// Do the words give the table a history of its rows, or change how that is kept?
pub fn has_history(words: &[Word]) -> bool {
    let is_it =
        |pair: &[Word]| matches!((pair[0].keyword(), pair[1].keyword()), ("system", "versioning") | ("as", "row"));
    words.windows(2).any(is_it)
}

/// Do the words name an engine without transactions? Some of them keep no rows.
pub fn has_other_engine(words: &[Word]) -> bool {
    let is_other = |at: usize| !matches!(option(words, at + 1).as_deref(), Some("innodb" | "rocksdb"));
    (0..words.len()).any(|at| keyword(words, at) == "engine" && is_other(at))
}

/// The value of an option such as `charset = latin1`, after its name.
fn option(words: &[Word], at: usize) -> Option<String> {
    let at = if words.get(at) == Some(&Word::Sign('=')) { at + 1 } else { at };
    match words.get(at)? {
        Word::Value(text) => Some(text.trim_matches('\'').to_lowercase()),
        word => word.name().map(str::to_lowercase),
    }
}

/// The character set that the options name, directly or by a collation.
pub fn charset(words: &[Word]) -> Option<String> {
    let mut found = None;
    for index in 0..words.len() {
        match (keyword(words, index), keyword(words, index + 1)) {
            ("character" | "char", "set") => return option(words, index + 2),
            ("charset", _) => return option(words, index + 1),
            // A collation's name begins with its character set, unless MariaDB has it for several.
            ("collate", _) => {
                let first = option(words, index + 1).and_then(|name| Some(name.split('_').next()?.to_owned()));
                found = first.filter(|first| !first.starts_with("uca"));
            }
            ("ascii", _) => found = Some("latin1".into()),
            _ => {}
        }
    }
    found
}

/// What an entry in a table's list of columns is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListEntry {
    Column,
    /// No row can break it.
    Index,
    Constraint,
    /// MariaDB's `period for`.
    Period,
}

impl ListEntry {
    pub fn of(words: &[Word]) -> Self {
        // `vector` and `period` are not reserved: a column may have these names.
        match (keyword(words, 0), keyword(words, 1)) {
            ("index" | "key" | "fulltext" | "spatial", _) | ("vector", "index" | "key") => Self::Index,
            ("unique" | "primary" | "constraint" | "foreign" | "check", _) => Self::Constraint,
            ("period", "for" | "if") => Self::Period,
            _ => Self::Column,
        }
    }
}

/// The names that the constraints, the generated columns and the partitioning of a `create table` have.
pub fn referenced(listed: &[Word], options: &[Word]) -> Vec<String> {
    let of_entry = |entry: &[Word]| match ListEntry::of(entry) {
        ListEntry::Column => column(entry, true).map_or_else(|| names(entry), |clause| clause.referenced),
        ListEntry::Index => Vec::new(),
        ListEntry::Constraint | ListEntry::Period => names(entry),
    };
    let partitioning = options.iter().position(|word| word.keyword() == "partition").unwrap_or(options.len());
    parts(listed).into_iter().flat_map(of_entry).chain(names(&options[partitioning..])).collect()
}

/// What follows the name in `create table`. `None`: it is not understood, or the log may not show all of its rows.
pub fn table(words: &[Word], has_usual_types: bool) -> Option<TableDefinition> {
    let (listed, options) = within(words).filter(|_| words.first() == Some(&Word::Sign('(')))?;
    // The columns of a query follow those in the list.
    let is_query = words.iter().any(|word| matches!(word.keyword(), "select" | "table"))
        || outside(options).iter().any(|word| word.keyword() == "values");
    if is_query || has_history(words) || cascades(words) || has_other_engine(options) {
        return None;
    }
    let charset = charset(&outside(options));
    let columns = parts(listed).into_iter().filter(|entry| ListEntry::of(entry) == ListEntry::Column);
    let columns = columns.map(|entry| Some(column(entry, has_usual_types)?.column.or_charset(charset.as_ref())));
    let mut table = TableDefinition { columns: columns.collect::<Option<_>>()?, charset, ..TableDefinition::default() };
    table.refer_to(&referenced(listed, options));
    Some(table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::binlog::statement::words;

    #[test]
    fn a_table_as_servers_print_it_is_read() {
        let text = "CREATE TABLE `_orders_new` (\n  `id` int(10) unsigned NOT NULL AUTO_INCREMENT,\n  `my note` varchar(20) \
            CHARACTER SET latin1 DEFAULT 'a, (b' COMMENT 'first, after `id`',\n  `state` enum('a','b''c') COLLATE utf8mb4_bin NOT NULL,\n  \
            `total` decimal(12,2) GENERATED ALWAYS AS (period * 2) STORED,\n  `name` text,\n period int, odd char(4) byte, \
            PRIMARY KEY (`id`),\n  KEY `k` (`name`(4))\n) ENGINE=InnoDB DEFAULT CHARSET=gbk COMMENT='x' \
            PARTITION BY RANGE (id) (PARTITION p VALUES LESS THAN (5) ENGINE = InnoDB)";
        let found = table(&words(text)[3..], true).expect("it is understood");
        let shown = |column: &DeclaredColumn| {
            let rules = column.rules.expect("they are known");
            let rules = [rules.is_not_null, rules.is_auto_increment, rules.is_generated, rules.is_referenced];
            let rules = ["not-null", "counts", "generated", "referenced"].into_iter().zip(rules).filter(|it| it.1);
            let charset = column.charset.as_deref().unwrap_or("-");
            [&column.name, &column.sql_type, charset]
                .into_iter()
                .chain(rules.map(|it| it.0))
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(
            found.columns.iter().map(shown).collect::<Vec<_>>(),
            [
                "id int(10) unsigned - not-null counts referenced",
                "my note varchar(20) latin1",
                "state enum('a','b''c') utf8mb4 not-null",
                "total decimal(12,2) - generated",
                "name text gbk",
                "period int - referenced",
                "odd  -"
            ]
        );
    }
}
