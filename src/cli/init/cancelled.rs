//! Finds the columns that mark an order as cancelled, and writes the condition that leaves it out. Pure.
//!
//! Invariant: a row whose status is null or unknown counts. So do refunded orders: many shops book a refund as a negative row, which would
//! then be subtracted twice.

use holdfast_model::column_name::words;
use holdfast_model::schema::ColumnType;

use super::meaning::{self, nouns, part, place, squashed};
use super::survey::{SurveyedColumn, TableSurvey};
use crate::ingest_file::listed;

/// Parts of statuses that are left out even if no row has them yet.
const USUAL_PARTS: &str = "cancel failed draft trash";
/// Words of statuses that are left out once they are seen.
const OTHER_WORDS: &str = "void voided rejected declined denied unavailable expired abandoned deleted fraud failure cart basket \
    storniert annulé annulée anulado 已取消 取消";
/// With these, the sale stands: `cancel_requested`, `refund_failed`.
const QUALIFYING_PARTS: &str = "partial request refund return deliver ship reversal";
const CANCELLED_FLAGS: &str = "cancelled canceled void voided deleted test";

/// Parts of the labels of numbers that mean no sale, beside those of cancelled ones.
const UNPAID_PARTS: &str = "unpaid awaitingpayment 待付款 未付款 待支付 未支付 关闭 无效";
/// Parts of statuses with which a sale has been made.
const SOLD_PARTS: &str = "paid complet confirm ship deliver dispatch fulfil settl captur succe process accept approv invoic done \
    finish refund return bezahlt versand 已付 已支付 发货 完成";

/// Is it the status of the sale itself, and not of its parcel or its e-mail?
pub fn is_sale_status(table: &TableSurvey, column: &SurveyedColumn) -> bool {
    let mut words = words(&column.name);
    words.retain(|word| word != "id" && word != "code");
    let is_own = |word: &String| place("order current", word).is_some() || nouns(&table.name).contains(word);
    let is_region = || table.columns.iter().any(|it| squashed(&it.name) == "city");
    column.is_int_or_text()
        && match words.as_slice() {
            [only] => place("status orderstatus 状态 订单状态", only).is_some() || only == "state" && !is_region(),
            [first, last] => is_own(first) && place("status state", last).is_some(),
            _ => false,
        }
}

fn is_status(table: &TableSurvey, column: &SurveyedColumn) -> bool {
    is_sale_status(table, column)
        || column.is_int_or_text()
            && place("paymentstatus financialstatus", &squashed(&column.name)).is_some()
            && !table.columns.iter().any(|other| is_sale_status(table, other))
}

/// Would its values tell which rows are sales, or what their amounts mean?
pub fn needs_values(table: &TableSurvey, column: &SurveyedColumn) -> bool {
    column.kind == Ok(ColumnType::Text)
        && (is_status(table, column) || meaning::is_row_type(&column.name) || meaning::currency(&column.name).is_some())
}

/// Then a row is made before the sale, and its time of completion is that of the sale.
pub fn has_carts(table: &TableSurvey) -> bool {
    table.columns.iter().flat_map(|column| &column.values).any(|value| place("cart basket", &squashed(value)).is_some())
}

fn is_cancelled(status: &str) -> bool {
    let lower = status.to_lowercase();
    let has_word = words(status).iter().any(|word| place(OTHER_WORDS, word).is_some());
    (part(USUAL_PARTS, &lower).is_some() || has_word) && part(QUALIFYING_PARTS, &lower).is_none()
}

pub fn is_unsold(label: &str) -> bool {
    is_cancelled(label) || part(UNPAID_PARTS, &squashed(label)).is_some()
}

/// Do rows with this status count, though it does not say that they were sold?
pub fn is_unclear(status: &str) -> bool {
    !is_cancelled(status) && (part(SOLD_PARTS, &squashed(status)).is_none() || is_unsold(status))
}

/// What the column's value is in rows that count. `name`: the column in SQL.
pub fn condition(table: &TableSurvey, column: &SurveyedColumn, name: &str) -> Option<String> {
    let mut words = words(&column.name);
    words.retain(|word| place("is at on date", word).is_none());
    let (word, has_text) = (words.concat(), |it: &SurveyedColumn| it.kind == Ok(ColumnType::Text));
    let is_flag = place(CANCELLED_FLAGS, &word).is_some();
    // An order that is resumed may keep the time of its cancellation.
    let status_decides =
        || word != "deleted" && table.columns.iter().any(|it| has_text(it) && is_sale_status(table, it));
    if let Some(unsold) = &column.unsold {
        let is_sold =
            format!("{name} not in ({})", unsold.numbers.iter().map(i64::to_string).collect::<Vec<_>>().join(", "));
        return Some(if column.may_be_null { format!("({name} is null or {is_sold})") } else { is_sold });
    }
    match column.kind {
        Ok(ColumnType::Text) if is_status(table, column) => status_condition(column, name),
        Ok(ColumnType::Bool) if word == "valid" => Some(format!("coalesce({name}, true)")),
        Ok(ColumnType::Bool) if is_flag => Some(format!("not coalesce({name}, false)")),
        Ok(ColumnType::Int) if word == "valid" => Some(format!("coalesce({name}, 1) <> 0")),
        Ok(ColumnType::Int) if is_flag => Some(format!("coalesce({name}, 0) = 0")),
        Ok(ColumnType::Text) if is_flag => {
            Some(format!("lower(coalesce({name}, '')) not in ('1', 'y', 'yes', 't', 'true')"))
        }
        // For the sake of a unique key, many shops write the first or last possible day for "never".
        _ if is_flag && word != "test" && column.is_time() && !status_decides() => {
            Some(format!("({name} is null or {name} < '1971-01-01' or {name} >= '2100-01-01')"))
        }
        _ => None,
    }
}

fn status_condition(column: &SurveyedColumn, name: &str) -> Option<String> {
    let is_usual = |value: &str| !column.has_all_values && part(USUAL_PARTS, &value.to_lowercase()).is_some();
    let list = |cancelled: bool| {
        let values = column.values.iter().filter(|it| is_cancelled(it) == cancelled && is_usual(it) != cancelled);
        let values: Vec<String> = values.map(|value| format!("'{}'", value.replace('\'', "''"))).collect();
        (!values.is_empty()).then(|| format!("{name} in ({})", values.join(", ")))
    };
    let patterns = USUAL_PARTS.split(' ').filter(|_| !column.has_all_values).map(|it| format!("{name} ilike '%{it}%'"));
    let left_out: Vec<String> = patterns.chain(list(true)).collect();
    let null = column.may_be_null.then(|| format!("{name} is null"));
    let kept: Vec<String> =
        null.into_iter().chain(list(false)).chain([format!("not ({})", left_out.join(" or "))]).collect();
    (!left_out.is_empty()).then(|| if kept.len() > 1 { format!("({})", kept.join(" or ")) } else { kept.concat() })
}

/// The condition for a reader. `label`: the column as a flag names it.
pub fn described(table: &TableSurvey, column: &SurveyedColumn, label: &str) -> Option<String> {
    let condition = condition(table, column, label)?;
    if column.kind != Ok(ColumnType::Text) || !is_status(table, column) {
        return Some(
            column.unsold.as_ref().map_or(condition.clone(), |unsold| format!("{condition}, {}", unsold.reason)),
        );
    }
    let (left_out, kept): (Vec<&String>, Vec<&String>) = column.values.iter().partition(|it| is_cancelled(it));
    let usual = (!column.has_all_values).then(|| format!("like {}", USUAL_PARTS.replace(' ', ", ")));
    let left_out: Vec<String> = (!left_out.is_empty()).then(|| listed(&left_out)).into_iter().chain(usual).collect();
    let kept = if kept.is_empty() { String::new() } else { format!(", so {} count", listed(&kept)) };
    Some(format!("{label} is not {}{kept}", left_out.join(" or ")))
}
