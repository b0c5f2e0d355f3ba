//! Reads a few rows for what names cannot tell: which numbers of a status mean no sale, whether there are discounts, and
//! whether lines add up.
//!
//! Invariant: each query reads at most 10,000 rows.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_capture::rows::table_names::TableName;
use holdfast_model::schema::ColumnType;

use super::database::SourceDatabase;
use super::line_totals::{LineComparison, LineEvidence};
use super::sales_query::SalesQuery;
use super::schema::ShopSchema;
use super::survey::{DiscountForm, UnsoldStatuses};
use super::{cancelled, meaning};
use crate::failure::CommandFailure;

/// A status with fewer rows may lack a payment by chance.
const LEAST_ROWS: usize = 3;

pub struct EvidenceReader<'a, D> {
    pub database: &'a mut D,
    /// Of the database, or of the schema.
    pub name: &'a str,
}

impl<D: SourceDatabase> EvidenceReader<'_, D> {
    /// The last ones by the table's key. Null is empty.
    async fn rows(
        &mut self,
        schema: &ShopSchema,
        table: usize,
        columns: &[&str],
    ) -> Result<Vec<Vec<String>>, CommandFailure> {
        let columns: Vec<String> = columns.iter().map(|column| D::quoted(column)).collect();
        let order = schema.tables[table]
            .key()
            .first()
            .map(|key| format!("order by {} desc", D::quoted(key)))
            .unwrap_or_default();
        let table = format!("{}.{}", D::quoted(self.name), D::quoted(schema.name(table)));
        self.database.texts(&format!("select {} from {table} {order} limit 10000", columns.join(", "))).await
    }

    pub async fn is_empty(&mut self, table: &str) -> Result<bool, CommandFailure> {
        Ok(self
            .database
            .texts(&format!("select 1 from {}.{} limit 1", D::quoted(self.name), D::quoted(table)))
            .await?
            .is_empty())
    }

    pub async fn add_to(&mut self, schema: &mut ShopSchema, table: usize) -> Result<(), CommandFailure> {
        for at in 0..schema.tables[table].columns.len() {
            let (survey, column) = (&schema.tables[table], &schema.tables[table].columns[at]);
            if column.kind == Ok(ColumnType::Int) && cancelled::is_sale_status(survey, column) {
                schema.tables[table].columns[at].unsold = self.unsold(schema, table, at).await?;
            } else if column.is_number() && meaning::is_discount(&column.name) && !schema.is_reference(table, at) {
                let values = self.rows(schema, table, &[&column.name]).await?.concat();
                schema.tables[table].columns[at].discounts = discount_form(&values);
            }
        }
        Ok(())
    }

    /// There are sales, and each lacks a factor of its amount.
    pub async fn lacks_amounts(&mut self, schema: &ShopSchema, query: &SalesQuery) -> Result<bool, CommandFailure> {
        if query.factors.is_empty() {
            return Ok(false);
        }
        let rows = self.rows(schema, query.sales, &Vec::from_iter(query.factors.iter().map(String::as_str))).await?;
        let is_nothing = |value: &String| value.is_empty() || value.parse() == Ok(0.0);
        Ok(!rows.is_empty() && rows.iter().all(|row| row.iter().any(is_nothing)))
    }

    pub async fn of_lines(&mut self, schema: &ShopSchema, query: &SalesQuery) -> Option<LineEvidence> {
        let comparison = LineComparison::new(schema, query)?;
        // The user may lack the right to read the totals, which the dashboard does not need.
        let orders = self.rows(schema, comparison.link.parent, &comparison.order_columns).await.ok()?;
        let lines = self.rows(schema, query.sales, &comparison.line_columns).await.ok()?;
        comparison.evidence(&orders, &lines)
    }

    /// By a table of statuses, by the column's comment, or by the time of payment.
    async fn unsold(
        &mut self,
        schema: &ShopSchema,
        table: usize,
        at: usize,
    ) -> Result<Option<UnsoldStatuses>, CommandFailure> {
        let (columns, name) = (&schema.tables[table].columns, &schema.tables[table].columns[at].name);
        if let Some(link) = schema.links[table].iter().find(|link| link.column == at && link.scope.is_none()) {
            let statuses = &schema.tables[link.parent];
            let label = statuses
                .columns
                .iter()
                .find(|it| it.kind == Ok(ColumnType::Text) && !statuses.key().contains(&it.name));
            if let Some(label) = label.filter(|label| !meaning::is_secret(&label.name)) {
                let rows = self.rows(schema, link.parent, &[&statuses.key()[0], &label.name]).await?;
                let labels = rows.into_iter().filter_map(|row| Some((row[0].parse().ok()?, row[1].clone())));
                return Ok(by_labels(labels.collect(), format!("as {} says", statuses.name)));
            }
        }
        let comment = self.database.comment(&TableName::new(self.name, schema.name(table)), name).await?;
        if let Some(found) = by_labels(labels_in(&comment), "as its comment says".into()) {
            return Ok(Some(found));
        }
        let Some(paid) = columns.iter().find(|it| it.is_time() && it.may_be_null && meaning::is_payment(&it.name))
        else {
            return Ok(None);
        };
        Ok(never_paid(&self.rows(schema, table, &[name, &paid.name]).await?, &paid.name))
    }
}

fn discount_form(values: &[String]) -> Option<DiscountForm> {
    let numbers: Vec<f64> =
        values.iter().filter_map(|value| value.parse().ok()).filter(|number| *number != 0.0).collect();
    let form = if numbers.iter().all(|number| (0.0..1.0).contains(number)) {
        DiscountForm::Fractions
    } else {
        DiscountForm::Others
    };
    (!numbers.is_empty()).then_some(form)
}

/// As in `0: unpaid, 1: paid`, or `0->待付款；1->待发货`.
fn labels_in(comment: &str) -> BTreeMap<i64, String> {
    let label = |part: &str| {
        let start = part.find(|c: char| c.is_ascii_digit())?;
        let end = part[start..].find(|c: char| !c.is_ascii_digit())? + start;
        let digits = &part[if part[..start].ends_with('-') { start - 1 } else { start }..end];
        Some((digits.parse().ok()?, part[end..].trim_matches(|c: char| !c.is_alphanumeric()).to_owned()))
    };
    comment.split([',', ';', '，', '；', '、', '|', '\n']).filter_map(label).collect()
}

fn by_labels(labels: BTreeMap<i64, String>, reason: String) -> Option<UnsoldStatuses> {
    let numbers: Vec<i64> =
        labels.iter().filter(|(_, label)| cancelled::is_unsold(label)).map(|(number, _)| *number).collect();
    (!numbers.is_empty()).then_some(UnsoldStatuses { numbers, reason })
}

/// `rows`: each with its status and its time of payment.
fn never_paid(rows: &[Vec<String>], paid: &str) -> Option<UnsoldStatuses> {
    let statuses: BTreeSet<&String> = rows.iter().map(|row| &row[0]).collect();
    let is_unpaid = |status: &&&String| {
        let mut own = rows.iter().filter(|row| row[0] == ***status);
        own.clone().count() >= LEAST_ROWS && own.all(|row| row[1].is_empty())
    };
    let numbers: Vec<i64> = statuses.iter().filter(is_unpaid).filter_map(|status| status.parse().ok()).collect();
    let reason = format!("since such rows have no {paid}");
    (!numbers.is_empty() && numbers.len() < statuses.len()).then_some(UnsoldStatuses { numbers, reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_tells_which_numbers_are_no_sale() {
        let unsold = |comment| by_labels(labels_in(comment), String::new()).map(|it| it.numbers);
        assert_eq!(unsold("订单状态：0->待付款；1->待发货；3->已完成；4->已关闭"), Some(vec![0, 4]));
        assert_eq!(unsold("1 = paid, 2 = shipped, -1 = cancelled"), Some(vec![-1]));
        assert_eq!(unsold("see the table of statuses"), None);
    }

    #[test]
    fn a_status_is_no_sale_if_none_of_its_many_rows_was_paid() {
        let row = |status: &str, paid: &str| vec![status.to_owned(), paid.to_owned()];
        let rows = [vec![row("4", ""); 3], vec![row("1", "2026-11-02"), row("1", ""), row("7", "")]].concat();
        assert_eq!(never_paid(&rows, "paid_at").unwrap().numbers, [4]);
        assert!(never_paid(&rows[..3], "paid_at").is_none());
    }
}
