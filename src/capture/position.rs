//! Places in a server's binary log, and the positions that rows get from them. Pure.
//!
//! A *place* (`LogPlace`) is a file number and a byte offset. A *position* (`Position`) is finer and orders all
//! changes of a source. From the highest bits on, it consists of the file number, the offset, and a part within the
//! place: first the times at which the log was seen to end there, then the rows of the event that starts there.
//!
//! Invariant: positions grow as the log does, across files. A snapshot's positions are lower than those of any log.

use holdfast_model::position::Position;
use serde::{Deserialize, Serialize};
use thiserror::Error;

const FILE_BITS: u32 = 96;
const OFFSET_BITS: u32 = 48;
/// Set in positions of rows, not of times.
const ROWS: u128 = 1 << 47;
/// No log file is longer than 256 TiB.
pub const MAX_OFFSET: u64 = (1 << 48) - 1;
/// Keeps a position within 38 decimal digits.
const MAX_FILES: u32 = 1 << 29;

/// A boundary between two events: a file's number and an offset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogPlace {
    pub file: u32,
    pub offset: u64,
}

impl LogPlace {
    pub const fn new(file: u32, offset: u64) -> Self {
        Self { file, offset }
    }

    /// The position after all rows of earlier events.
    pub fn position(self) -> Position {
        Position(u128::from(self.file) << FILE_BITS | u128::from(self.offset & MAX_OFFSET) << OFFSET_BITS)
    }

    /// The position for "the log ended here at this time" (Unix milliseconds). Lower than that of the next row.
    pub fn idle_position(self, at_ms: i64) -> Position {
        Position(self.position().0 | at_ms.clamp(0, ROWS as i64 - 1) as u128)
    }

    /// The position of a row of the event that starts here; rows count from 1.
    pub fn row_position(self, row: u32) -> Position {
        Position(self.position().0 | ROWS | u128::from(row))
    }

    /// The place of a position, without its time or row.
    pub fn of(position: Position) -> Self {
        let offset = (position.0 >> OFFSET_BITS) as u64 & MAX_OFFSET;
        Self { file: (position.0 >> FILE_BITS) as u32, offset }
    }

    /// The event's end, of which the log has only the lower 32 bits: huge transactions make longer files.
    pub fn advanced_to(self, low: u32) -> Self {
        let near = self.offset & !u64::from(u32::MAX) | u64::from(low);
        let offset = if near < self.offset { near + (1 << 32) } else { near };
        Self { file: self.file, offset }
    }
}

/// Where the rows of an open XA transaction stand: after all others, so that no cut takes them. Its commit gives them their
/// place.
pub const UNCOMMITTED: LogPlace = LogPlace::new(MAX_FILES, 0);

/// The common part of the log's file names: `mysql-bin` in `mysql-bin.000042`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogName {
    pub prefix: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("'{0}' is not the name of a binary log: it does not end in a number between 1 and 536870911")]
pub struct LogNameError(pub String);

/// Removes the time from a position: it says nothing about what was read.
pub fn without_time(position: Position) -> Position {
    if position.0 & ROWS == 0 { LogPlace::of(position).position() } else { position }
}

/// A row's number leaves so many bits of its position free.
pub const SPREAD_BITS: u32 = 15;

/// The position of a joined row. One parent's change may give more rows than a batch holds, so they need many positions.
/// They get those of the second byte of its event, where no event begins or ends. A snapshot's rows keep theirs.
pub fn joined_position(cause: Position, spread: u16) -> Position {
    let LogPlace { file: file @ 1.., offset } = LogPlace::of(cause) else { return cause };
    let within = u128::from(cause.0 as u32) << SPREAD_BITS | u128::from(spread);
    Position(LogPlace::new(file, offset + 1).position().0 | ROWS | within)
}

impl LogName {
    /// Splits a file's name into the log's name and the file's number.
    pub fn parse(name: &str) -> Result<(Self, u32), LogNameError> {
        let wrong = || LogNameError(name.to_owned());
        let (prefix, number) = name.rsplit_once('.').ok_or_else(wrong)?;
        let number: u32 = number.parse().map_err(|_| wrong())?;
        if prefix.is_empty() || !(1..MAX_FILES).contains(&number) {
            return Err(wrong());
        }
        Ok((Self { prefix: prefix.to_owned() }, number))
    }

    pub fn file(&self, number: u32) -> String {
        format!("{}.{number:06}", self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn places() -> impl Strategy<Value = (LogPlace, u32)> {
        (1..MAX_FILES, 0..=MAX_OFFSET, any::<u32>()).prop_map(|(file, offset, row)| (LogPlace::new(file, offset), row))
    }

    proptest! {
        #[test]
        fn positions_are_ordered_as_places_and_rows_are(left in places(), right in places()) {
            let position = |(place, row): (LogPlace, u32)| place.row_position(row);
            prop_assert_eq!(left.cmp(&right), position(left).cmp(&position(right)));
            prop_assert_eq!(LogPlace::of(position(left)), left.0);
            prop_assert!(position(left) >= Position(1 << FILE_BITS), "a snapshot's rows have positions below");
            prop_assert_eq!(without_time(position(left)), position(left));
            prop_assert!(position(left) < Position::LAST);
            prop_assert!(position(left).0 < 10u128.pow(38), "it fits a decimal(38,0)");
        }

        #[test]
        fn times_at_a_place_lie_before_its_rows((place, row) in places(), earlier in 0i64..1 << 46, later in 0i64..1 << 46) {
            prop_assert_eq!(earlier.cmp(&later), place.idle_position(earlier).cmp(&place.idle_position(later)));
            prop_assert!(place.position() <= place.idle_position(earlier) && place.idle_position(i64::MAX) < place.row_position(row));
            prop_assert_eq!((LogPlace::of(place.idle_position(earlier)), without_time(place.idle_position(later))), (place, place.position()));
        }

        #[test]
        fn offsets_beyond_32_bits_are_followed(start in 4u64..1 << 40, length in 0u64..1 << 32) {
            let place = LogPlace::new(3, start);
            prop_assert_eq!(place.advanced_to((start + length) as u32).offset, start + length);
        }
    }

    #[test]
    fn log_file_names_are_split_and_joined() {
        let (name, number) = LogName::parse("mysql.bin.000042").expect("a name");
        assert_eq!((name.prefix.as_str(), number, name.file(1_000_000)), ("mysql.bin", 42, "mysql.bin.1000000".into()));
        for wrong in ["", "mysql-bin", ".000001", "bin.index", "bin.000000", "bin.999999999"] {
            assert!(LogName::parse(wrong).is_err(), "{wrong}");
        }
    }
}
