//! Proposes the tables that foreign keys tie to the sales: their items and refunds, and what those name, such as products. Pure.
//!
//! Invariant: such a table has the merchant of the sales or none, so that a token's key means one thing. One that nobody has named is proposed
//! only if it is cheap to capture.

use std::collections::BTreeMap;

use holdfast_capture::cascade::foreign_key::{ForeignKey, ReferentialAction};
use holdfast_capture::rows::table_names::TableName;
use holdfast_model::schema::ColumnType;

use super::proposal::{ColumnChoices, TableProposal, means};
use super::survey::TableSurvey;

/// The foreign keys of a database, by the table that has them.
#[derive(Default)]
pub struct TableRelations(pub BTreeMap<TableName, Vec<ForeignKey>>);

impl TableRelations {
    fn keys(&self, table: &TableName) -> &[ForeignKey] {
        self.0.get(table).map_or(&[], Vec::as_slice)
    }

    fn refers(&self, child: &TableName, parent: &TableName) -> bool {
        child != parent && self.keys(child).iter().any(|key| key.parent_of(child) == *parent)
    }

    pub fn is_tied(&self, table: &TableName, others: &[TableName]) -> bool {
        others.iter().any(|other| self.refers(table, other) || self.refers(other, table))
    }

    /// The children of `sales`, then the other tables that these refer to.
    pub fn around(&self, sales: &TableName) -> Vec<TableName> {
        let (children, others): (Vec<_>, Vec<_>) = self.0.keys().partition(|table| self.refers(table, sales));
        let is_named = |table: &&&TableName| **table != sales && children.iter().any(|child| self.refers(child, table));
        children.iter().chain(others.iter().filter(is_named)).map(|table| (*table).clone()).collect()
    }

    /// Proposes a table that is tied to earlier ones, of which the first has the sales. With `must_fit`, it is an error if deletes would have it read again.
    pub fn propose(
        &self,
        (name, survey): (&TableName, TableSurvey),
        (names, earlier): (&[TableName], &[TableProposal]),
        choices: &ColumnChoices,
        must_fit: bool,
    ) -> Result<TableProposal, String> {
        let mut table = beside_sales(&survey, earlier, choices)?;
        let link = |key: &ForeignKey| {
            let at = names.iter().position(|known| *known == key.parent_of(name))?;
            let ([column], [referenced]) = (key.columns.as_slice(), key.parent_columns.as_slice()) else { return None };
            let own = table.columns.iter().find(|it| it.from == *column && can_partition(it.kind))?;
            let referenced = earlier[at].columns.iter().find(|it| it.from == *referenced && it.kind == own.kind)?;
            let is_always_there = survey.columns.iter().any(|it| it.name == *column && !it.may_be_null);
            // Both share a source, which knows them by their names in the database.
            let fits = table.name.eq_ignore_ascii_case(&name.table)
                && earlier[at].name.eq_ignore_ascii_case(&names[at].table)
                && earlier[at].key.value.contains(&referenced.name)
                && key.on_delete != ReferentialAction::Set
                && if table.merchant.value.is_some() { key.acts() } else { is_always_there };
            fits.then(|| (earlier[at].name.clone(), own.name.clone()))
        };
        let links = self.keys(name).iter().filter_map(|key| Some((key, link(key)?)));
        let (followed, parent) = links.min_by_key(|(key, _)| !key.acts()).unzip();
        table.parent = parent;
        if let Some(key) = self
            .keys(name)
            .iter()
            .find(|key| must_fit && key.on_delete != ReferentialAction::Restrict && Some(*key) != followed)
        {
            return Err(format!("its foreign key {} has it read again after each delete of a parent", key.name));
        }
        let has_key = table.columns.iter().any(|it| can_partition(it.kind) && table.key.value.contains(&it.name));
        match has_key || table.parent.is_some() || table.merchant.value.is_some() {
            true => Ok(table),
            false => Err("it has no merchant, no parent, and no key with a whole number or a text".into()),
        }
    }
}

fn can_partition(kind: ColumnType) -> bool {
    matches!(kind, ColumnType::Int | ColumnType::Text)
}

/// The flags hold where they fit. Otherwise they were meant for the sales.
fn beside_sales(
    survey: &TableSurvey,
    earlier: &[TableProposal],
    choices: &ColumnChoices,
) -> Result<TableProposal, String> {
    let taken: Vec<&str> = earlier.iter().map(|table| table.name.as_str()).collect();
    let propose = |choices: &ColumnChoices| TableProposal::new(survey.clone(), choices, &taken);
    let merchant = &earlier[0].merchant.value;
    if let Some(table) = propose(choices).ok().filter(|table| table.merchant.value == *merchant) {
        return Ok(table);
    }
    let own = survey.columns.iter().find(|it| means(merchant.as_deref(), &it.name) && !it.may_be_null);
    let own = own.map(|column| column.name.clone()).unwrap_or_default();
    let with_time = |time| propose(&ColumnChoices { merchant: Some(own.clone()), time, ..ColumnChoices::default() });
    let mut table = with_time(None).or_else(|_| with_time(Some(String::new())))?;
    table.merchant.reason = match table.merchant.value {
        Some(_) => format!("as in {}", taken[0]),
        None => format!("it lacks that of {}; merchants see its rows through a [[view]]", taken[0]),
    };
    if table.time.value.is_none() {
        table.time.reason = "no column has dates or times".into();
    }
    Ok(table)
}
