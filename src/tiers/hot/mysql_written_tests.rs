use std::collections::BTreeMap;

use holdfast_model::block::MetricTableId;
use holdfast_model::id::Key;
use proptest::prelude::*;

use super::*;

const P: PartitionId = PartitionId(3);

fn tip(epoch: u64, number: u64) -> Tip {
    Tip::new(epoch, number)
}

fn block(key: i64) -> BlockKey {
    BlockKey { table: MetricTableId(1), day: 7, key: Key::int(key) }
}

fn mark(number: u64, value: u64) -> RowFingerprint {
    RowFingerprint { number, identity: NonZeroU32::new(1), digest: [value as u32, 0, 0] }
}

/// A successful write of one row in each of these blocks.
fn write(written: &WrittenRows, from: Tip, to: Tip, keys: &[i64]) {
    let basis = written.begin(P, from, to);
    written.done(basis, to, keys.iter().map(|key| (block(*key), vec![mark(1, 1)])).collect());
}

/// The blocks whose rows are known to a write.
fn known(written: &WrittenRows, from: Tip, to: Tip, keys: &[i64]) -> Vec<i64> {
    let basis = written.begin(P, from, to);
    let known = keys.iter().copied().filter(|key| written.rows(basis, &block(*key)).is_some()).collect();
    written.done(basis, to, Vec::new());
    known
}

#[test]
fn rows_are_known_while_one_write_follows_the_other() {
    let written = WrittenRows::new(1 << 20);
    write(&written, tip(0, 0), tip(5, 1), &[1]);
    write(&written, tip(5, 1), tip(5, 2), &[2]);
    assert_eq!(known(&written, tip(5, 2), tip(5, 3), &[1, 2, 3]), [1, 2]);
    let other = written.begin(PartitionId(4), tip(5, 3), tip(5, 4));
    assert!(written.rows(other, &block(1)).is_none(), "another partition's blocks are others");
}

#[test]
fn a_write_that_fails_or_builds_elsewhere_makes_all_unknown() {
    let written = WrittenRows::new(1 << 20);
    let fill = || write(&written, tip(0, 0), tip(5, 1), &[1, 2]);
    fill();
    assert_eq!(known(&written, tip(5, 9), tip(5, 10), &[1, 2]), [0; 0], "the tier stands elsewhere");
    fill();
    written.begin(P, tip(5, 1), tip(5, 2));
    assert_eq!(known(&written, tip(5, 1), tip(5, 2), &[1, 2]), [0; 0], "whether that one was done nobody knows");
    fill();
    assert_eq!(known(&written, tip(5, 1), tip(6, 2), &[1, 2]), [0; 0], "a new owner");
    fill();
    written.forget(P);
    assert_eq!(known(&written, tip(5, 1), tip(5, 2), &[1, 2]), [0; 0], "a claim");
    fill();
    written.forget_all();
    assert_eq!(known(&written, tip(5, 1), tip(5, 2), &[1, 2]), [0; 0], "tables that may be new");
    fill();
    assert_eq!(known(&written, tip(5, 1), tip(5, 2), &[1, 2]), [1, 2], "and after all of this it works");
}

#[test]
fn a_block_that_is_gone_is_not_known() {
    let written = WrittenRows::new(1 << 20);
    write(&written, tip(0, 0), tip(5, 1), &[1, 2]);
    let basis = written.begin(P, tip(5, 1), tip(5, 2));
    written.done(basis, tip(5, 2), vec![(block(1), Vec::new())]);
    assert_eq!(known(&written, tip(5, 2), tip(5, 3), &[1, 2]), [2]);
}

#[test]
fn i6_what_is_remembered_has_a_limit_and_the_oldest_goes_first() {
    let most = 10_000;
    let written = WrittenRows::new(most);
    let mut at = tip(0, 0);
    for number in 1..=1_000 {
        write(&written, at, tip(5, number), &[number as i64]);
        at = tip(5, number);
    }
    let inner = lock(&written.inner);
    assert!(inner.bytes <= most && inner.slots.len() == inner.blocks.len() && inner.blocks.len() > 20);
    drop(inner);
    assert_eq!(known(&written, at, tip(5, 1_001), &[1, 999, 1_000]), [999, 1_000]);
}

#[test]
fn a_patch_is_refused_if_a_number_may_mean_another_row() {
    let written = WrittenRows::new(1 << 20);
    let unusual = RowFingerprint { identity: None, ..mark(1, 1) };
    let basis = written.begin(P, tip(0, 0), tip(5, 1));
    written.done(basis, tip(5, 1), vec![(block(1), vec![mark(1, 1), mark(3, 1)]), (block(2), vec![unusual])]);
    written.patched(basis, &block(1), &[(mark(1, 1), true), (mark(2, 7), false)]);
    assert_eq!(*written.rows(basis, &block(1)).unwrap(), [mark(2, 7), mark(3, 1)]);
    let fits = |key, row| written.can_patch(basis, &block(key), &[(row, false)]);
    let other = |number| RowFingerprint { identity: NonZeroU32::new(9), ..mark(number, 1) };
    assert_eq!(
        [mark(3, 2), other(1), other(2), other(3), unusual].map(|row| fits(1, row)),
        [true, true, false, false, false]
    );
    assert!(!fits(2, mark(4, 1)) && !fits(3, mark(4, 1)));
    written.forget_before(8);
    assert!(!fits(1, mark(3, 2)) && lock(&written.inner).bytes == 0);
}

proptest! {
    #[test]
    fn what_differs_makes_of_the_rows_before_those_of_now(
        before in prop::collection::btree_map(0..20_u64, 0..3_u64, 0..15),
        now in prop::collection::btree_map(0..20_u64, 0..3_u64, 0..15),
    ) {
        let marks = |rows: &BTreeMap<u64, u64>| rows.iter().map(|(number, value)| mark(*number, *value)).collect::<Vec<_>>();
        // A block's rows are not sorted by number.
        let mut shown = marks(&now);
        shown.reverse();
        let difference = Difference::between(&marks(&before), &shown);
        let mut rows = before.clone();
        for number in &difference.gone {
            prop_assert!(rows.remove(number).is_some(), "nothing goes that was not there");
        }
        for index in &difference.changed {
            rows.insert(shown[*index].number, shown[*index].digest[0].into());
        }
        prop_assert_eq!(&rows, &now);
        prop_assert!(now.is_empty() || !difference.changed.is_empty(), "one row at least says which emission it was");
        let same = now.iter().filter(|(number, value)| before.get(number) == Some(value)).count();
        prop_assert!(difference.changed.len() <= (now.len() - same).max(1), "and no more than needs to be");
    }
}
