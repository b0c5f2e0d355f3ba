//! Where a message's change is in the log of its database, as far as the connector says that. Pure.
//!
//! Invariant: while a connector runs, the places of one log's changes never decrease. A format that cannot promise that has no position.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::json::RawObject;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourcePosition {
    /// A hash of what tells its log from others that fill the same topic.
    pub log: u64,
    /// Several changes may have the same.
    pub place: [u64; 2],
    /// When the database made the change, Unix milliseconds.
    pub at_ms: i64,
    /// Of the change and its time. A repeat has the same, also if its place is numbered otherwise.
    pub digest: u64,
}

fn hash(seed: u64, object: &RawObject<'_>, names: &[&str]) -> u64 {
    let raw = |name: &&str| object.get(name).map_or("", |json| json.raw());
    names.iter().map(raw).fold(seed, |hash, text| xxh3_64_with_seed(text.as_bytes(), hash))
}

/// Of a name such as `binlog.000012`.
fn file_number(name: &str) -> Option<u64> {
    name.rsplit('.').next()?.parse().ok()
}

/// `sequence` is a text such as `["24023119","24023128"]`. Transactions interleave, so a change's own LSN is no order without it.
fn previous_commit(sequence: &str) -> Option<u64> {
    sequence.split(',').next()?.trim_matches(['[', '"', ' ']).parse().ok()
}

impl SourcePosition {
    pub fn of_debezium(message: &RawObject<'_>, source: &RawObject<'_>) -> Option<Self> {
        let place = match source.text("file") {
            Some(file) => [file_number(&file)?, source.number("pos")?.cast_unsigned()],
            None => [previous_commit(&source.text("sequence")?)?, source.number("lsn")?.cast_unsigned()],
        };
        let at_ms = source.number("ts_ms")?;
        let digest = hash(at_ms.cast_unsigned(), message, &["before", "after"]);
        Some(Self { log: hash(0, source, &["name", "server_id"]), place, at_ms, digest })
    }

    /// It needs `output_binlog_position`.
    pub fn of_maxwell(message: &RawObject<'_>) -> Option<Self> {
        let position = message.text("position")?;
        let (file, offset) = position.rsplit_once(':')?;
        let at_ms = message.number("ts")?.checked_mul(1_000)?;
        Some(Self {
            log: hash(0, message, &["database", "server_id"]),
            place: [file_number(file)?, offset.parse().ok()?],
            at_ms,
            digest: hash(at_ms.cast_unsigned(), message, &["type", "old", "data"]),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_connector_names_its_place_in_its_own_way() {
        let place = |text| {
            let object = RawObject::parse(text).expect("JSON");
            SourcePosition::of_debezium(&object, &object).or(SourcePosition::of_maxwell(&object)).map(|it| it.place)
        };
        assert_eq!(place(r#"{"file":"db.1-bin.000012","pos":345,"ts_ms":1}"#), Some([12, 345]));
        assert_eq!(place(r#"{"sequence":"[\"119\",\"98\"]","lsn":98,"ts_ms":1}"#), Some([119, 98]));
        assert_eq!(place(r#"{"sequence":"[null,\"98\"]","lsn":98,"ts_ms":1}"#), None);
        assert_eq!(place(r#"{"position":"master.000006:800911","ts":1}"#), Some([6, 800_911]));
    }
}
