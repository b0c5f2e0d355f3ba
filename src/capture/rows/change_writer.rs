//! Buffers the rows of logged changes, whichever database they are from. Pure.
//!
//! Invariant: the two rows of an update pass through one writer, one right after the other.

use holdfast_model::position::Position;

use super::cell::SourceCell;
use super::column_conversion::UsedColumn;
use super::notable::{NotableRows, row_name, unreadable_row};
use super::row_buffer::{Archiver, RowBuffer};
use super::table_names::TableName;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowImage {
    Inserted,
    /// In Unix seconds.
    Deleted {
        at_s: u32,
    },
    /// It was `Deleted`, but only to be inserted into another partition. So that was no archiving.
    Moved {
        at_s: u32,
    },
    Before,
    After,
}

impl RowImage {
    pub fn weight(self) -> i64 {
        if matches!(self, Self::Inserted | Self::After) { 1 } else { -1 }
    }
}

pub struct ChangeWriter<'a> {
    name: &'a TableName,
    used: &'a [UsedColumn],
    /// Other tables inherit from this one.
    has_heirs: bool,
    /// Within an update: was the row before it of a day that is captured?
    was_captured: Option<bool>,
}

impl<'a> ChangeWriter<'a> {
    pub fn new(name: &'a TableName, used: &'a [UsedColumn], has_heirs: bool) -> Self {
        Self { name, used, has_heirs, was_captured: None }
    }

    #[inline]
    pub fn push(
        &mut self,
        (buffer, notable): (&mut RowBuffer, &mut NotableRows),
        image: RowImage,
        cells: &[SourceCell<'_>],
        position: Position,
    ) {
        if let Err((column, error)) = buffer.push(self.used, cells, image.weight(), position) {
            notable.unreadable = Some(unreadable_row(self.name, buffer.table(), cells, column, &error));
        }
        let is_captured = buffer.ends_at(position);
        match (image, self.was_captured.take()) {
            (RowImage::Before, _) => self.was_captured = Some(is_captured),
            (RowImage::Deleted { at_s }, _) => buffer.keep_deleted(position, at_s, false),
            (RowImage::Moved { at_s }, _) => buffer.keep_deleted(position, at_s, true),
            (_, Some(was)) if was != is_captured => {
                notable.crossing = Some((buffer.table().name.clone(), row_name(self.name, buffer.table(), cells)))
            }
            (_, Some(true)) if self.has_heirs || buffer.archiver() == Archiver::Join => buffer.merge_update(),
            _ => {}
        }
    }
}
