//! What the columns of a metric table are, and which aggregates over them do not give what they seem to.
//!
//! Invariant: there is a caution only where the number differs from what its text says, and it says how to ask instead.

use holdfast_model::expr::Expr;
use holdfast_model::metric::{Aggregate, Function, Metric, MetricTable};
use holdfast_model::window::{Calendar, WindowKind};

use crate::named_data::NamedData;
use crate::note::{AnswerNote, NoteKind};

/// A note for answers with an aggregate that is easily misread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caution {
    /// It applies if a group has at least this many values.
    pub least_values: i64,
    pub note: AnswerNote,
}

/// The metric's aggregate in a column of its tables.
fn aggregate_at(metric: &Metric, column: usize) -> Option<&Aggregate> {
    metric.aggregates.get(column.checked_sub(1 + metric.group.len())?)
}

/// `sum(gmv) / sum(orders)`: the average over several rows, if the metric has what it takes.
fn weighted(metric: &Metric, average: &Aggregate) -> Option<String> {
    let (sum, count) = sum_and_count(metric, average)?;
    let counts_all = metric.aggregates.iter().any(|it| *it.name == *count && it.argument.is_none());
    Some(format!("sum({sum}) / sum({count}){}", if counts_all { ", if no row lacks the value" } else { "" }))
}

/// The SQL for an aggregate's value over several rows, with names in quotes. `None`: the rows do not tell it.
pub fn combined(metric: &Metric, aggregate: &Aggregate) -> Option<String> {
    let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    let name = quoted(&aggregate.name);
    match aggregate.function {
        Function::Count | Function::Sum => Some(format!("sum({name})")),
        Function::Min | Function::Max => Some(format!("{}({name})", aggregate.function.as_str())),
        Function::Avg => sum_and_count(metric, aggregate).map(|(sum, count)| {
            let (sum, count) = (quoted(sum), quoted(count));
            // `count(*)` counts rows without a value, too, and an average does not. Where there are such rows, this is null.
            let differs = format!("{count} > 0 and ({name} = {sum} / {count}) is not true");
            format!("case when count(*) filter (where {differs}) = 0 then sum({sum}) / sum({count}) end")
        }),
        Function::CountDistinct => None,
    }
}

fn sum_and_count<'a>(metric: &'a Metric, average: &Aggregate) -> Option<(&'a str, &'a str)> {
    let column = average.argument.as_ref()?.as_column()?;
    let named = |function: Function, of: Option<usize>| {
        let is_it = |one: &&Aggregate| {
            let argument = one.argument.as_ref().map(|argument| argument.as_column());
            one.function == function && one.filter.is_none() && argument == of.map(Some)
        };
        metric.aggregates.iter().find(is_it).map(|one| &one.name)
    };
    let sum = named(Function::Sum, Some(column)).filter(|_| average.filter.is_none())?;
    let count = named(Function::Count, Some(column)).or_else(|| named(Function::Count, None))?;
    Some((sum, count))
}

/// For `describe`.
pub fn meaning(table: &MetricTable, column: usize, calendar: &Calendar) -> String {
    let Some(aggregate) = aggregate_at(&table.metric, column) else {
        return match column {
            0 if table.is_of_rows() => "time of the row, in UTC".to_owned(),
            column if table.is_of_rows() && column > 1 => "as in the rows".to_owned(),
            0 => match table.metric.zone_by {
                Some(zone) => {
                    let column = &table.metric.table.columns[zone].name;
                    format!(
                        "start of the {} by the clocks of the row's {column}, as if they were {}'s",
                        table.window,
                        calendar.name()
                    )
                }
                None => window_meaning(table.window, calendar.name()),
            },
            1 => "partition key: a condition on it makes queries fast".to_owned(),
            _ => "group".to_owned(),
        };
    };
    let name = &aggregate.name;
    match aggregate.function {
        Function::Count => format!("count; over several rows sum({name})"),
        Function::Sum => format!("sum; over several rows sum({name})"),
        Function::Min => format!("smallest value; over several rows min({name})"),
        Function::Max => format!("largest value; over several rows max({name})"),
        Function::CountDistinct => "count of different values; cannot be added up over several rows".to_owned(),
        Function::Avg => match weighted(&table.metric, aggregate) {
            Some(weighted) => format!("average; over several rows {weighted}"),
            None => "average; cannot be combined over several rows".to_owned(),
        },
    }
}

fn window_meaning(window: WindowKind, zone: &str) -> String {
    match (window, zone) {
        (_, "UTC") => format!("start of the {window}, in UTC"),
        (WindowKind::Minute | WindowKind::Hour, _) => {
            format!("start of the {window}, shown in UTC; to_char(window_start, 'HH24:MI') is the time in {zone}")
        }
        (WindowKind::Day, _) => format!("start of the day in {zone}, shown in UTC; date(window_start) is the day"),
        _ => format!("start of the {window} in {zone}, shown in UTC; date(window_start) is its first day"),
    }
}

/// The caution for `function` over a column of `table`.
pub fn caution(table: &MetricTable, function: Function, column: usize) -> Option<Caution> {
    let metric = &table.metric;
    let aggregate = aggregate_at(metric, column)?;
    let (name, table) = (&aggregate.name, &table.name);
    let noted = |text: String| AnswerNote::new(text, NamedData::table(table));
    let (least_values, note) = match (function, aggregate.function) {
        (Function::Sum, Function::CountDistinct) => {
            let of_rows = aggregate.argument.as_ref().and_then(Expr::as_column).map(|column| {
                let (rows, column) = (&metric.table, &metric.table.columns[column].name);
                let (key, time) = (&rows.columns[rows.partition_by].name, &rows.columns[rows.time].name);
                let condition = if metric.filter.is_some() { " and the metric's own condition" } else { "" };
                format!(
                    ". For any time and group query the rows: select count(distinct {column}) from {} where {key} = … and {time} >= …{condition}",
                    rows.present_name
                )
            });
            let note = format!(
                "sum({name}) counts a value once for each row of {table} that it is in, so it can be larger than the number \
                 of different values. That number is known only for each row: select {name} without sum"
            );
            let text = format!("{note}{}", of_rows.unwrap_or_default());
            (2, noted(text).of_kind(NoteKind::AdvisesRows { without_advice: note }))
        }
        (Function::Count | Function::CountDistinct, Function::Count | Function::CountDistinct) => {
            let counted = match function {
                Function::Count => format!("count({name}) counts rows of {table}"),
                _ => format!("count(distinct {name}) counts how many different numbers {name} has"),
            };
            let instead = match aggregate.function {
                Function::Count => format!("for the number itself use sum({name})"),
                _ => format!("{name} is itself the count of different values: select {name}"),
            };
            (1, noted(format!("{counted}; {instead}")))
        }
        (Function::Avg | Function::Sum, Function::Avg) => {
            let instead = match weighted(metric, aggregate) {
                Some(weighted) => format!("the average over all is {weighted}"),
                None => "for the average over all, add the sum and the count to the metric".to_owned(),
            };
            let function = function.as_str();
            (2, noted(format!("{function}({name}) gives each average in {table} the same weight; {instead}")))
        }
        _ => return None,
    };
    Some(Caution { least_values, note })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::catalog_of;
    use holdfast_model::catalog::Catalog;

    fn shop() -> Catalog {
        catalog_of(
            r#"
            [[table]]
            name = "orders"
            key = ["id"]
            partition_by = "merchant_id"
            time = "at"
            columns = { id = "int", merchant_id = "int", channel = "text", amount = "int", buyer = "int", at = "timestamp" }

            [[metric]]
            name = "gmv"
            table = "orders"
            group_by = ["channel"]
            select = ["count(*) as orders", "sum(amount) as gmv", "avg(amount) as basket", "avg(buyer) as odd",
                      "max(amount) as largest", "count(distinct buyer) as buyers"]
            windows = ["hour", "day"]
            "#,
            Calendar::new("Europe/Berlin").expect("a zone"),
        )
    }

    #[test]
    fn every_column_says_what_it_is_and_how_to_combine_it() {
        let catalog = shop();
        let meanings = |name: &str| {
            let table = catalog.metric_table(name).expect("defined");
            (0..table.schema.fields().len())
                .map(|column| meaning(table, column, catalog.calendar()))
                .collect::<Vec<_>>()
        };
        let expected = [
            "start of the day in Europe/Berlin, shown in UTC; date(window_start) is the day",
            "partition key: a condition on it makes queries fast",
            "group",
            "count; over several rows sum(orders)",
            "sum; over several rows sum(gmv)",
            "average; over several rows sum(gmv) / sum(orders), if no row lacks the value",
            "average; cannot be combined over several rows",
            "largest value; over several rows max(largest)",
            "count of different values; cannot be added up over several rows",
        ];
        assert_eq!(meanings("gmv_day"), expected);
        assert!(meanings("gmv_hour")[0].starts_with("start of the hour, shown in UTC"));
    }

    #[test]
    fn only_aggregates_that_mislead_have_a_caution() {
        let catalog = shop();
        let table = catalog.metric_table("gmv_day").expect("defined");
        let caution = |function, name: &str| {
            let found = caution(table, function, table.schema.index_of(name).expect("a column"));
            found.map(|caution| (caution.least_values, caution.note.text))
        };
        for (function, name, least, part) in [
            (Function::Sum, "buyers", 2, "once for each row of gmv_day"),
            (Function::CountDistinct, "buyers", 1, "select buyers"),
            (Function::Count, "orders", 1, "use sum(orders)"),
            (Function::Avg, "basket", 2, "the average over all is sum(gmv) / sum(orders)"),
            (Function::Avg, "odd", 2, "add the sum and the count"),
        ] {
            let (found, note) = caution(function, name).expect(name);
            assert!(found == least && note.contains(part), "{note}");
        }
        for (function, name) in [
            (Function::Sum, "orders"),
            (Function::Sum, "gmv"),
            (Function::Avg, "orders"),
            (Function::Max, "buyers"),
            (Function::Min, "basket"),
            (Function::CountDistinct, "merchant_id"),
            (Function::Count, "window_start"),
        ] {
            assert_eq!(caution(function, name), None, "{name}");
        }
    }
}
