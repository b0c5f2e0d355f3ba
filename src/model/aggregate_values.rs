//! The values of an argument with their weights, per slot: min, max and exact distinct counts need them to support
//! retractions.
//!
//! Invariant: the memory held is known without a walk over slots or values.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, Int64Array, StringArray};
use arrow::datatypes::{DataType, Date32Type, Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType};
use serde::{Deserialize, Serialize, Serializer};

use super::aggregate::{Supply, Update, column};
use super::growth::grow_to;
use super::metric::Function;
use super::multiset::{End, Multiset, PackedSets, SetValue, pack, unpack};

/// A multiset for each slot.
#[derive(Debug, Default)]
pub(super) struct Multisets<T: SetValue> {
    sets: Vec<Multiset<T>>,
    /// The sum over `sets`.
    heap_bytes: usize,
    /// A bit for each slot that `review` has to look at. It looks at all slots beyond these.
    unreviewed: Vec<u64>,
}

fn end_of(function: Function) -> End {
    if function == Function::Min { End::Smallest } else { End::Largest }
}

impl<T: SetValue> Multisets<T> {
    fn new(sets: Vec<Multiset<T>>) -> Self {
        Self { heap_bytes: sets.iter().map(Multiset::heap_bytes).sum(), sets, unreviewed: Vec::new() }
    }

    #[inline(always)]
    fn change(&mut self, slot: usize, change: impl FnOnce(&mut Multiset<T>)) {
        let set = &mut self.sets[slot];
        self.heap_bytes -= set.heap_bytes();
        change(set);
        self.heap_bytes += set.heap_bytes();
        self.note_change(slot);
    }

    #[inline(always)]
    fn note_change(&mut self, slot: usize) {
        if let Some(bits) = self.unreviewed.get_mut(slot / 64) {
            *bits |= u64::from(!self.sets[slot].is_inline()) << (slot % 64);
        }
    }

    #[inline(always)]
    fn add(&mut self, slot: usize, value: &T::Borrowed, weight: i64) {
        match self.sets[slot].add_in_spare_room(value, weight) {
            true => self.note_change(slot),
            false => self.add_otherwise(slot, value, weight),
        }
    }

    #[inline(never)]
    fn add_otherwise(&mut self, slot: usize, value: &T::Borrowed, weight: i64) {
        self.change(slot, |set| set.add(value, weight));
    }

    fn review(&mut self, functions: &[Function], least: u32, may_discard: &dyn Fn(u32) -> bool) -> Vec<(u32, Supply)> {
        let mut short = Vec::new();
        self.unreviewed.resize(self.sets.len().div_ceil(64), u64::MAX);
        for word in 0..self.unreviewed.len() {
            let mut bits = std::mem::take(&mut self.unreviewed[word]);
            while bits != 0 {
                let slot = word * 64 + bits.trailing_zeros() as usize;
                bits &= bits - 1;
                let Some(set) = self.sets.get(slot).filter(|set| !set.is_inline()) else { continue };
                if set.is_vacant() {
                    // The next group in this slot begins with few candidates.
                    self.change(slot, |set| *set = Multiset::default());
                } else if set.has_surplus(least) && may_discard(slot as u32) {
                    self.change(slot, |set| set.discard_surplus(least));
                }
                let worst = functions.iter().map(|function| self.sets[slot].supply(end_of(*function))).max();
                if let Some(supply @ (Supply::Low | Supply::UsedUp)) = worst {
                    short.push((slot as u32, supply));
                    self.note_change(slot);
                }
            }
        }
        short
    }

    fn refill(&mut self, slots: &[u32], whole: &Self) {
        slots.iter().zip(&whole.sets).for_each(|(slot, whole)| self.change(*slot as usize, |set| set.refill(whole)));
    }

    /// Reads each set once. In so short a loop the processor waits for many cache misses at a time.
    fn prefetch(&self, slots: &[u32]) {
        std::hint::black_box(slots.iter().fold(0, |all, slot| all ^ self.sets[*slot as usize].sample()));
    }

    fn merge(&mut self, slots: impl Iterator<Item = usize>, others: &Self) {
        slots.zip(&others.sets).for_each(|(slot, other)| self.change(slot, |set| set.merge(other)));
    }

    fn distinct(&self, slots: &[u32]) -> ArrayRef {
        Arc::new(Int64Array::from_iter_values(slots.iter().map(|slot| self.sets[*slot as usize].distinct().into())))
    }

    fn extremes(&self, function: Function, slots: &[u32]) -> impl ExactSizeIterator<Item = Option<Cow<'_, T>>> {
        let end = end_of(function);
        slots.iter().map(move |slot| self.sets[*slot as usize].extreme(end))
    }

    fn bytes(&self) -> usize {
        self.sets.capacity() * size_of::<Multiset<T>>() + self.heap_bytes
    }
}

/// A copy has less spare room, so its memory is summed again.
impl<T: SetValue> Clone for Multisets<T> {
    fn clone(&self) -> Self {
        Self::new(self.sets.clone())
    }
}

impl<T: SetValue> PartialEq for Multisets<T> {
    fn eq(&self, other: &Self) -> bool {
        self.sets == other.sets
    }
}

/// Releases before 0.3.0 wrote the first three.
#[derive(Deserialize)]
enum StoredValues {
    Word(Vec<Multiset<i64>>),
    Wide(Vec<Multiset<i128>>),
    Text(Vec<Multiset<String>>),
    PackedWord(PackedSets<i64, Multiset<i64>>),
    PackedWide(PackedSets<i128, Multiset<i128>>),
    PackedText(PackedSets<String, Multiset<String>>),
}

impl TryFrom<StoredValues> for ValuesState {
    type Error = &'static str;

    fn try_from(stored: StoredValues) -> Result<Self, Self::Error> {
        Ok(match stored {
            StoredValues::Word(sets) => Self::Word(Multisets::new(sets)),
            StoredValues::Wide(sets) => Self::Wide(Multisets::new(sets)),
            StoredValues::Text(sets) => Self::Text(Multisets::new(sets)),
            StoredValues::PackedWord(sets) => Self::Word(Multisets::new(unpack(sets)?)),
            StoredValues::PackedWide(sets) => Self::Wide(Multisets::new(unpack(sets)?)),
            StoredValues::PackedText(sets) => Self::Text(Multisets::new(unpack(sets)?)),
        })
    }
}

impl Serialize for ValuesState {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Word(all) => to.serialize_newtype_variant("StoredValues", 3, "PackedWord", &pack(&all.sets)),
            Self::Wide(all) => to.serialize_newtype_variant("StoredValues", 4, "PackedWide", &pack(&all.sets)),
            Self::Text(all) => to.serialize_newtype_variant("StoredValues", 5, "PackedText", &pack(&all.sets)),
        }
    }
}

/// Multisets of every slot. Int, timestamp, date, bool and double share one form: an i64 in the same order.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(try_from = "StoredValues")]
pub(super) enum ValuesState {
    Word(Multisets<i64>),
    Wide(Multisets<i128>),
    Text(Multisets<String>),
}

/// The bits of a double in an order-preserving form; all zeros are one value, and all NaNs are one, the largest.
fn word_of_double(value: f64) -> i64 {
    let value = if value.is_nan() { f64::NAN.abs() } else { value + 0.0 };
    let bits = value.to_bits() as i64;
    bits ^ (((bits >> 63) as u64) >> 1) as i64
}

fn double_of_word(word: i64) -> f64 {
    f64::from_bits((word ^ (((word >> 63) as u64) >> 1) as i64) as u64)
}

impl ValuesState {
    pub fn new(argument: &DataType) -> Self {
        match argument {
            DataType::Utf8 => Self::Text(Multisets::default()),
            DataType::Decimal128(..) => Self::Wide(Multisets::default()),
            _ => Self::Word(Multisets::default()),
        }
    }

    pub fn is_like(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    pub fn len(&self) -> usize {
        match self {
            Self::Word(all) => all.sets.len(),
            Self::Wide(all) => all.sets.len(),
            Self::Text(all) => all.sets.len(),
        }
    }

    pub fn grow(&mut self, slots: usize) {
        match self {
            Self::Word(all) => grow_to(&mut all.sets, slots),
            Self::Wide(all) => grow_to(&mut all.sets, slots),
            Self::Text(all) => grow_to(&mut all.sets, slots),
        }
    }

    pub fn update(&mut self, update: Update<'_>) {
        let values = update.values.expect("min, max and distinct have an argument");
        match self {
            Self::Word(sets) => sets.prefetch(update.slots),
            Self::Wide(sets) => sets.prefetch(update.slots),
            Self::Text(_) => {}
        }
        match self {
            Self::Wide(sets) => {
                let values = values.as_primitive::<Decimal128Type>().values();
                update.each(|row, slot, weight| sets.add(slot, &values[row], weight));
            }
            Self::Text(sets) => {
                let values = values.as_string::<i32>();
                update.each(|row, slot, weight| sets.add(slot, values.value(row), weight));
            }
            Self::Word(sets) => match values.data_type() {
                DataType::Int64 => {
                    let values = values.as_primitive::<Int64Type>().values();
                    update.each(|row, slot, weight| sets.add(slot, &values[row], weight));
                }
                DataType::Timestamp(..) => {
                    let values = values.as_primitive::<TimestampMicrosecondType>().values();
                    update.each(|row, slot, weight| sets.add(slot, &values[row], weight));
                }
                DataType::Date32 => {
                    let values = values.as_primitive::<Date32Type>().values();
                    update.each(|row, slot, weight| sets.add(slot, &i64::from(values[row]), weight));
                }
                DataType::Float64 => {
                    let values = values.as_primitive::<Float64Type>().values();
                    update.each(|row, slot, weight| sets.add(slot, &word_of_double(values[row]), weight));
                }
                DataType::Boolean => {
                    let values = values.as_boolean().values();
                    update.each(|row, slot, weight| sets.add(slot, &i64::from(values.value(row)), weight));
                }
                other => panic!("no column or expression has the type {other}"),
            },
        }
    }

    pub fn output(&self, function: Function, slots: &[u32], output: &DataType) -> ArrayRef {
        match self {
            Self::Word(sets) => {
                if function == Function::CountDistinct {
                    return sets.distinct(slots);
                }
                let words = sets.extremes(function, slots).map(|word| word.map(Cow::into_owned));
                match output {
                    DataType::Int64 => Arc::new(column::<Int64Type>(words)),
                    DataType::Timestamp(..) => Arc::new(column::<TimestampMicrosecondType>(words)),
                    DataType::Date32 => Arc::new(column::<Date32Type>(words.map(|word| word.map(|word| word as i32)))),
                    DataType::Float64 => Arc::new(column::<Float64Type>(words.map(|word| word.map(double_of_word)))),
                    DataType::Boolean => {
                        Arc::new(words.map(|word| word.map(|word| word != 0)).collect::<BooleanArray>())
                    }
                    other => panic!("min and max have the type of their argument, not {other}"),
                }
            }
            Self::Wide(sets) => {
                if function == Function::CountDistinct {
                    return sets.distinct(slots);
                }
                let values =
                    column::<Decimal128Type>(sets.extremes(function, slots).map(|value| value.map(Cow::into_owned)));
                Arc::new(values.with_data_type(output.clone()))
            }
            Self::Text(sets) => {
                if function == Function::CountDistinct {
                    return sets.distinct(slots);
                }
                let texts: Vec<_> = sets.extremes(function, slots).collect();
                Arc::new(texts.iter().map(Option::as_deref).collect::<StringArray>())
            }
        }
    }

    pub fn is_vacant(&self, slot: usize) -> bool {
        match self {
            Self::Word(all) => all.sets[slot].is_vacant(),
            Self::Wide(all) => all.sets[slot].is_vacant(),
            Self::Text(all) => all.sets[slot].is_vacant(),
        }
    }

    pub fn clear(&mut self, slot: usize) {
        match self {
            Self::Word(sets) => sets.change(slot, |set| *set = Multiset::default()),
            Self::Wide(sets) => sets.change(slot, |set| *set = Multiset::default()),
            Self::Text(sets) => sets.change(slot, |set| *set = Multiset::default()),
        }
    }

    /// As `AggregateStates::gather`.
    pub fn gather(all: &[&Self], places: &[(usize, usize)]) -> Self {
        macro_rules! gathered {
            ($form:ident) => {{
                let set = |(number, slot): &(usize, usize)| match all[*number] {
                    Self::$form(all) => all.sets[*slot].clone(),
                    _ => panic!("values of different types do not go together"),
                };
                Self::$form(Multisets::new(places.iter().map(set).collect()))
            }};
        }
        match all[0] {
            Self::Word(_) => gathered!(Word),
            Self::Wide(_) => gathered!(Wide),
            Self::Text(_) => gathered!(Text),
        }
    }

    /// As `AggregateStates::add`.
    pub fn add(&mut self, slots: impl Iterator<Item = usize>, other: &Self) {
        match (self, other) {
            (Self::Word(sets), Self::Word(others)) => sets.merge(slots, others),
            (Self::Wide(sets), Self::Wide(others)) => sets.merge(slots, others),
            (Self::Text(sets), Self::Text(others)) => sets.merge(slots, others),
            _ => panic!("values of different types do not go together"),
        }
    }

    /// As `AggregateStates::review`.
    pub fn review(
        &mut self,
        functions: &[Function],
        least: u32,
        may_discard: &dyn Fn(u32) -> bool,
    ) -> Vec<(u32, Supply)> {
        match self {
            Self::Word(sets) => sets.review(functions, least, may_discard),
            Self::Wide(sets) => sets.review(functions, least, may_discard),
            Self::Text(sets) => sets.review(functions, least, may_discard),
        }
    }

    /// As `AggregateStates::refill`.
    pub fn refill(&mut self, slots: &[u32], whole: &Self) {
        match (self, whole) {
            (Self::Word(sets), Self::Word(whole)) => sets.refill(slots, whole),
            (Self::Wide(sets), Self::Wide(whole)) => sets.refill(slots, whole),
            (Self::Text(sets), Self::Text(whole)) => sets.refill(slots, whole),
            _ => panic!("values of different types do not go together"),
        }
    }

    pub fn bytes(&self) -> usize {
        match self {
            Self::Word(sets) => sets.bytes(),
            Self::Wide(sets) => sets.bytes(),
            Self::Text(sets) => sets.bytes(),
        }
    }
}
