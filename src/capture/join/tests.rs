//! The index on its files, and rows whose parent is in doubt. The simulator has the join's rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, StringArray, new_null_array};
use arrow::compute::cast;
use arrow::row::{RowConverter, SortField};
use holdfast_model::catalog::Catalog;
use holdfast_model::id::Key;
use holdfast_model::schema::ColumnType;
use holdfast_model::zone::Tz;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::join_index::RunSizes;
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinEntries, JoinEntry, JoinedState};
use holdfast_tiers::join_index::folder_service::{JOIN_FOLDER, JoinFolder, SourceJoinFiles};
use holdfast_tiers::join_index::memtable::JoinMemtable;
use proptest::prelude::*;

use super::JoinLimits;
use super::erased_owners::ErasedOwners;
use super::index_service::JoinIndex;
use super::layout::JoinLayout;
use super::left_join::{JoinChanges, JoinSide};
use super::marked_rows::{MarkedRows, RowMark};
use super::output::{JoinCause, JoinOutput};
use crate::checkpoint::JoinRuns;
use crate::position::LogPlace;
use crate::settings::Settings;
use crate::source_settings::captured_tables;

fn catalog() -> Catalog {
    let common = "key = ['id']\npartition_by = 'shop'\ncolumns.id = 'text'\ncolumns.shop = 'text'";
    let orders = format!("name = 'orders'\n{common}\ncolumns.status = 'text'");
    let items = format!(
        "name = 'items'\nparent = {{ table = 'orders', column = 'of' }}\n{common}\ncolumns.of = 'text'\n\
         columns.status = {{ type = 'text', inherited = true }}"
    );
    let tables = [orders, items].map(|text| toml::from_str(&text).expect("a table"));
    Catalog::new(&tables, &[], "UTC".parse::<Tz>().expect("a zone").calendar().clone()).expect("they fit")
}

fn layout() -> JoinLayout {
    let source = toml::from_str("name = 'db'\nkind = 'mysql'\nurl = ''\ntables = ['s.items', 's.orders']");
    JoinLayout::new(&captured_tables(&source.expect("a source"), &catalog()).expect("they fit")[0])
        .expect("it inherits")
}

/// Each row is its sign and three values, such as `+o1,shop,paid`.
fn rows(offset: u64, rows: &str) -> MarkedRows {
    let column =
        |at| Arc::new(StringArray::from_iter(rows.split_whitespace().map(|it| it[1..].split(',').nth(at)))) as ArrayRef;
    let cause = JoinCause { position: LogPlace::new(1, offset).row_position(1), side: JoinSide::Child };
    let mark = |row: &str| RowMark {
        weight: if row.starts_with('-') { -1 } else { 1 },
        state: JoinedState::Readable,
        cause,
        spread: 0,
    };
    let marks: Vec<_> = rows.split_whitespace().map(mark).collect();
    MarkedRows {
        columns: (0..4).map(column).chain([new_null_array(&ColumnType::Date.arrow(), marks.len())]).collect(),
        marks,
    }
}

/// The shop `gone` is erased.
fn join(index: &mut JoinMemtable, orders: &str, items: &str) -> anyhow::Result<(MarkedRows, Option<String>)> {
    let (layout, mut changes, mut out) = (layout(), JoinChanges::default(), JoinOutput::new(1 << 20));
    layout.add_parents(&rows(100, orders), &mut changes)?;
    layout.add_children(&rows(200, items), &mut changes)?;
    layout.join(&ErasedOwners::new(&[Key::text("gone")].into())).apply(&changes, index, &mut out)?;
    out.finish(&layout).map(|result| (result.rows, result.unreadable))
}

#[test]
fn a_row_whose_parent_is_in_doubt_is_unreadable_until_that_is_repaired() {
    for (orders, reason, repair) in
        [("+a,s,new +a,t,paid", "several parents", "-a,t,paid"), ("+A,s,new", "another case", "+a,s,new")]
    {
        let index = &mut JoinMemtable::default();
        let (first, trouble) = join(index, orders, "+i,s,a").expect("it goes on");
        assert!(trouble.as_ref().is_some_and(|it| it.starts_with("items, id=") && it.contains(reason)), "{trouble:?}");
        assert!(first.marks.iter().all(|mark| mark.state == JoinedState::Unreadable));
        let all = [first.marks, join(index, repair, "").expect("it goes on").0.marks].concat();
        let sum = |state| all.iter().filter(|mark| mark.state == state).map(|mark| mark.weight).sum::<i32>();
        assert_eq!([JoinedState::Readable, JoinedState::Unreadable].map(sum), [1, 0]);
    }
}

#[test]
fn later_rows_of_an_erased_merchant_are_not_kept_and_give_others_no_values() {
    let index = &mut JoinMemtable::default();
    join(index, "+a,gone,paid", "+i,gone,a +j,gone,b").expect("it goes on");
    assert_eq!(index.clone().drain(|entry| entry.values().is_empty().then_some(()).ok_or(())), Ok(()));
    assert!(join(index, "", "+k,s,a").is_err());
}

#[test]
fn many_children_change_only_with_an_inherited_column_in_small_batches_and_within_a_limit() {
    let (index, items) = (&mut JoinMemtable::default(), (0..3_000).map(|id| format!("+{id},s,a ")).collect::<String>());
    join(index, "+a,s,new", &items).expect("they fit");
    assert_eq!(join(index, "-a,s,new +a,s,new", "").expect("they fit").0.marks.len(), 0);
    let changed = join(index, "-a,s,new +a,s,paid", "").expect("they fit").0;
    let parts = changed.cut(layout().table(), 4, &Settings { batch_rows: 100, ..Settings::defaults() });
    assert_eq!(parts.iter().map(|part| part.rows.num_rows()).filter(|rows| *rows < 110).sum::<usize>(), 6_000);
    assert!(parts.windows(2).all(|two| two[0].positions().last() < two[1].positions().first()));
    join(index, "", &items.replace('+', "+x")).expect("they fit");
    assert!(join(index, "-a,s,paid +a,s,sent", "").is_err_and(|error| error.to_string().contains("join_memory")));
}

/// If Arrow changes it, stored indexes must be read again: add a version to `changed_settings::rules`.
#[test]
fn the_stored_form_of_values_stays_the_same() {
    let long = "a text that is longer than the first four blocks";
    let values =
        [("int", "-7"), ("decimal(9,2)", "1.5"), ("double", "-2.5"), ("text", long), ("text", ""), ("bool", "true")];
    let column = |(kind, value): (&str, &str)| {
        cast(&StringArray::from(vec![Some(value), None]), &kind.parse::<ColumnType>().expect("a type").arrow())
            .expect("it fits")
    };
    let columns: Vec<_> =
        values.into_iter().chain([("date", "2026-01-02"), ("timestamp", "2026-01-02")]).map(column).collect();
    let converter = RowConverter::new(columns.iter().map(|it| SortField::new(it.data_type().clone())).collect());
    let rows = converter.and_then(|it| it.convert_columns(&columns)).expect("they are flat");
    assert_eq!([0, 1].map(|row| crc32fast::hash(rows.row(row).data())), [2_823_671_573, 430_929_678]);
}

fn index(files: SourceJoinFiles) -> JoinIndex {
    JoinIndex::new(layout().into(), files, JoinLimits { memtable_bytes: 3_000, changed_bytes: 1 << 20 }, Vec::new())
}

fn folder(filter_bytes: usize) -> (tempfile::TempDir, Arc<JoinFolder>) {
    let data = tempfile::tempdir().expect("a folder");
    let folder = JoinFolder::new(
        data.path(),
        JOIN_FOLDER,
        RunSizes::FOR_TESTS,
        Arc::new(ParquetStore::in_memory(1, &catalog())),
        filter_bytes,
    );
    (data, folder)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn the_index_has_the_sum_of_its_entries_across_blocks_files_and_merges(
        steps in prop::collection::vec((prop_oneof![7u128..8, 0u128..60], any::<u8>(), -1i32..3), 0..2_000),
        filter_bytes in 0usize..50_000,
    ) {
        let (_data, folder) = folder(filter_bytes);
        let (mut index, mut model) = (index(folder.of_source("db", 1)), BTreeMap::new());
        for (slot, row, weight) in steps {
            index.add(JoinEntry { slot: FamilySlot(slot), row: &[row; 20], weight });
            *model.entry((slot, row)).or_insert(0) += weight;
            if row == 0 { index.merge() } else { index.flush_if_full() }.expect("the disk works");
            if row < 40 {
                let mut found = EntryList::default();
                index.find(FamilySlot(slot), &mut found).expect("the disk works");
                found.consolidate();
                let wanted = model.range((slot, 0)..(slot + 1, 0)).map(|((_, row), sum)| (*row, *sum));
                prop_assert!(found.iter().map(|it| (it.row[0], it.weight)).eq(wanted.filter(|it| it.1 != 0)));
            }
        }
        prop_assert!(index.runs().len() <= 12);
    }
}

#[actix_rt::test]
async fn i11_a_damaged_file_is_an_error_and_comes_back_from_cold_until_its_owner_or_a_later_one_removes_it()
-> anyhow::Result<()> {
    let (data, folder) = folder(1 << 20);
    let ([earlier, own], none) = ([1, 2].map(|epoch| folder.of_source("db", epoch)), JoinRuns::new());
    let (mut index, slot) = (index(own.clone()), FamilySlot(4));
    index.add(JoinEntry::tombstone(slot));
    index.flush()?;
    let (run, mut found) = (index.runs()[0].named(), EntryList::default());
    own.clear_disk(&none).await?;
    own.copy_to_cold(&[("items".into(), vec![run.clone()])].into()).await?;
    earlier.clear_cold(&none).await?;
    let mut bytes = std::fs::read(own.open(&run).path(0))?;
    bytes[6] ^= 1;
    own.open(&run).write(0, &bytes)?;
    assert!(index.find(slot, &mut found).is_err());
    own.open(&run).fetch(0).await?;
    index.find(slot, &mut found)?;
    assert_eq!(found.len(), 1);
    drop(index);
    assert!(!folder.erase(1, vec!["db".into()], Vec::new()).await?, "cold has it");
    assert_eq!(std::fs::read_dir(data.path().join(JOIN_FOLDER))?.count(), 0);
    own.clear_cold(&none).await?;
    assert!(folder.erase(1, vec!["db".into()], Vec::new()).await?);
    Ok(())
}
