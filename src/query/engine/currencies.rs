//! Finds out whether an aggregate meets several currencies in one group. Pure.
//!
//! Invariant: only amounts that take part count. Zero is the same in every currency, and a null currency differs from none.

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::datatypes::{DataType, Decimal128Type, Decimal256Type, Float64Type, Int64Type, i256};

use super::codes;
use super::long_texts::LongTexts;
use super::selection::Selection;

/// The amounts that an aggregate is given.
#[derive(Clone, Copy)]
pub struct AmountRows<'a> {
    pub amounts: &'a dyn Array,
    /// `None`: they are not known, so any amount may be of several.
    pub currencies: Option<&'a dyn Array>,
    pub filter: Option<&'a BooleanArray>,
}

impl<'a> AmountRows<'a> {
    /// Says of a row whether its currency matters.
    pub fn counted(self) -> impl Fn(usize) -> bool + 'a {
        let nulls = [self.amounts.logical_nulls(), self.currencies.and_then(|it| it.logical_nulls())];
        let ints = self.amounts.as_primitive_opt::<Int64Type>();
        let decimals = self.amounts.as_primitive_opt::<Decimal128Type>();
        let wide = self.amounts.as_primitive_opt::<Decimal256Type>();
        let doubles = self.amounts.as_primitive_opt::<Float64Type>();
        move |row| {
            nulls.iter().flatten().all(|nulls| nulls.is_valid(row))
                && self.filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row))
                && ints.is_none_or(|all| all.value(row) != 0)
                && doubles.is_none_or(|all| all.value(row) != 0.0)
                && decimals.is_none_or(|all| all.value(row) != 0)
                && wide.is_none_or(|all| all.value(row) != i256::ZERO)
        }
    }
}

#[derive(Debug, Default)]
pub struct GroupCurrencies {
    /// The code of each group's first currency. No more are added once `are_mixed`.
    first: Vec<Option<i128>>,
    long: LongTexts,
    /// Reused: the codes of a block's rows.
    codes: Vec<i128>,
    pub are_mixed: bool,
}

impl GroupCurrencies {
    /// `group_ids`: of the selected rows.
    pub fn add(&mut self, rows: AmountRows<'_>, selected: &Selection, group_ids: &[u32]) {
        if self.are_mixed {
            return;
        }
        let counts = rows.counted();
        match rows.currencies {
            None => selected.for_each(|_, row| self.are_mixed |= counts(row)),
            Some(currencies) => {
                self.encode(currencies);
                selected.for_each(|place, row| {
                    if counts(row) {
                        self.meet(group_ids[place], self.codes[row]);
                    }
                });
            }
        }
    }

    /// Adds what the same aggregate has seen of other rows. `ids`: for each of its groups, the same one here.
    pub fn merge(&mut self, other: &Self, ids: &[u32], data_type: &DataType) {
        self.are_mixed |= other.are_mixed;
        // Long texts have other codes there.
        let currencies = other.values(ids.len(), data_type);
        self.encode(&currencies);
        for (row, id) in ids.iter().enumerate().filter(|(row, _)| currencies.is_valid(*row)) {
            self.meet(*id, self.codes[row]);
        }
    }

    /// The currency of each group; null if none is known.
    pub fn values(&self, groups: usize, data_type: &DataType) -> ArrayRef {
        codes::decode(data_type, (0..groups).map(|group| self.first.get(group).copied().flatten()), &self.long)
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&self.first[..]) + self.long.bytes()
    }

    fn encode(&mut self, currencies: &dyn Array) {
        self.codes.clear();
        codes::encode(currencies, &mut self.long, &mut self.codes);
    }

    fn meet(&mut self, group: u32, code: i128) {
        let group = group as usize;
        if group >= self.first.len() {
            self.first.resize(group + 1, None);
        }
        self.are_mixed |= *self.first[group].get_or_insert(code) != code;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Int64Array, StringArray};

    fn seen(currencies: [&str; 2]) -> GroupCurrencies {
        let (amounts, currencies) = (Int64Array::from(vec![1, 1]), StringArray::from(currencies.to_vec()));
        let (rows, mut seen) =
            (AmountRows { amounts: &amounts, currencies: Some(&currencies), filter: None }, GroupCurrencies::default());
        seen.add(rows, &Selection::All(2), &[0, 1]);
        seen
    }

    #[test]
    fn groups_of_two_threads_are_mixed_only_if_their_currencies_differ() {
        let (dollar, pound) = ("United States dollar", "British pound sterling");
        for (ids, are_mixed) in [([1, 0], false), ([0, 1], true), ([2, 3], false)] {
            let mut own = seen([dollar, pound]);
            own.merge(&seen([pound, dollar]), &ids, &DataType::Utf8);
            assert_eq!(own.are_mixed, are_mixed, "{ids:?}");
        }
    }
}
