use std::collections::{BTreeMap, HashSet};
use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::*;
use crate::aggregate::Supply;
use crate::codec;

/// As earlier releases declared it.
#[derive(Serialize)]
enum Released<T> {
    Few(Vec<(T, i64)>),
    Many(BTreeMap<T, i64>),
}

fn assert_same<T: SetValue + Debug + Serialize + DeserializeOwned>(set: &Multiset<T>, model: &BTreeMap<T, i64>) {
    let present: Vec<&T> = model.iter().filter(|(_, weight)| **weight > 0).map(|(value, _)| value).collect();
    assert_eq!(set.extreme(End::Smallest).as_deref(), present.first().copied());
    assert_eq!(set.extreme(End::Largest).as_deref(), present.last().copied());
    assert_eq!((set.distinct() as usize, set.is_vacant()), (present.len(), model.is_empty()));
    let released = match model.len() {
        ..=32 => Released::Few(model.clone().into_iter().collect()),
        _ => Released::Many(model.clone()),
    };
    let bytes = codec::to_bytes(&(released, present.len() as u32));
    assert_eq!(codec::from_bytes("values", &codec::to_bytes(set)).as_ref(), Ok(set));
    assert_eq!(codec::from_bytes("values", &bytes).as_ref(), Ok(set));
}

/// Adds values, and takes them back in another order. Gives the number of forms that were seen.
fn fill_and_empty<T: SetValue + Debug + Serialize + DeserializeOwned>(value: impl Fn(i64) -> T) -> usize {
    let mut forms = HashSet::new();
    for seed in 0..60 {
        let random = |number| random(number, seed);
        let (range, count) = ([3, 50, 1_000][seed as usize % 3], [6, 30, 60, 150][seed as usize % 4]);
        let weight = |row| if seed % 5 == 0 { random(row + 1_000) % 6 - 2 } else { 1 };
        let rows: Vec<_> = (0..count).map(|row| (value(random(row) % range - 1), weight(row))).collect();
        let taken_back = rows.iter().map(|(value, weight)| (value.clone(), -weight));
        let (mut set, mut model) = (Multiset::<T>::default(), BTreeMap::<T, i64>::new());
        for (value, weight) in rows.iter().cloned().chain(taken_back) {
            let mut merged = Multiset::<T>::default();
            merged.add(value.borrow(), weight);
            merged.merge(&set);
            set.add(value.borrow(), weight);
            *model.entry(value).or_default() += weight;
            model.retain(|_, weight| *weight != 0);
            assert_same(&set, &model);
            assert_eq!(merged, set);
            forms.insert(std::mem::discriminant(&set.0));
        }
        assert_eq!(set.heap_bytes(), 0);
    }
    forms.len()
}

#[test]
fn every_form_has_the_results_of_a_map_and_is_read_from_its_bytes_and_those_of_earlier_releases() {
    assert_eq!([1, 1 << 20].map(|step| fill_and_empty(|value| value * step)), [4, 4]);
    assert_eq!(fill_and_empty(|value| i128::from(value) << if value > 990 { 80 } else { 0 }), 5);
    assert_eq!(fill_and_empty(|value| value.to_string()), 3);
}

#[test]
fn a_few_amounts_need_no_heap() {
    let mut set = Multiset::<i128>::default();
    (0..7).for_each(|cents| set.add(&(cents * 100_000), 1));
    assert_eq!((size_of_val(&set), set.heap_bytes()), (32, 0));
}

#[test]
fn stored_values_out_of_order_are_refused() {
    let bytes = codec::to_bytes(&(Released::Few(vec![(2_i64, 1), (1, 1)]), 2_u32));
    assert!(codec::from_bytes::<Multiset<i64>>("values", &bytes).is_err());
}

#[test]
fn stored_differences_span_all_narrow_values_and_unsound_ones_are_refused() {
    let set = Multiset::<i64>::from_entries(vec![(i32::MIN.into(), 5), (i32::MAX.into(), 4)]);
    assert_eq!(codec::from_bytes("values", &codec::to_bytes(&set)), Ok(set));
    let stored = |bytes: &[u8]| codec::to_bytes(&(2_u32, bytes));
    let read =
        |bytes: &[u8]| codec::from_bytes::<Multiset<i64>>("values", &stored(bytes)).ok().map(|set| set.entries());
    assert_eq!(read(&[5, 0, 0x80, 1]), Some(vec![(5, 2), (133, 1)]));
    assert_eq!([read(&[5, 0x80]), read(&[5, 0xff, 0xff, 0xff, 0xff, 0x0f])], [None, None]);
    assert!(codec::from_bytes::<Multiset<String>>("values", &stored(&[5])).is_err());
}

fn random(number: u64, seed: u64) -> i64 {
    (xxh3_64_with_seed(&number.to_le_bytes(), seed) >> 1) as i64
}

fn stored_and_read(sets: &[Multiset<i64>]) -> Vec<Multiset<i64>> {
    unpack(codec::from_bytes("values", &codec::to_bytes(&pack(sets))).expect("whole bytes")).expect("sound values")
}

#[test]
fn dense_ids_take_bits_and_sparse_ones_no_bitmap() {
    let bytes = |step: i64| {
        let mut set = Multiset::<i64>::default();
        (0..20_000).for_each(|id| set.add(&(id * step), 1));
        set.heap_bytes() / 20_000
    };
    // Pages are tiny in tests. A container for each id would take 50 bytes.
    assert!(bytes(1) == 0 && bytes(100_000) < 16, "{} and {}", bytes(1), bytes(100_000));
}

#[test]
fn candidates_give_the_right_extreme_or_say_that_they_are_used_up() {
    let mut used_up = 0;
    for seed in 0..40 {
        let (mut set, mut whole) = (Multiset::<i64>::default(), Multiset::<i64>::default());
        for round in 0..60 {
            let (mut part, largest) = (Multiset::<i64>::default(), whole.entries().into_iter().rev().take(3));
            let new = (0..round % 20).map(|row| random(round * 20 + row, seed)).map(|it| (it % 301, it % 4 - 1));
            for (value, weight) in new.chain(largest.map(|(value, weight)| (value, -weight))) {
                [&mut part, &mut whole].into_iter().for_each(|set| set.add(&value, weight));
            }
            [&mut set, &mut part].into_iter().filter(|it| it.has_surplus(2)).for_each(|it| it.discard_surplus(2));
            if round % 2 == 0 {
                std::mem::swap(&mut set, &mut part);
            }
            set.merge(&part);
            set = stored_and_read(&[part, set]).remove(1);
            for end in [End::Smallest, End::Largest] {
                assert_eq!(set.extreme(end), whole.extreme(end).filter(|_| set.supply(end) != Supply::UsedUp));
            }
            if set.supply(End::Largest) == Supply::UsedUp && round % 3 == 0 {
                used_up += 1;
                set.refill(&whole);
                assert_eq!(set, whole);
            }
        }
        whole.entries().iter().for_each(|(value, weight)| set.add(value, -weight));
        assert!(set.is_vacant(), "{set:?}");
    }
    assert!(used_up > 40, "{used_up}");
}

#[test]
fn discarded_values_come_back_only_from_the_same_values() {
    let mut other = Multiset::<i64>::from_list(&Vec::from_iter(0..100));
    let mut set = other.clone();
    set.discard_surplus(2);
    other.add(&50, -1);
    other.add(&51, 1);
    set.refill(&other);
    assert_eq!(set.distinct(), 8);
}
