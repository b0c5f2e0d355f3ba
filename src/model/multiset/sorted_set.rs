//! A large set of numbers: in sorted pages, or in a compressed bitmap where that is smaller.
//!
//! Invariant: no page is empty, and each has only values from its bound up to the next page's. The first page's bound means nothing.

use roaring::RoaringBitmap;

use super::{End, SetValue};
use crate::growth::reserve_for;

/// A longer page is cut in two.
const PAGE: usize = if cfg!(test) { 8 } else { 128 };
/// A bitmap has a container for each 65,536 numbers in use. About what one needs beside its values, for each value, and at most.
const CONTAINER_BYTES: usize = 48;
const CONTAINED_BYTES: usize = 3;
const FULL_CONTAINER_BYTES: usize = 8_192;

#[derive(Debug, Clone)]
pub(super) struct SortedSet<T> {
    form: Form<T>,
    len: usize,
    /// Until the form is chosen again.
    changes_left: usize,
}

#[derive(Debug, Clone)]
enum Form<T> {
    Pages(Vec<(T, Vec<T>)>),
    /// With its bytes when it was last chosen.
    Bitmap(RoaringBitmap, usize),
}

/// Keeps the order.
fn bit_of<T: SetValue>(value: &T) -> u32 {
    (T::narrow(value.borrow()).expect("only narrow types have bitmaps") ^ i32::MIN).cast_unsigned()
}

fn value_of<T: SetValue>(bit: u32) -> T {
    T::widen(bit.cast_signed() ^ i32::MIN)
}

fn page_of<T: Ord>(pages: &[(T, Vec<T>)], value: &T) -> usize {
    pages.get(1..).map_or(0, |later| later.partition_point(|(bound, _)| bound <= value))
}

impl<T: SetValue> SortedSet<T> {
    const IS_NARROW: bool = size_of::<T>() == size_of::<i32>();

    /// `values` are in order, each once.
    pub fn new(values: &[T]) -> Self {
        let form = match Self::smaller_bitmap_bytes(values) {
            Some(bytes) => Form::Bitmap(
                RoaringBitmap::from_sorted_iter(values.iter().map(bit_of)).expect("they are in order"),
                bytes,
            ),
            None => Form::Pages(values.chunks(PAGE * 3 / 4).map(|page| (page[0].clone(), page.to_vec())).collect()),
        };
        Self { form, len: values.len(), changes_left: values.len() / 4 + PAGE }
    }

    /// `None`: pages are smaller.
    fn smaller_bitmap_bytes(values: &[T]) -> Option<usize> {
        let containers = values.chunk_by(|one, next| bit_of(one) >> 16 == bit_of(next) >> 16);
        let sizes = containers.map(|values| CONTAINER_BYTES + FULL_CONTAINER_BYTES.min(values.len() * CONTAINED_BYTES));
        Self::IS_NARROW.then(|| sizes.sum()).filter(|bytes| *bytes < size_of_val(values))
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// In order.
    pub fn values(&self) -> Vec<T> {
        let mut values = Vec::with_capacity(self.len);
        match &self.form {
            Form::Pages(pages) => pages.iter().for_each(|(_, page)| values.extend_from_slice(page)),
            Form::Bitmap(bits, _) => bits.iter().for_each(|bit| values.push(value_of(bit))),
        }
        values
    }

    pub fn contains(&self, value: &T) -> bool {
        match &self.form {
            Form::Pages(pages) => {
                pages.get(page_of(pages, value)).is_some_and(|(_, page)| page.binary_search(value).is_ok())
            }
            Form::Bitmap(bits, _) => bits.contains(bit_of(value)),
        }
    }

    /// Inserts or removes a value. False: nothing has changed.
    #[inline]
    pub fn set(&mut self, value: &T, is_in: bool) -> bool {
        let has_changed = match (&mut self.form, is_in) {
            (Form::Pages(pages), true) => insert(pages, value),
            (Form::Pages(pages), false) => remove(pages, value),
            (Form::Bitmap(bits, _), true) => bits.insert(bit_of(value)),
            (Form::Bitmap(bits, _), false) => bits.remove(bit_of(value)),
        };
        if has_changed {
            self.len = if is_in { self.len + 1 } else { self.len - 1 };
            self.changes_left -= 1;
            if self.changes_left == 0 {
                self.choose_form();
            }
        }
        has_changed
    }

    #[cold]
    fn choose_form(&mut self) {
        let values = self.values();
        self.changes_left = self.len / 4 + PAGE;
        match (&mut self.form, Self::smaller_bitmap_bytes(&values)) {
            (Form::Bitmap(_, before), Some(bytes)) if bytes >= *before => *before = bytes,
            (Form::Pages(pages), None) if pages.len() * PAGE / 2 <= self.len => {}
            // That also frees the room of removed values.
            _ => *self = Self::new(&values),
        }
    }

    pub fn extreme(&self, end: End) -> Option<T> {
        match (&self.form, end) {
            (Form::Pages(pages), _) => end.of(end.of(pages.iter())?.1.iter()).cloned(),
            (Form::Bitmap(bits, _), End::Smallest) => bits.min().map(value_of),
            (Form::Bitmap(bits, _), End::Largest) => bits.max().map(value_of),
        }
    }

    /// An estimate. An eighth is for spare room, or for values that came since a bitmap was measured.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        match &self.form {
            Form::Pages(pages) => (size_of_val(&pages[..]) + self.len * size_of::<T>()) * 9 / 8,
            Form::Bitmap(_, bytes) => bytes * 9 / 8,
        }
    }
}

fn insert<T: Ord + Clone>(pages: &mut Vec<(T, Vec<T>)>, value: &T) -> bool {
    if pages.is_empty() {
        *pages = vec![(value.clone(), Vec::new())];
    }
    // A cut moves all later pages. So pages of a huge set are longer.
    let (number, longest) = (page_of(pages, value), PAGE.max(pages.len() / 64));
    let page = &mut pages[number].1;
    let Err(at) = page.binary_search(value) else { return false };
    reserve_for(page, page.len() + 1);
    page.insert(at, value.clone());
    if page.len() >= longest {
        let upper = page.split_off(page.len() / 2);
        page.shrink_to_fit();
        reserve_for(pages, pages.len() + 1);
        pages.insert(number + 1, (upper[0].clone(), upper));
    }
    true
}

fn remove<T: Ord>(pages: &mut Vec<(T, Vec<T>)>, value: &T) -> bool {
    let number = page_of(pages, value);
    let Some((_, page)) = pages.get_mut(number) else { return false };
    let Ok(at) = page.binary_search(value) else { return false };
    page.remove(at);
    if page.is_empty() {
        pages.remove(number);
    }
    true
}
