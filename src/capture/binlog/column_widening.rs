//! Decides whether a column's values survive a change of its type. Pure.
//!
//! Invariant: a change counts as widening only if every value that the old type can hold is the same in the new one. Any
//! other change rewrites rows, and the log does not show them.

use std::collections::BTreeSet;

use crate::rows::column_conversion::{ColumnConversion, DeclaredColumn};

/// Is every value of the column `before` the same in the column `after`?
pub fn is_widened(before: &DeclaredColumn, after: &DeclaredColumn) -> bool {
    let numbers = |column: &DeclaredColumn| -> Vec<u32> {
        let arguments = column.arguments().unwrap_or_default();
        arguments.split(',').filter_map(|number| number.trim().parse().ok()).collect()
    };
    let (old, new) = (numbers(before), numbers(after));
    let first = |numbers: &[u32], otherwise| numbers.first().copied().unwrap_or(otherwise);
    let is_signed_enough = before.is_unsigned() || !after.is_unsigned();
    match (ColumnConversion::of(before), ColumnConversion::of(after)) {
        (ColumnConversion::Int { unsigned: old }, ColumnConversion::Int { unsigned: new }) => {
            let (before, after) = (int_bytes(before), int_bytes(after));
            if old == new { after >= before } else { old && after > before }
        }
        (ColumnConversion::Decimal, ColumnConversion::Decimal) => {
            let digits = |numbers: &[u32]| {
                let (all, scale) = (first(numbers, 10), numbers.get(1).copied().unwrap_or(0));
                (all.saturating_sub(scale), scale)
            };
            let ((whole, scale), (new_whole, new_scale)) = (digits(&old), digits(&new));
            is_signed_enough && new_whole >= whole && new_scale >= scale
        }
        (ColumnConversion::Enum(old), ColumnConversion::Enum(new))
        | (ColumnConversion::Set(old), ColumnConversion::Set(new)) => {
            // Some servers leave the bytes of labels as they are when they convert them.
            keeps_labels(&old, &new) && (charset(before) == charset(after) || old.iter().all(|label| label.is_ascii()))
        }
        _ if !before.sql_type.is_empty() && before.sql_type == after.sql_type && before.charset == after.charset => {
            true
        }
        (ColumnConversion::DateTime, ColumnConversion::DateTime) | (ColumnConversion::Time, ColumnConversion::Time) => {
            first(&new, 0) >= first(&old, 0)
        }
        // MySQL converts them through the session's time zone, in which an hour may occur twice.
        (ColumnConversion::Timestamp, ColumnConversion::Timestamp) => first(&new, 0) == first(&old, 0),
        (ColumnConversion::Year, ColumnConversion::Year) => first(&new, 4) == first(&old, 4),
        (ColumnConversion::Bit, ColumnConversion::Bit) => first(&new, 1) >= first(&old, 1),
        (ColumnConversion::Float, ColumnConversion::Float) | (ColumnConversion::Double, ColumnConversion::Double) => {
            is_signed_enough && old == new
        }
        (ColumnConversion::Binary { length: None }, ColumnConversion::Binary { length: None }) => new >= old,
        (ColumnConversion::Binary { length: old }, ColumnConversion::Binary { length: new }) => old == new,
        _ => has_room(before, after) && keeps_letters(before, after) && !is_trimmed(before, after),
    }
}

fn int_bytes(column: &DeclaredColumn) -> u8 {
    match column.base().to_ascii_lowercase().as_str() {
        "tinyint" | "bool" | "boolean" => 1,
        "smallint" => 2,
        "mediumint" | "middleint" => 3,
        "bigint" => 8,
        _ => 4,
    }
}

/// Servers find a value's new label by its text, in the column's collation, and print a set in the order of its labels.
fn keeps_labels(old: &[String], new: &[String]) -> bool {
    let mut later = new.iter();
    let is_in_order = old.iter().all(|label| later.any(|other| other == label));
    let distinct: BTreeSet<String> = new.iter().map(|label| label.to_lowercase()).collect();
    // Which other letters are equal is the collation's secret. Of equal labels the first one wins.
    let is_plain = new.starts_with(old) || new.iter().all(|label| label.is_ascii());
    is_in_order && distinct.len() == new.len() && is_plain
}

/// How much a text column holds.
#[derive(Clone, Copy)]
enum Room {
    Letters(u64),
    Bytes(u64),
}

fn room(column: &DeclaredColumn) -> Option<Room> {
    let length = column.arguments().map(|length| length.trim().parse().ok());
    Some(match (column.base().to_ascii_lowercase().as_str(), length) {
        ("char", None) => Room::Letters(1),
        ("char" | "varchar", Some(length)) => Room::Letters(length?),
        ("tinytext", None) => Room::Bytes(0xff),
        ("text", None) => Room::Bytes(0xffff),
        ("mediumtext", None) => Room::Bytes(0xff_ffff),
        // No value is longer than a packet, whatever its character set.
        ("longtext", None) => Room::Letters(1 << 30),
        _ => return None,
    })
}

fn has_room(before: &DeclaredColumn, after: &DeclaredColumn) -> bool {
    let is_utf8 = |column: &DeclaredColumn| charset(column).is_some_and(|name| name.starts_with("utf8"));
    let keeps_bytes = charset(before) == charset(after) || is_utf8(before) && is_utf8(after);
    match room(before).zip(room(after)) {
        Some((Room::Letters(old) | Room::Bytes(old), Room::Letters(new))) => new >= old,
        Some((Room::Bytes(old), Room::Bytes(new))) if keeps_bytes => new >= old,
        Some((Room::Letters(old) | Room::Bytes(old), Room::Bytes(new))) => new >= old.saturating_mul(4),
        None => false,
    }
}

/// By the name that it has on all servers.
fn charset(column: &DeclaredColumn) -> Option<&str> {
    column.charset.as_deref().map(|name| if name == "utf8" { "utf8mb3" } else { name })
}

fn keeps_letters(before: &DeclaredColumn, after: &DeclaredColumn) -> bool {
    let (before, after) = (charset(before), charset(after));
    before == after || after == Some("utf8mb4") || (before, after) == (Some("latin1"), Some("utf8mb3"))
}

/// `char` loses spaces at the end.
fn is_trimmed(before: &DeclaredColumn, after: &DeclaredColumn) -> bool {
    after.base().eq_ignore_ascii_case("char") && !before.base().eq_ignore_ascii_case("char")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(text: &str) -> DeclaredColumn {
        let (sql_type, charset) = text.split_once(':').map_or((text, None), |(kind, charset)| (kind, Some(charset)));
        DeclaredColumn { name: "a".into(), sql_type: sql_type.into(), charset: charset.map(str::to_owned), rules: None }
    }

    #[test]
    fn only_changes_that_keep_every_value_are_widening() {
        for (before, after) in [
            ("int", "bigint"),
            ("int(11)", "int"),
            ("int unsigned", "bigint"),
            ("decimal(12,2)", "decimal(14,2)"),
            ("decimal(12,2)", "decimal(14,4)"),
            ("varchar(16):utf8mb4", "varchar(32):utf8mb4"),
            ("varchar(16):latin1", "text:utf8mb4"),
            ("enum('a','b')", "enum('a','new','b')"),
            ("datetime", "datetime(6)"),
            ("tinytext:utf8", "tinytext:utf8mb4"),
            ("tinytext:latin1", "varchar(255):utf8mb3"),
            ("set('a','b')", "set('a','b','ü')"),
            ("varbinary(8)", "varbinary(9)"),
        ] {
            assert!(is_widened(&column(before), &column(after)), "{before} to {after}");
        }
        for (before, after) in [
            ("bigint", "int"),
            ("int", "int unsigned"),
            ("int unsigned", "int"),
            ("int", "varchar(20)"),
            ("decimal(12,2)", "decimal(12,4)"),
            ("decimal(12,2)", "decimal(14,1)"),
            ("varchar(32):utf8mb4", "varchar(16):utf8mb4"),
            ("varchar(16):utf8mb4", "varchar(16):latin1"),
            ("varchar(16):utf8mb4", "char(16):utf8mb4"),
            ("enum('a','b')", "enum('b')"),
            ("datetime(3)", "datetime"),
            ("float", "double"),
            ("tinytext:utf8mb4", "varchar(100):utf8mb4"),
            ("tinytext:latin1", "tinytext:utf8mb4"),
            ("varchar(100):utf8mb4", "tinytext:utf8mb4"),
            ("varchar(16):latin1", "varchar(16)"),
            ("set('a','b')", "set('b','a')"),
            ("set('a','a')", "set('a','a')"),
            ("enum('a','b')", "enum('A','a','b')"),
            ("enum('ü'):latin1", "enum('ü'):utf8mb4"),
            ("varbinary(8)", "varbinary(7)"),
            ("timestamp", "timestamp(6)"),
            ("timestamp", "datetime"),
        ] {
            assert!(!is_widened(&column(before), &column(after)), "{before} to {after}");
        }
    }
}
