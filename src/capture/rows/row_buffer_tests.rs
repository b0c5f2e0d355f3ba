use holdfast_model::id::partition_of_text;
use holdfast_model::rows::{POSITION, WEIGHT};
use holdfast_model::schema::TableConfig;
use holdfast_model::table_filter::TableFilter;
use holdfast_model::window::Calendar;

use super::*;
use crate::binlog::column_mapping::ColumnMapping;
use crate::rows::column_conversion::DeclaredColumn;
use crate::rows::table_names::TableName;
use arrow::array::AsArray;
use arrow::datatypes::{Decimal128Type, Int64Type};
use proptest::prelude::*;

fn table() -> Arc<Table> {
    let text = "name = 'orders'\nkey = ['id']\npartition_by = 'shop'\ntime = 'at'\n\
        columns = { id = 'int', shop = 'text', amount = 'decimal(12,2)', open = 'bool', day = 'date', at = 'timestamp' }";
    Arc::new(Table::new(&toml::from_str::<TableConfig>(text).expect("a table")).expect("it is consistent"))
}

fn mapping(table: &Table) -> ColumnMapping {
    let columns = [
        ("id", "int"),
        ("shop", "text"),
        ("amount", "decimal(12,2)"),
        ("open", "bit(1)"),
        ("day", "date"),
        ("at", "datetime"),
    ];
    let declared = columns.map(|(name, sql_type)| DeclaredColumn {
        name: name.into(),
        sql_type: sql_type.into(),
        charset: Some("utf8mb4".into()),
        rules: None,
    });
    ColumnMapping::new(table, &TableName::new("shop", "orders"), declared.to_vec().into()).expect("it fits")
}

proptest! {
    #[test]
    fn each_partition_gets_its_rows_in_order_with_weights_and_positions(
        rows in prop::collection::vec((any::<i64>(), "[a-e]{0,2}", any::<bool>(), prop::option::of(0i64..1_000_000)), 0..60),
    ) {
        let table = table();
        let mapping = mapping(&table);
        let mut buffer = RowBuffer::new(table, 5, Tz::UTC);
        for (index, (id, shop, is_gone, at)) in rows.iter().enumerate() {
            let amount = SourceCell::Decimal { unscaled: i128::from(*id % 1_000), scale: 1 };
            let at = at.map_or(SourceCell::Null, |at| SourceCell::Instant((at + 1) * 3_600_000_000));
            let cells = [SourceCell::Int(*id), SourceCell::Text(shop), amount, SourceCell::Null, SourceCell::Null, at];
            let weight = if *is_gone { -1 } else { 1 };
            prop_assert_eq!(buffer.push(&mapping.used, &cells, weight, Position(index as u128 + 7)), Ok(()));
        }
        prop_assert_eq!(buffer.size().rows, rows.len());
        let mut seen = 0;
        for part in buffer.cut() {
            let partition_of = |shop: &str| partition_of_text(shop, 5, &mut Vec::new());
            let expected: Vec<usize> = (0..rows.len()).filter(|row| partition_of(&rows[*row].1) == part.partition).collect();
            let int = |name: &str| part.rows.column_by_name(name).expect("a column").as_primitive::<Int64Type>().values().to_vec();
            let positions = part.rows.column_by_name(POSITION).expect("a column").as_primitive::<Decimal128Type>().values().to_vec();
            prop_assert_eq!(positions, expected.iter().map(|row| *row as i128 + 7).collect::<Vec<_>>());
            prop_assert_eq!(int("id"), expected.iter().map(|row| rows[*row].0).collect::<Vec<_>>());
            prop_assert_eq!(int(WEIGHT), expected.iter().map(|row| if rows[*row].2 { -1 } else { 1 }).collect::<Vec<_>>());
            let hours = expected.iter().filter_map(|row| rows[*row].3.map(|at| at as i32 + 1));
            prop_assert_eq!(part.hours, hours.clone().min().zip(hours.max()));
            seen += expected.len();
        }
        prop_assert_eq!((seen, buffer.size()), (rows.len(), BufferSize::default()));
    }
}

#[test]
fn an_update_is_one_change_wherever_it_has_a_row() {
    let table = table();
    let mapping = mapping(&table);
    let changes_of = |from: &str, to: &str| {
        let mut buffer = RowBuffer::new(table.clone(), 5, Tz::UTC);
        for (index, (shop, weight)) in [(from, -1), (to, 1), (to, 1)].into_iter().enumerate() {
            let cells = [
                SourceCell::Int(1),
                SourceCell::Text(shop),
                SourceCell::Null,
                SourceCell::Null,
                SourceCell::Null,
                SourceCell::Null,
            ];
            buffer.push(&mapping.used, &cells, weight, Position(index as u128 + 1)).expect("it fits");
        }
        buffer.cut().iter().map(|part| (part.rows.num_rows(), part.changes)).collect::<Vec<_>>()
    };
    assert_eq!(changes_of("a", "a"), [(3, 2)], "an update and an insert");
    let other =
        ["b", "c", "d", "e"].into_iter().find(|shop| changes_of("a", shop).len() == 2).expect("another partition");
    let mut split = changes_of("a", other);
    split.sort_unstable();
    assert_eq!(split, [(1, 1), (2, 2)]);
}

#[test]
fn rows_and_their_size_are_split_at_a_position() {
    let table = table();
    let mapping = mapping(&table);
    let shops = |buffer: &mut RowBuffer| {
        let of_part = |part: PartitionBuffer| {
            part.rows.column(1).as_string::<i32>().iter().flatten().map(str::to_owned).collect()
        };
        buffer.cut().into_iter().flat_map::<Vec<String>, _>(of_part).collect::<Vec<_>>()
    };
    for from in 0..=3 {
        let mut buffer = RowBuffer::new(table.clone(), 1, Tz::UTC);
        for (id, shop) in [(1, "a"), (2, "bcd"), (3, "")] {
            let cells = [
                SourceCell::Int(id),
                SourceCell::Text(shop),
                SourceCell::Null,
                SourceCell::Null,
                SourceCell::Null,
                SourceCell::Null,
            ];
            buffer.push(&mapping.used, &cells, 1, Position(id as u128)).expect("it fits");
        }
        let all = buffer.size();
        let mut rest = buffer.split_off(Position(from));
        assert_eq!([buffer.size(), rest.size()].into_iter().sum::<BufferSize>(), all);
        let before = shops(&mut buffer);
        assert_eq!((before.len(), [before, shops(&mut rest)].concat().join(",")), (from as usize, "a,bcd,".to_owned()));
    }
}

#[test]
fn a_null_in_a_column_that_forbids_it_is_an_error_with_the_column() {
    let table = table();
    let mapping = mapping(&table);
    let mut buffer = RowBuffer::new(table, 5, Tz::UTC);
    let cells =
        [SourceCell::Int(1), SourceCell::Null, SourceCell::Null, SourceCell::Null, SourceCell::Null, SourceCell::Null];
    assert_eq!(buffer.push(&mapping.used, &cells, 1, Position(1)), Err((1, FitError::Null)));
}

/// The ids and weights of the rows that are cut. Each row is given by its shop and its amount.
fn filtered(condition: &str, rows: &[(Option<&str>, i128)]) -> (Vec<(i64, i64)>, Option<String>) {
    let filter = TableFilter::new(condition, &table(), &Calendar::utc()).expect("a condition");
    let mut table = Arc::unwrap_or_clone(table());
    table.filter = Some(filter);
    let (used, mut buffer) = (mapping(&table).used, RowBuffer::new(table.into(), 1, Tz::UTC));
    for (id, (shop, unscaled)) in (0..).zip(rows) {
        let mut cells = [SourceCell::Null; 6];
        (cells[0], cells[1]) = (SourceCell::Int(id), shop.map_or(SourceCell::Null, SourceCell::Text));
        cells[2] = SourceCell::Decimal { unscaled: *unscaled, scale: 0 };
        let _ = buffer.push(&used, &cells, -1, Position(id as u128 + 1));
    }
    let rows = buffer.cut().remove(0).rows;
    let [ids, weights] = ["id", WEIGHT].map(|name| rows[name].as_primitive::<Int64Type>().values().to_vec());
    (ids.into_iter().zip(weights).collect(), buffer.take_filter_error())
}

#[test]
fn i2_an_unreadable_row_is_left_out_only_by_values_that_can_be_read() {
    let (too_large, missing) = (10_i128.pow(15), unreadable(-1));
    let rows = [(Some("a"), 5), (Some("b"), 0), (None, 5), (Some("b"), too_large), (Some(""), 5)];
    assert_eq!(filtered("amount > 0", &rows).0, [(0, -1), (2, missing), (3, missing), (4, -1)]);
    assert_eq!(filtered("shop <> 'b'", &rows).0, [(0, -1), (4, -1)]);
    assert_eq!(filtered("shop is null", &rows).0, [(2, missing)]);
}

#[test]
fn i2_a_row_counts_without_unreadable_values_that_it_does_not_need() {
    let table = table();
    let (mapping, position) = (mapping(&table), Position(1));
    let [amount, day] = ["amount", "day"].map(|name| table.schema.index_of(name).expect("a column"));
    let [no_amount, no_day] = [amount, day].map(|column| UnreadablePart::Value { column: column as u16 }.mark(-1));
    let (too_large, no_date) = (SourceCell::Decimal { unscaled: 10_i128.pow(15), scale: 2 }, SourceCell::Text("?"));
    let deleted = |shop, amount, day| {
        let mut buffer = RowBuffer::new(table.clone(), 5, Tz::UTC).marking_values(true);
        let cells = [SourceCell::Int(7), shop, amount, SourceCell::Null, day, SourceCell::Instant(1)];
        assert!(buffer.push(&mapping.used, &cells, -1, position).is_err(), "the log names it");
        buffer
    };
    let weights = |mut buffer: RowBuffer| {
        buffer
            .cut()
            .iter()
            .map(|part| part.rows[WEIGHT].as_primitive::<Int64Type>().values().to_vec())
            .collect::<Vec<_>>()
    };
    let shop = SourceCell::Text("a");
    assert_eq!(weights(deleted(shop, too_large, SourceCell::Null)), [[-1, no_amount]]);
    assert_eq!(weights(deleted(shop, too_large, no_date)), [[-1, no_amount, no_day]]);
    assert_eq!(weights(deleted(SourceCell::Null, too_large, no_date)), [[unreadable(-1)]]);
    let mut moved = deleted(shop, too_large, no_date);
    moved.keep_deleted(position, 0, true);
    assert!(weights(moved).is_empty(), "the copies go with their row");
}

#[test]
fn i2_a_row_that_where_cannot_be_computed_over_is_missing_and_hides_no_other() {
    let (rows, error) = filtered("cast(shop as int) > 1", &["1", "2", "x", "3", "0"].map(|shop| (Some(shop), 5)));
    assert_eq!(rows, [(1, -1), (2, unreadable(-1)), (3, -1)]);
    assert!(error.is_some_and(|error| error.contains("orders, id=2: where: 'x' is not a valid")));
}
