//! Parses the clauses of an `alter table`. Pure.
//!
//! Invariant: this is a list of what is known. Any other clause counts as one that rewrote the table's rows.

use super::column_definition::{self, ColumnClause, ListEntry, is_listed};
use super::statement::{Word, keyword, names, parts, within};

/// What the clauses of one statement do to a table's columns and constraints.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Alteration {
    /// In the order of the clauses.
    pub columns: Vec<ColumnChange>,
    /// The table's character set from now on.
    pub charset: Option<String>,
    /// Its texts get that character set, too.
    pub is_converted: bool,
    /// The names that new constraints and expressions have.
    pub referenced: Vec<String>,
    /// The columns that may refuse nulls from now on.
    pub required: Vec<String>,
    /// Does it add a constraint that a row can break?
    pub may_refuse_rows: bool,
    /// The columns that a new foreign key may change.
    pub acted_on: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnChange {
    pub edit: ColumnEdit,
    /// `if exists`, or `if not exists`.
    pub is_conditional: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ColumnEdit {
    Added(ColumnClause),
    Dropped(String),
    Renamed {
        from: String,
        to: String,
    },
    /// `change` and `modify`.
    Replaced(String, ColumnClause),
}

/// What happened to the rows, to follow the table's name in a message.
pub type Rewrite = &'static str;

pub const NOT_KNOWN: Rewrite = "was altered in a way that is not known to be harmless";

/// Options with a value that change neither rows nor columns. The engine and the character set are looked at apart.
const OPTIONS: &str = "algorithm lock comment engine charset collate row_format auto_increment key_block_size avg_row_length \
    checksum max_rows min_rows pack_keys delay_key_write stats_persistent stats_auto_recalc stats_sample_pages compression \
    encryption encrypted encryption_key_id page_compressed page_compression_level page_checksum transactional tablespace \
    autoextend_size secondary_engine";

impl Alteration {
    /// `clauses` follow the table's name.
    pub fn parse(clauses: &[Word], has_usual_types: bool) -> Result<Self, Rewrite> {
        if column_definition::has_history(clauses) {
            return Err("was given, or lost, a history of its rows");
        }
        if clauses.windows(2).any(|pair| (pair[0].keyword(), pair[1].keyword()) == ("delete", "cascade")) {
            return Err("has a foreign key now whose cascading changes are not logged");
        }
        let mut alteration = Self::default();
        let mut is_ordered = false;
        for clause in parts(alteration.take_partitioning(clauses)?) {
            if column_definition::cascades(clause) {
                let own = clause.iter().rposition(|word| word.keyword() == "references").unwrap_or_default();
                alteration.acted_on.extend(names(&clause[..own]));
            }
            match (keyword(clause, 0), keyword(clause, 1)) {
                // It is the last clause, and has commas of its own.
                (verb, "partition") => return check_partition(verb, clauses).map(|()| alteration),
                ("order", "by") => is_ordered = true,
                (_, direction) if is_ordered && (clause.len() == 1 || is_listed("asc desc", direction)) => {}
                // The table's new name is no matter of its columns.
                ("rename", what) if !is_listed("column index key", what) => {}
                _ => alteration.clause(clause, has_usual_types)?,
            }
        }
        Ok(alteration)
    }

    /// A new partitioning follows the last clause without a comma. Returns the words before it.
    fn take_partitioning<'a>(&mut self, words: &'a [Word]) -> Result<&'a [Word], Rewrite> {
        let is_start = |pair: &[Word]| {
            matches!((pair[0].keyword(), pair[1].keyword()), ("partition", "by") | ("remove", "partitioning"))
        };
        let (before, partitioning) = words.split_at(words.windows(2).position(is_start).unwrap_or(words.len()));
        if keyword(partitioning, 0) == "partition" {
            check_engine(partitioning)?;
            self.constrain(partitioning);
        }
        Ok(before)
    }

    fn clause(&mut self, clause: &[Word], has_usual_types: bool) -> Result<(), Rewrite> {
        let rest = clause.get(1..).unwrap_or_default();
        let (words, is_conditional) = without_prefix(rest);
        let name = |index: usize| words.get(index).and_then(Word::name).map(str::to_owned).ok_or(NOT_KNOWN);
        let column = |words: &[Word]| column_definition::column(words, has_usual_types).ok_or(NOT_KNOWN);
        let edit = match (keyword(clause, 0), keyword(clause, 1)) {
            ("add", _) => return self.add(words, is_conditional, has_usual_types),
            ("drop", _) if matches!(ListEntry::of(rest), ListEntry::Index | ListEntry::Constraint) => return Ok(()),
            ("drop", _) if words.len() == 1 || words.len() == 2 && is_listed("restrict cascade", keyword(words, 1)) => {
                ColumnEdit::Dropped(name(0)?)
            }
            ("change", _) => ColumnEdit::Replaced(name(0)?, column(&words[1..])?),
            ("modify", _) => ColumnEdit::Replaced(name(0)?, column(words)?),
            ("rename", "column") if words.len() == 3 => ColumnEdit::Renamed { from: name(0)?, to: name(2)? },
            ("rename" | "alter", "index" | "key") | ("disable" | "enable", "keys") => return Ok(()),
            ("with" | "without", "validation") => return Ok(()),
            ("force" | "secondary_load" | "secondary_unload", _) if rest.is_empty() => return Ok(()),
            ("alter", "check" | "constraint") => {
                self.may_refuse_rows = true;
                return Ok(());
            }
            ("alter", _) => {
                let is_known = is_listed("set drop", keyword(words, 1))
                    && is_listed("default visible invisible", keyword(words, 2));
                return if is_known { Ok(()) } else { Err(NOT_KNOWN) };
            }
            ("convert", "to") => {
                self.is_converted = true;
                return self.options(&rest[1..]);
            }
            _ => return self.options(clause),
        };
        self.edit(edit, is_conditional);
        Ok(())
    }

    /// A column, an index or a constraint; or several in parentheses.
    fn add(&mut self, words: &[Word], is_conditional: bool, has_usual_types: bool) -> Result<(), Rewrite> {
        let entries = match within(words) {
            Some((listed, [])) => parts(listed),
            _ => vec![words],
        };
        for entry in entries {
            match ListEntry::of(entry) {
                ListEntry::Column => {
                    let clause = column_definition::column(entry, has_usual_types).ok_or(NOT_KNOWN)?;
                    self.edit(ColumnEdit::Added(clause), is_conditional);
                }
                ListEntry::Index => {}
                ListEntry::Constraint => self.constrain(entry),
                ListEntry::Period => return Err(NOT_KNOWN),
            }
        }
        Ok(())
    }

    fn edit(&mut self, edit: ColumnEdit, is_conditional: bool) {
        if let ColumnEdit::Added(clause) | ColumnEdit::Replaced(_, clause) = &edit {
            // MariaDB checks the texts that become json.
            let is_checked = matches!(edit, ColumnEdit::Replaced(..)) && clause.column.base() == "json";
            self.may_refuse_rows |= clause.may_refuse_rows || is_checked;
            self.referenced.extend_from_slice(&clause.referenced);
            self.required.extend(clause.may_refuse_nulls.then(|| clause.column.name.clone()));
        }
        self.columns.push(ColumnChange { edit, is_conditional });
    }

    /// Adds a constraint with these words.
    pub fn constrain(&mut self, words: &[Word]) {
        self.may_refuse_rows = true;
        self.referenced.extend(names(words));
        if words.iter().any(|word| word.keyword() == "primary") {
            self.required.extend(names(words));
        }
    }

    /// Options of the table, with spaces between them.
    fn options(&mut self, clause: &[Word]) -> Result<(), Rewrite> {
        let mut rest = clause;
        while !rest.is_empty() {
            let at = usize::from(keyword(rest, 0) == "default");
            let value = match (keyword(rest, at), keyword(rest, at + 1)) {
                ("character" | "char", "set") => at + 2,
                (name, _) if is_listed(OPTIONS, name) => at + 1,
                _ => return Err(NOT_KNOWN),
            };
            let value = value + usize::from(rest.get(value) == Some(&Word::Sign('=')));
            rest = rest.get(value + 1..).ok_or(NOT_KNOWN)?;
        }
        check_engine(clause)?;
        match column_definition::charset(clause) {
            Some(charset) if *self.charset.get_or_insert_with(|| charset.clone()) != charset => Err(NOT_KNOWN),
            _ => Ok(()),
        }
    }
}

fn check_partition(verb: &str, words: &[Word]) -> Result<(), Rewrite> {
    check_engine(words)?;
    match verb {
        "add" | "coalesce" | "rebuild" | "optimize" | "analyze" | "check" => Ok(()),
        // Ranges must cover what they did before. Rows that new lists leave out are deleted without a word.
        "reorganize" if words.iter().any(|word| word.keyword() == "than") => Ok(()),
        "drop" | "truncate" | "discard" | "convert" => Err("lost a partition"),
        "exchange" => Err("exchanged a partition with another table"),
        _ => Err(NOT_KNOWN),
    }
}

fn check_engine(words: &[Word]) -> Result<(), Rewrite> {
    if column_definition::has_other_engine(words) { Err("got an engine without transactions") } else { Ok(()) }
}

/// The words after `[column] [if [not] exists]`, and whether the condition was there.
fn without_prefix(words: &[Word]) -> (&[Word], bool) {
    // A column can have this name only in quotes.
    let words = &words[usize::from(keyword(words, 0) == "column")..];
    match (keyword(words, 0), keyword(words, 1), keyword(words, 2)) {
        ("if", "not", "exists") => (&words[3..], true),
        ("if", "exists", _) => (&words[2..], true),
        _ => (words, false),
    }
}
