//! The names of ids and the labels of values, from `[dimension]`. Pure.
//!
//! Invariant: only the ids that are shown are looked up. An id with no name, or with several, stays as it is.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::RecordBatch;
use holdfast_model::catalog::Catalog;
use holdfast_model::label::Label;
use holdfast_model::schema::ColumnType;
use holdfast_model::suggestions::advice;

use crate::comparison::numbered;
use crate::values::text_of;
use holdfast_query::sql::builder::{SqlCast, SqlFrom, SqlSelect, call, column, number, text};

#[derive(Debug)]
pub struct NameTable {
    table: String,
    key: String,
    is_key_int: bool,
    is_key_text: bool,
    column: String,
    pub has_owner: bool,
}

impl NameTable {
    /// Of `TABLE.COLUMN`.
    pub fn new(names: &str, catalog: &Catalog) -> Result<Self, String> {
        let (name, column) = names.split_once('.').ok_or("names are given as TABLE.COLUMN, such as products.name")?;
        let known = catalog.tables().iter().map(|table| &*table.present_name);
        let table = catalog.table(name).ok_or_else(|| format!("there is no table '{name}'{}", advice(name, known)))?;
        let known = table.schema.fields().iter().map(|field| field.name().as_str());
        let column = table
            .column(column)
            .ok_or_else(|| format!("'{name}' has no column '{column}'{}", advice(column, known)))?;
        let is_own = |column: &&usize| table.key.len() == 1 || !table.has_owner() || **column != table.partition_by;
        let [key] = table.key.iter().filter(is_own).map(|column| &table.columns[*column]).collect::<Vec<_>>()[..]
        else {
            return Err(format!(
                "names are found by their key, so '{name}' needs one of a single column, beside its owner"
            ));
        };
        Ok(Self {
            table: table.present_name.to_string(),
            key: key.name.clone(),
            is_key_int: key.kind == ColumnType::Int,
            is_key_text: key.kind == ColumnType::Text,
            column: table.columns[column].name.clone(),
            has_owner: table.has_owner(),
        })
    }

    /// The id, and its least and greatest name. `None`: no id can be a key.
    pub fn query(&self, ids: &[String]) -> Option<SqlSelect> {
        let value = |id: &String| if self.is_key_int { id.parse::<i64>().ok().map(number) } else { Some(text(id)) };
        let values: Vec<_> = ids.iter().filter_map(value).collect();
        // Reads only these ids, whatever the collation. Another spelling may be another merchant's.
        let key = if self.is_key_text { column(&self.key).by_bytes() } else { column(&self.key) };
        let [lowest, highest] = ["min", "max"].map(|it| call(it, [column(&self.column).cast(SqlCast::Text)]));
        let select = numbered(vec![key.clone(), lowest, highest], SqlFrom::named(&self.table)).group_by([0]);
        (!values.is_empty()).then(|| select.filter([key.among(values)]))
    }
}

/// A value that is shown, and where its label goes.
pub struct Unnamed<'a> {
    pub column: &'a str,
    pub value: String,
    pub label: &'a mut Option<String>,
}

/// The ids to look up, by the `names` of their dimension.
pub fn wanted<'a>(shown: &[Unnamed<'_>], catalog: &'a Catalog) -> BTreeMap<&'a str, BTreeSet<String>> {
    let mut wanted = BTreeMap::<_, BTreeSet<_>>::new();
    for Unnamed { column, value, .. } in shown {
        if let Some(names) = catalog.presentation().dimension(column).and_then(|it| it.names.as_deref()) {
            wanted.entry(names).or_default().insert(value.clone());
        }
    }
    wanted
}

/// The names of ids.
pub type Names = BTreeMap<String, String>;

/// Of the answer to `NameTable::query`.
pub fn read(rows: &RecordBatch) -> impl Iterator<Item = (String, String)> {
    (0..rows.num_rows()).filter_map(|row| {
        let [id, lowest, highest] = [0, 1, 2].map(|column| text_of(rows.column(column), row));
        id.zip(lowest.filter(|name| Some(name) == highest.as_ref()))
    })
}

/// `found`: by the `names` of their dimension.
pub fn label(shown: Vec<Unnamed<'_>>, found: &BTreeMap<&str, Names>, catalog: &Catalog, language: &str) {
    for Unnamed { column, value, label } in shown {
        let Some(dimension) = catalog.presentation().dimension(column) else { continue };
        let looked_up = || found.get(dimension.names.as_deref()?)?.get(&value).cloned();
        let alike = || dimension.values.iter().find(|(known, _)| catalog.collation().compare(known, &value).is_eq());
        let own = dimension
            .values
            .get(&value)
            .or_else(|| Some(alike()?.1))
            .and_then(|it| it.pick(language))
            .map(str::to_owned);
        *label = own.or_else(looked_up).or(label.take());
    }
}

/// Without a label, `product_id` is "Product".
pub fn column_label(column: &str, catalog: &Catalog, language: &str) -> String {
    let label = catalog.presentation().dimension(column).and_then(|it| it.label.as_ref());
    Label::or_name(label, column.strip_suffix("_id").unwrap_or(column), language)
}
