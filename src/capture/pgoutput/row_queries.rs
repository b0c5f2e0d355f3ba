//! Writes the queries for the rows of a `[[table]]`, or of one chunk. Pure.
//!
//! Several tables, such as those of tenants, are read in the same range of keys, as the partitions of one table are.
//!
//! Invariant: any key can end a chunk. So the query that chooses it decides only the chunk's size, and never which rows count.

use chrono::{DateTime, Datelike};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use serde_json::Value;

use super::catalog::{ServerCatalog, qualified};
use super::layout::TableTree;
use crate::chunks::key_bound::{KeyBound, KeyCollation, KeyPart, OrderedColumn};
use crate::interface::ChunkRange;
use crate::rows::rows_part::PartTimes;

pub fn select(catalog: &ServerCatalog, tree: &TableTree) -> String {
    let columns = tree.columns(&catalog.relations[&tree.root]).map(|column| escape_identifier(&column.name));
    select_columns(catalog, tree, &Vec::from_iter(columns).join(", "))
}

/// It ends in a `where` if the tree has several relations.
fn select_columns(catalog: &ServerCatalog, tree: &TableTree, columns: &str) -> String {
    // No lock of ours keeps a partition from being attached.
    match (qualified(&catalog.relations[&tree.root].name), &tree.relations[..]) {
        (table, [_]) => format!("select {columns} from only {table}"),
        (table, oids) => format!("select {columns} from {table} where tableoid = any (array{oids:?}::oid[])"),
    }
}

/// `index`: among the `[[table]]`'s columns.
fn column_name(tree: &TableTree, index: usize) -> String {
    escape_identifier(&tree.mapping.definition.columns[tree.mapping.used[index].index].name)
}

/// Selects a JSON array with -1, 0 or 1 for each text, as `bound` is less, equal or greater. The server has quoted the collation's name.
pub fn comparison(collation: &KeyCollation, bound: &str, texts: &[String]) -> String {
    let texts = Vec::from_iter(texts.iter().map(|text| escape_literal(text))).join(", ");
    format!(
        "select json_agg(sign(bttextcmp({} collate {}, key))::int order by place) \
           from unnest(array[{texts}]::text[]) with ordinality keys (key, place)",
        escape_literal(bound),
        collation.name
    )
}

pub struct ChunkQueries<'a> {
    pub catalog: &'a ServerCatalog,
    pub trees: &'a [TableTree],
    pub range: &'a ChunkRange,
    /// Among the `[[table]]`'s columns.
    pub time_column: usize,
    /// Empty: rows of any time.
    pub times: &'a [PartTimes],
}

fn literals(bound: &KeyBound) -> String {
    let literal = |part: &KeyPart| match part {
        KeyPart::Int(number) => number.to_string(),
        KeyPart::Uuid(text) | KeyPart::Text(text) => escape_literal(text),
    };
    Vec::from_iter(bound.values.iter().map(literal)).join(", ")
}

impl ChunkQueries<'_> {
    fn key(&self, tree: &TableTree) -> String {
        let name = |it: &OrderedColumn| column_name(tree, it.index);
        Vec::from_iter(self.range.order.iter().map(name)).join(", ")
    }

    /// `query`: as `select_columns` gives it.
    fn narrowed(&self, mut query: String, tree: &TableTree, until: Option<&KeyBound>) -> String {
        let bounds = [(">=", self.range.from.as_ref()), ("<", until)];
        let of_bound = |(operator, bound): (&str, Option<&KeyBound>)| {
            Some(format!("({}) {operator} ({})", self.key(tree), literals(bound?)))
        };
        let mut word = if tree.relations.len() == 1 { "where" } else { "and" };
        for condition in bounds.into_iter().filter_map(of_bound).chain(self.of_times(tree)) {
            query += &format!(" {word} {condition}");
            word = "and";
        }
        query
    }

    /// By constants, so that the planner leaves the other partitions out. A column without a zone ignores their offset.
    fn of_times(&self, tree: &TableTree) -> Option<String> {
        let column = self.times.first().map(|_| column_name(tree, self.time_column))?;
        let compared = |operator: &str, us: i64| match DateTime::from_timestamp_micros(us) {
            Some(time) if (1..=9999).contains(&time.year()) => {
                format!("{column} {operator} '{}'", time.format("%Y-%m-%d %H:%M:%S%.6f+00"))
            }
            _ => "true".to_owned(),
        };
        let within = |it: &PartTimes| format!("{} and {}", compared(">=", it.from_us), compared("<", it.until_us));
        Some(format!("({})", Vec::from_iter(self.times.iter().map(within)).join(" or ")))
    }

    fn first_rows(&self, query: String, tree: &TableTree, limit: u64) -> String {
        format!("{} order by {} limit {limit}", self.narrowed(query, tree, None), self.key(tree))
    }

    /// Selects the key of the row at the limit as a JSON array, or `null` if there are fewer rows. `None`: no key has to be chosen.
    pub fn end(&self) -> Option<String> {
        let limit = self.range.limit.filter(|_| self.trees.len() > 1)?;
        let keys_of = |tree| self.first_rows(select_columns(self.catalog, tree, &self.key(tree)), tree, limit);
        let all = Vec::from_iter(self.trees.iter().map(keys_of)).join(") union all (");
        let key = Vec::from_iter((0..self.range.order.len()).map(|place| format!("key{place}"))).join(", ");
        // As a text, a `char(n)` has no padding.
        let value = |(place, it): (usize, &OrderedColumn)| {
            format!("key{place}{}", if it.collation.is_some() { "::text" } else { "" })
        };
        let values = Vec::from_iter(self.range.order.iter().enumerate().map(value)).join(", ");
        Some(format!(
            "select coalesce((select json_build_array({values}) from \
                (select * from (({all})) all_keys ({key}) order by {key} offset {} limit 1) last_key), 'null')",
            limit - 1
        ))
    }

    /// From the answer to `end`. `None`: it is no key.
    pub fn bound(&self, values: Vec<Value>) -> Option<KeyBound> {
        let part = |(value, column): (Value, &OrderedColumn)| match value {
            Value::String(text) => Some(column.text_part(text)),
            number => number.as_i64().map(KeyPart::Int),
        };
        Some(KeyBound {
            columns: self.range.order.clone(),
            values: values.into_iter().zip(&self.range.order).map(part).collect::<Option<_>>()?,
        })
    }

    /// One statement for each tree.
    pub fn rows(&self, until: Option<&KeyBound>) -> String {
        let of_tree = |tree| match (self.range.limit, self.trees) {
            (Some(limit), [_]) => self.first_rows(select(self.catalog, tree), tree, limit),
            _ => self.narrowed(select(self.catalog, tree), tree, until),
        };
        Vec::from_iter(self.trees.iter().map(of_tree)).join("; ")
    }
}
