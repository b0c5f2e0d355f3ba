//! Answers `show tables`, `describe TABLE` and `show columns from TABLE` from the catalog.
//!
//! Invariant: no row is read.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use holdfast_model::catalog::Catalog;
use holdfast_model::expr::type_name;
use holdfast_model::sql_error::SqlError;
use holdfast_rpc::caller::Caller;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::normalised_sql::tokens;
use super::tables;
use super::visible_tables::{self, VisibleTable};
use crate::QueryError;

const FIRST_WORDS: [&str; 3] = ["show", "describe", "desc"];
const KNOWN: &str = "known are: show tables, describe TABLE, show columns from TABLE";

/// Is the text a query about the catalog?
pub fn is_listing(text: &str) -> bool {
    let first = text.trim_start().split(|character: char| !character.is_ascii_alphabetic()).next().unwrap_or("");
    FIRST_WORDS.iter().any(|word| word.eq_ignore_ascii_case(first))
}

pub fn listing(text: &str, catalog: &Catalog, caller: &Caller) -> Result<RecordBatch, QueryError> {
    let mut tokens = tokens(text)?;
    tokens.pop_if(|last| last.token == Token::SemiColon);
    let word = |token: &TokenWithSpan| match &token.token {
        Token::Word(word) => word.value.to_ascii_lowercase(),
        other => other.to_string(),
    };
    let words: Vec<String> = tokens.iter().take(5).map(word).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["show", "tables"] => {
            let all = visible_tables::with_measures(catalog, caller);
            let names: Vec<&str> = all.iter().map(VisibleTable::name).collect();
            rows(vec![("name", StringArray::from(names))])
        }
        ["describe" | "desc", _] | ["show", "columns" | "fields", "from" | "in", _] => {
            describe(text, &tokens[tokens.len() - 1], catalog, caller)
        }
        _ => Err(SqlError::at(text, tokens[0].span, KNOWN).into()),
    }
}

fn describe(text: &str, name: &TokenWithSpan, catalog: &Catalog, caller: &Caller) -> Result<RecordBatch, QueryError> {
    let Token::Word(word) = &name.token else { return Err(SqlError::at(text, name.span, KNOWN).into()) };
    // The columns of a table of rows need no scope of their own.
    let Some(table) = visible_tables::find(&word.value, catalog, &Caller { sees_rows: true, ..caller.clone() }) else {
        let name = word.clone().into_ident(name.span);
        if caller.has_list() {
            return Err(visible_tables::unlisted(&name, text, catalog, caller));
        }
        tables::find(&name, catalog, text)?;
        return Err(QueryError::no_owner(&word.value));
    };
    let columns = table.columns(catalog);
    rows(vec![
        ("column_name", columns.iter().map(|column| Some(column.field.name())).collect()),
        ("column_type", columns.iter().map(|column| Some(type_name(column.field.data_type()))).collect()),
        ("meaning", columns.iter().map(|column| Some(&column.meaning)).collect()),
    ])
}

fn rows(columns: Vec<(&str, StringArray)>) -> Result<RecordBatch, QueryError> {
    let columns = columns.into_iter().map(|(name, column)| (name, Arc::new(column) as ArrayRef));
    Ok(RecordBatch::try_from_iter(columns)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::catalog;
    use arrow::array::AsArray;

    fn first_column(text: &str) -> Result<Vec<String>, String> {
        assert!(is_listing(text), "{text}");
        let rows = listing(text, &catalog(), &Caller::local()).map_err(|error| error.to_string())?;
        Ok(rows.column(0).as_string::<i32>().iter().flatten().map(str::to_owned).collect())
    }

    #[test]
    fn tables_and_their_columns_are_listed() {
        assert_eq!(
            first_column("show tables;"),
            Ok(["gmv_day", "gmv_hour", "orders", "visits", "visits_hour"].map(str::to_owned).to_vec())
        );
        let columns = ["window_start", "site", "visits", "seconds"].map(str::to_owned).to_vec();
        for text in [
            "describe visits_hour",
            " DESC `visits_hour`",
            "show columns from visits_hour ;",
            "show fields in VISITS_HOUR",
        ] {
            assert_eq!(first_column(text).as_ref(), Ok(&columns), "{text}");
        }
    }

    #[test]
    fn other_questions_are_refused_with_those_that_are_known() {
        for text in ["show databases", "describe", "show columns from", "describe a b", "show", "desc 5"] {
            let error = first_column(text).expect_err(text);
            assert!(error.contains("describe TABLE"), "{error}");
        }
        let rows = ["at", "site", "id", "seconds"].map(str::to_owned).to_vec();
        assert_eq!(first_column("describe visits"), Ok(rows), "a table of rows has its time and partition key first");
        assert!(!is_listing("select channel from gmv_hour"));
        assert!(!is_listing(""));
    }
}
