//! Compares what `init` takes for the amounts of lines with the totals of their orders. Pure.
//!
//! Invariant: shipping and taxes, which make a total larger than its lines, are no evidence either way.

use std::collections::BTreeMap;

use super::meaning;
use super::sales_query::SalesQuery;
use super::schema::{ShopSchema, TableLink};

/// Amounts are rounded to cents.
const TOLERANCE: f64 = 0.011;
/// Fewer orders prove nothing.
const LEAST_ORDERS: usize = 5;
/// One order in so many may differ by chance: it was edited, or the sample ends within its lines.
const CHANCE: usize = 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LineEvidence {
    AddUp,
    /// As with a discount on the order, or a quantity that was missed.
    Differ {
        orders: usize,
        compared: usize,
        total: String,
    },
}

pub struct LineComparison<'a> {
    /// From the lines to their order.
    pub link: TableLink,
    /// The order's key and total.
    pub order_columns: [&'a str; 2],
    /// The line's order, its factors, and its discount if it has one.
    pub line_columns: Vec<&'a str>,
    factors: usize,
    total: String,
}

impl<'a> LineComparison<'a> {
    /// `None`: the sales are no lines of an order with a total, or a flag gives their amount.
    pub fn new(schema: &'a ShopSchema, query: &'a SalesQuery) -> Option<Self> {
        if !schema.has_lines(query.sales) || query.roles.amount.is_some() {
            return None;
        }
        let is_to_order = |link: &&TableLink| link.scope.is_none() && schema.is_within_sale(&[**link]);
        let link = *schema.links[query.sales].iter().find(is_to_order)?;
        let order = &schema.tables[link.parent];
        let [key] = order.key() else { return None };
        let amounts = order.columns.iter().filter(|it| it.is_number());
        let (_, total) = amounts.filter_map(|it| Some((meaning::amount(&it.name)?, &it.name))).min()?;
        let reference = &schema.tables[query.sales].columns[link.column].name;
        let line_columns = [reference].into_iter().chain(&query.factors).chain(&query.discount);
        Some(Self {
            link,
            order_columns: [key, total],
            line_columns: line_columns.map(String::as_str).collect(),
            factors: query.factors.len(),
            total: format!("{}.{total}", order.name),
        })
    }

    pub fn evidence(&self, orders: &[Vec<String>], lines: &[Vec<String>]) -> Option<LineEvidence> {
        let mut sums = BTreeMap::<&str, f64>::new();
        for line in lines {
            let numbers = || line[1..].iter().map(|value| value.parse().unwrap_or(0.0));
            let discount: f64 = numbers().skip(self.factors).sum();
            *sums.entry(&line[0]).or_default() += numbers().take(self.factors).product::<f64>() * (1.0 - discount);
        }
        let (mut compared, mut equal, mut different) = (0, 0, 0);
        for order in orders {
            let (Some(sum), Ok(total)) = (sums.get(order[0].as_str()), order[1].parse::<f64>()) else { continue };
            // Carts and refunds.
            if total > 0.0 {
                compared += 1;
                equal += usize::from((sum - total).abs() < TOLERANCE);
                different += usize::from(*sum >= total + TOLERANCE || *sum < total / 2.0);
            }
        }
        match compared {
            ..LEAST_ORDERS => None,
            _ if different * CHANCE > compared => {
                Some(LineEvidence::Differ { orders: different, compared, total: self.total.clone() })
            }
            _ => (equal == compared).then_some(LineEvidence::AddUp),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each order has two lines of 3 × 10.00, less a tenth.
    fn evidence(totals: &[&str]) -> Option<LineEvidence> {
        let comparison = LineComparison {
            link: TableLink { child: 0, column: 0, parent: 1, scope: None, reference: None },
            order_columns: ["id", "total"],
            line_columns: vec!["order_id", "quantity", "price", "discount"],
            factors: 2,
            total: "orders.total".into(),
        };
        let orders: Vec<_> = totals.iter().enumerate().map(|(id, it)| vec![id.to_string(), (*it).into()]).collect();
        let line = |order: &Vec<String>| vec![order[0].clone(), "3".into(), "10.00".into(), "0.1".into()];
        comparison.evidence(&orders, &orders.iter().chain(&orders).map(line).collect::<Vec<_>>())
    }

    #[test]
    fn lines_that_add_up_to_their_totals_confirm_the_amount() {
        assert_eq!(evidence(&["54.00", "54", "54", "54", "54", "0", ""]), Some(LineEvidence::AddUp));
        assert_eq!(evidence(&["54.00"; 4]), None);
    }

    #[test]
    fn shipping_is_no_evidence_but_a_discount_on_the_order_or_a_far_larger_total_is() {
        assert_eq!(evidence(&["54", "54", "59.90", "59.90", "54"]), None);
        let differ = LineEvidence::Differ { orders: 2, compared: 5, total: "orders.total".into() };
        assert_eq!(evidence(&["54", "49", "5400", "59.90", "54"]), Some(differ));
    }
}
