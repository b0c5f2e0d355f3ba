//! Finds the times that a report moves into another zone. A dashboard takes each time for one in its own. Pure.
//!
//! Invariant: all select lists count, also those of subqueries, since any of their times may become that of the sales.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use holdfast_model::window::Calendar;
use sqlparser::ast::{Expr, Query, SelectItem, Visit, Visitor, visit_expressions};

use super::operands::arguments_of;
use super::syntax::{as_text, bare, selects};

#[derive(Debug, Default)]
pub struct TimeShifts {
    /// As the query writes them.
    zones: BTreeSet<String>,
    /// Those with parts of a day, as in `paid_at + interval '8 hours'`.
    intervals: BTreeSet<String>,
}

fn has_part_of_day(interval: &str) -> bool {
    let interval = interval.to_lowercase();
    let is_unit = |word: &str| word == "h" || ["hour", "hr", "min", "sec"].iter().any(|unit| word.starts_with(unit));
    interval.split(|letter: char| !letter.is_alphabetic()).any(is_unit)
}

impl TimeShifts {
    pub fn of(query: &Query) -> Self {
        let mut shifts = Self::default();
        let _ = query.visit(&mut shifts);
        shifts
    }

    fn add(&mut self, selected: &Expr) {
        // Of `x at time zone 'a' at time zone 'b'`, only the last zone counts.
        let mut converted = Vec::new();
        let _ = visit_expressions(selected, |expr| {
            let zone = match expr {
                Expr::AtTimeZone { timestamp, time_zone } => {
                    converted.push(std::ptr::from_ref(bare(timestamp)));
                    Some(&**time_zone).filter(|_| !converted.contains(&std::ptr::from_ref(expr)))
                }
                _ => arguments_of(expr, &["convert_tz"]).last().copied(),
            };
            self.zones.extend(zone.map(|zone| as_text(zone).map_or_else(|| zone.to_string(), str::to_owned)));
            let interval = matches!(expr, Expr::Interval(_)).then(|| expr.to_string());
            self.intervals.extend(interval.filter(|interval| has_part_of_day(interval)));
            ControlFlow::<()>::Continue(())
        });
    }

    pub fn differences_in(&self, calendar: &Calendar) -> Vec<String> {
        let own = calendar.name();
        let shifted =
            format!("and the dashboard takes them for times in {own}. So its hours and its \"today\" are shifted");
        let of_zone =
            |zone| format!("the query selects times in the zone {zone}, {shifted}; name that zone in --timezone");
        let of_interval = |interval| {
            format!(
                "the query moves times by {interval}, {shifted}; if it stands for a zone, name that in --timezone instead"
            )
        };
        let other_zones = self.zones.iter().filter(|zone| !zone.eq_ignore_ascii_case(own));
        other_zones.map(of_zone).chain(self.intervals.iter().map(of_interval)).collect()
    }
}

impl Visitor for TimeShifts {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        for item in selects(&query.body).into_iter().flat_map(|select| &select.projection) {
            if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item {
                self.add(expr);
            }
        }
        ControlFlow::Continue(())
    }
}
