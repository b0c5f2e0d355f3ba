//! Kept rows give what a log with old rows would. The simulator has kills and replays, and `tests/checks/postgres` the real server.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::position::Position;
use holdfast_model::schema::Table;
use holdfast_model::zone::Tz;
use holdfast_tiers::join_index::memtable::JoinMemtable;
use proptest::prelude::*;

use super::layout::KeptLayout;
use super::old_rows::{ChangedTable, KeyedChange, RowRestorer};
use crate::join::erased_owners::ErasedOwners;
use crate::rows::cell::{Civil, SourceCell};
use crate::rows::column_conversion::{ColumnConversion, UsedColumn};
use crate::rows::row_buffer::{PartitionBuffer, RowBuffer};
use crate::rows::table_names::TableName;
use crate::settings::Settings;

/// Its id, shop and amount.
type Row = [i64; 3];

struct KeptOrders {
    table: Arc<Table>,
    layout: KeptLayout,
    used: Vec<UsedColumn>,
    index: JoinMemtable,
    erased: ErasedOwners,
    most_bytes: usize,
    last: Position,
}

impl KeptOrders {
    fn new() -> Self {
        let text = "name = 'orders'\nkey = ['id']\npartition_by = 'shop'\ncolumns = { id = 'int', shop = 'int', amount = 'int' }";
        let table = Arc::new(Table::new(&toml::from_str(text).unwrap()).unwrap());
        let used = UsedColumn { index: 0, conversion: ColumnConversion::Int { unsigned: false }, schema: None };
        Self {
            layout: KeptLayout::new(&table, table.key.clone()),
            used: vec![used; table.columns.len()],
            table,
            index: JoinMemtable::default(),
            erased: ErasedOwners::default(),
            most_bytes: 1 << 20,
            last: Position::ZERO,
        }
    }

    fn cells(&self, row: Row) -> Vec<SourceCell<'static>> {
        let at = |name: &str| ["id", "shop", "amount"].iter().position(|it| *it == name);
        self.table
            .columns
            .iter()
            .map(|it| at(&it.name).map_or(SourceCell::Null, |at| SourceCell::Int(row[at])))
            .collect()
    }

    fn buffer(&self) -> RowBuffer {
        RowBuffer::new(self.table.clone(), 2, Tz::UTC)
    }

    /// An amount that stays the same is left out.
    fn keyed(&mut self, old: Option<Row>, new: Option<Row>) -> KeyedChange {
        self.last = self.last.plus(2);
        let is_unchanged = old.zip(new).is_some_and(|(old, new)| old[2] == new[2]);
        let sent = new.map(|[id, shop, amount]| [id, shop, if is_unchanged { -1 } else { amount }]);
        let table = ChangedTable { name: TableName::new("s", "orders"), used: self.used.clone(), has_heirs: false };
        KeyedChange {
            table: table.into(),
            position: self.last,
            logged_old: None,
            old: old.map(|row| self.layout.slot(&self.used, &self.cells(row))),
            new: sent.map(|row| self.layout.encode(&self.cells(row))),
            unchanged: Vec::from_iter(self.table.columns.iter().position(|it| is_unchanged && it.name == "amount")),
        }
    }

    fn cut(&mut self, changes: &[(Option<Row>, Option<Row>)]) -> Result<Vec<PartitionBuffer>, String> {
        let changes = Vec::from_iter(changes.iter().map(|(old, new)| self.keyed(*old, *new)));
        let (buffer, settings) = (&mut self.buffer(), &Settings { batch_rows: 6, ..Settings::defaults() });
        let rows =
            RowRestorer { layout: &self.layout, erased: &self.erased, buffer, settings, most_bytes: self.most_bytes };
        rows.restore(&changes, &mut self.index).map(|restored| restored.rows).map_err(|error| error.to_string())
    }

    fn kept(&self) -> usize {
        let mut count = 0;
        let counted = self.index.clone().drain(|_| {
            count += 1;
            Ok::<_, ()>(())
        });
        counted.map(|()| count).unwrap()
    }
}

fn by_partition(parts: &[PartitionBuffer]) -> Vec<(PartitionId, RecordBatch)> {
    let whole = |same: &[PartitionBuffer]| {
        (same[0].partition, concat_batches(&same[0].rows.schema(), same.iter().map(|it| &it.rows)).unwrap())
    };
    parts.chunk_by(|one, next| one.partition == next.partition).map(whole).collect()
}

proptest! {
    #[test]
    fn kept_rows_give_the_rows_and_positions_of_a_log_with_old_rows_wherever_it_is_cut(
        steps in prop::collection::vec((0..5_i64, prop::option::of([0..5_i64, 0..4, 0..2])), 0..80),
        cut_size in 1..40_usize,
    ) {
        let (mut orders, mut rows, mut changes) = (KeptOrders::new(), BTreeMap::new(), Vec::new());
        for (id, new) in steps {
            let old = rows.remove(&id);
            let new = new.filter(|row| !rows.contains_key(&row[0]));
            rows.extend(new.map(|row| (row[0], row)));
            changes.extend(old.or(new).map(|_| (old, new)));
        }
        for cut in changes.chunks(cut_size) {
            let (mut whole, mut last) = (orders.buffer(), orders.last);
            for (old, new) in cut {
                last = last.plus(2);
                for (row, weight, at) in [(old, -1, last.0 - u128::from(new.is_some())), (new, 1, last.0)] {
                    row.inspect(|row| whole.push(&orders.used, &orders.cells(*row), weight, Position(at)).unwrap());
                }
            }
            prop_assert_eq!(by_partition(&orders.cut(cut).unwrap()), by_partition(&whole.cut()));
        }
        prop_assert_eq!(orders.kept(), rows.len());
    }
}

#[test]
fn i1_an_old_row_that_is_missing_or_ambiguous_is_an_error() {
    let [one, other] = [[1, 7, 10], [1, 7, 20]].map(Some);
    assert!(KeptOrders::new().cut(&[(one, None)]).is_err_and(|it| it.contains("not in its index")));
    for start in [&[(None, one), (None, other)][..], &[(None, other), (other, one), (None, other)]] {
        let changes = [start, &[(one, None)]].concat();
        assert!(KeptOrders::new().cut(&changes).is_err_and(|it| it.contains("several rows")), "{changes:?}");
    }
}

#[test]
fn a_deleted_merchants_rows_are_not_kept_and_count_again_once_they_leave_it() {
    let mut orders = KeptOrders::new();
    orders.erased = ErasedOwners::new(&[Key::int(7)].into());
    let count = |parts: Vec<PartitionBuffer>| parts.iter().map(|part| part.rows.num_rows()).sum::<usize>();
    orders.cut(&[(None, Some([1, 7, 10])), (None, Some([2, 7, 10])), (None, Some([3, 8, 10]))]).unwrap();
    assert_eq!(orders.kept(), 1);
    assert_eq!(orders.cut(&[(Some([1, 7, 10]), Some([1, 7, 10])), (Some([1, 7, 10]), None)]).map(count), Ok(0));
    assert_eq!(orders.cut(&[(Some([2, 7, 10]), Some([2, 8, 11]))]).map(count), Ok(1));
    assert_eq!(orders.cut(&[(Some([3, 8, 10]), Some([3, 7, 10]))]).map(count), Ok(1));
    assert_eq!(orders.kept(), 1);
    assert!(orders.cut(&[(Some([3, 7, 10]), Some([3, 8, 10]))]).is_err(), "its amount is gone");
}

#[test]
fn i6_the_old_rows_of_one_cut_have_a_limit() {
    let mut orders = KeptOrders { most_bytes: 1_000, ..KeptOrders::new() };
    let inserts = Vec::from_iter((0..100).map(|id| (None, Some([id, 7, 10]))));
    assert!(orders.cut(&inserts).is_err_and(|it| it.contains("join_memory")));
}

/// If it changes, stored indexes must be read again: add a version to `changed_settings::rules`.
#[test]
fn the_stored_form_of_kept_rows_stays_the_same() {
    let civil = Civil { year: 2026, month: 1, day: 2, hour: 3, minute: 4, second: 5, micros: 6 };
    let cells = [
        SourceCell::Null,
        SourceCell::Int(-7),
        SourceCell::Float(1.5),
        SourceCell::Double(-2.5),
        SourceCell::Decimal { unscaled: 1_990, scale: 2 },
        SourceCell::Bytes(b"web"),
        SourceCell::Date(civil),
        SourceCell::DateTime(civil),
        SourceCell::Unreadable,
    ];
    let columns = Vec::from_iter((0..cells.len() - 1).map(|at| format!("c{at} = 'int'"))).join(", ");
    let text = format!("name = 't'\nkey = ['c1']\ntime = 'z'\ncolumns = {{ {columns}, z = 'date' }}");
    let layout = KeptLayout::new(&Table::new(&toml::from_str(&text).unwrap()).unwrap(), vec![1, 5]);
    let bytes = layout.encode(&cells);
    assert_eq!(layout.decode(&bytes).unwrap(), cells);
    assert_eq!(
        (crc32fast::hash(&bytes), layout.slot(&[], &cells).0),
        (3_313_574_770, 66_277_485_972_717_819_402_222_593_056_486_503_045)
    );
}
