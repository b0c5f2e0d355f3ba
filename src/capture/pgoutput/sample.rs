//! A catalog and messages as a server would send them, for tests and the benchmark.

use std::sync::Arc;

use holdfast_model::position::Position;
use holdfast_model::schema::Table;
use holdfast_model::zone::Tz;
use serde_json::json;

use super::catalog::ServerCatalog;
use super::fingerprint::TableFingerprint;
use super::layout::TableTree;
use super::lsn::Lsn;
use super::reader::{CheckedCatalog, WalReader};
use super::resume::LastRead;
use super::setup::TableSetup;
use crate::interface::FollowedTable;
use crate::rows::captured_table::CapturedTable;
use crate::rows::row_buffer::RowBuffer;
use crate::rows::table_names::TablePattern;
use crate::settings::Settings;

pub const ORDERS: u32 = 16_384;
pub const SNAPSHOT: Lsn = Lsn(1_000);
/// Each with its type's oid and name.
pub const COLUMNS: [(&str, u32, &str); 6] = [
    ("order_id", 20, "int8"),
    ("merchant_id", 23, "int4"),
    ("channel", 1043, "varchar"),
    ("amount", 1700, "numeric"),
    ("buyer_id", 20, "int8"),
    ("paid_at", 1184, "timestamptz"),
];

/// `public.orders` is set up for capture.
pub fn catalog() -> ServerCatalog {
    let columns =
        Vec::from_iter((1..).zip(COLUMNS).map(|(number, it)| json!([it.0, number, it.1, -1, "", false, "1"])));
    let types = serde_json::Map::from_iter(COLUMNS.map(|it| (it.1.to_string(), json!([it.2, true, 0, -1, null]))));
    let orders = json!([
        ["public", "orders"],
        "r",
        true,
        false,
        true,
        1,
        false,
        false,
        [1],
        [],
        [[9, "1", false, false, false]],
        columns
    ]);
    let all =
        json!([[[9, "1", "holdfast", false, false, true, true, false]], { ORDERS.to_string(): orders }, types, 15, 2]);
    serde_json::from_str(&all.to_string()).expect("it has the form of catalog.sql")
}

pub fn captured(table: Arc<Table>) -> CapturedTable {
    CapturedTable::new(table, Vec::from_iter(TablePattern::parse("public.orders")))
}

/// Without `from`, it begins at the snapshot.
pub fn reader(
    table: Arc<Table>,
    partitions: u16,
    settings: Settings,
    from: Option<((Lsn, LastRead), Position)>,
) -> WalReader {
    let (catalog, captured) = (catalog(), captured(table.clone()));
    let trees = TableTree::all(&catalog, &captured).expect("the table fits");
    let fingerprint =
        TableFingerprint::new(&TableSetup { catalog: &catalog, publication: "holdfast", trees: &trees }, SNAPSHOT);
    let fingerprints = Arc::new([(table.name.to_string(), fingerprint)].into());
    let buffer = RowBuffer::new(table, partitions, Tz::UTC);
    let followed = FollowedTable { captured, buffer, reading: Default::default(), is_parked: false };
    let (resume, floor) = from.unwrap_or(((SNAPSHOT, LastRead::Snapshot(SNAPSHOT)), SNAPSHOT.place().position()));
    let mut reader = WalReader::new(vec![followed], settings.into(), resume, floor);
    reader.use_catalog(&Arc::new(CheckedCatalog { catalog, fingerprints, trees: vec![trees], trouble: None }));
    reader
}

fn frame(body: &[u8]) -> Vec<u8> {
    [b"d", &(body.len() as u32 + 4).to_be_bytes()[..], body].concat()
}

pub fn message(parts: &[&[u8]]) -> Vec<u8> {
    frame(&[b"w", &[0; 24][..], &parts.concat()].concat())
}

pub fn keepalive(lsn: u64) -> Vec<u8> {
    frame(&[b"k", &lsn.to_be_bytes()[..], &[0; 9]].concat())
}

pub fn begin(lsn: u64, xid: u32) -> Vec<u8> {
    message(&[b"B", &lsn.to_be_bytes(), &[0; 8], &xid.to_be_bytes()])
}

/// Its record has 50 bytes.
pub fn commit(lsn: u64) -> Vec<u8> {
    message(&[b"C\0", &lsn.to_be_bytes(), &(lsn + 50).to_be_bytes(), &[0; 8]])
}

pub fn relation(columns: [(&str, u32, &str); 6]) -> Vec<u8> {
    let columns = columns.map(|(name, oid, _)| [&[1], name.as_bytes(), &[0], &oid.to_be_bytes(), &[0xff; 4]].concat());
    message(&[b"R", &ORDERS.to_be_bytes(), b"public\0orders\0f\0\x06", &columns.concat()])
}

/// Each tuple has its tag, and its values between commas. `~` is one that is unchanged.
pub fn row(verb: u8, tuples: &[(u8, &str)]) -> Vec<u8> {
    let mut body = Vec::new();
    for (tag, values) in tuples {
        body.extend([*tag, 0, values.split(',').count() as u8]);
        body.extend(values.split(',').flat_map(|value| match value {
            "" => vec![b'n'],
            "~" => vec![b'u'],
            text => [b"t", &(text.len() as u32).to_be_bytes()[..], text.as_bytes()].concat(),
        }));
    }
    message(&[&[verb], &ORDERS.to_be_bytes(), &body])
}
