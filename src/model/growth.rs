//! How vectors grow that hold most of a slave's memory. Doubling would leave a quarter of it unused. Pure.
//!
//! Invariant: growth is geometric, so an element is copied a few times on average.

/// Makes room for `len` elements in all.
#[inline]
pub fn reserve_for<T>(values: &mut Vec<T>, len: usize) {
    if len > values.capacity() {
        // jemalloc has four sizes for each power of two.
        let step = (len.next_power_of_two() / 8).max(4);
        values.reserve_exact(len.next_multiple_of(step) - values.len());
    }
}

/// Adds default values up to `len`.
pub fn grow_to<T: Default>(values: &mut Vec<T>, len: usize) {
    reserve_for(values, len);
    values.resize_with(len.max(values.len()), T::default);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vector_grows_seldom_and_by_a_quarter_at_most() {
        let (mut values, mut capacities) = (Vec::<u8>::new(), std::collections::BTreeSet::new());
        for len in 32..1 << 16 {
            grow_to(&mut values, len);
            assert!(values.len() == len && values.capacity() <= len + len / 4);
            capacities.insert(values.capacity());
        }
        assert!(capacities.len() < 50);
    }
}
