use holdfast_model::id::partition_of_text;
use holdfast_model::rows::{POSITION, WEIGHT};
use holdfast_model::schema::TableConfig;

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
