//! Finds columns within nested JSON, by the paths in their `from`: `data.object.amount`, `items.0.price`. Pure.
//!
//! Invariant: where a row has the member that a column's path begins with, only paths give that column its value. An event's own `id` is
//! never taken for the `id` of what it is about.

use std::borrow::Cow;
use std::collections::HashMap;

use holdfast_model::schema::Table;
use serde_json::value::RawValue;

#[derive(Debug)]
pub struct JsonPaths {
    /// In the order of each column's `from`.
    paths: Vec<JsonPath>,
}

#[derive(Debug)]
struct JsonPath {
    column: usize,
    root: String,
    steps: Vec<String>,
}

impl JsonPaths {
    pub fn of(table: &Table) -> Self {
        let columns = table.columns.iter().enumerate().filter(|(_, column)| !column.dropped);
        let names = columns.flat_map(|(index, column)| column.from.iter().map(move |name| (index, name)));
        let path = |(column, name): (usize, &String)| {
            let (root, steps) = name.split_once('.')?;
            Some(JsonPath { column, root: root.to_owned(), steps: steps.split('.').map(str::to_owned).collect() })
        };
        Self { paths: names.filter_map(path).collect() }
    }

    /// This name, if a path begins with it.
    #[inline]
    pub fn root(&self, name: &str) -> Option<&str> {
        self.paths.iter().map(|path| path.root.as_str()).find(|root| *root == name)
    }

    /// Sets the values of the columns whose paths begin with one of these members. The first path with a value wins.
    pub fn fill<'a>(&self, roots: &[(&str, &'a RawValue)], values: &mut [Option<&'a RawValue>]) {
        let found = |path: &JsonPath| {
            let (_, root) = roots.iter().find(|(name, _)| *name == path.root)?;
            Some(path.steps.iter().try_fold(*root, |value, step| member(value, step)))
        };
        for paths in self.paths.chunk_by(|one, other| one.column == other.column) {
            // Of equals the first.
            let best = paths.iter().filter_map(found).rev().max_by_key(|value| value.map(|it| it.get() != "null"));
            if let Some(value) = best {
                values[paths[0].column] = value;
            }
        }
    }
}

/// What an object or array has under this name. Within null all is null.
fn member<'a>(value: &'a RawValue, name: &str) -> Option<&'a RawValue> {
    match value.get().as_bytes().first()? {
        b'{' => serde_json::from_str::<HashMap<Cow<'_, str>, &RawValue>>(value.get()).ok()?.get(name).copied(),
        b'[' => serde_json::from_str::<Vec<&RawValue>>(value.get()).ok()?.get(name.parse::<usize>().ok()?).copied(),
        b'n' => Some(value),
        _ => None,
    }
}
