//! Checks the guess of a text's encoding against the names of the table's columns. Pure.
//!
//! Invariant: a guess is only given up for an encoding in which the header names more of the columns.

use encoding_rs::{
    BIG5, EUC_JP, EUC_KR, Encoding, GBK, ISO_8859_2, KOI8_R, SHIFT_JIS, WINDOWS_874, WINDOWS_1250, WINDOWS_1251,
    WINDOWS_1252, WINDOWS_1253, WINDOWS_1254, WINDOWS_1255, WINDOWS_1256, WINDOWS_1257,
};
use holdfast_gate::parse::file_form::{FileForm, FileHead, KnownForms};
use holdfast_model::schema::Table;

/// Titles and the header take fewer.
const HEADER_BYTES: usize = 16 << 10;

/// The guess, or the encoding in which the header is right. A few letters fit many encodings, but spell a known name in one only.
pub fn by_column_names(guess: &'static Encoding, head: &[u8], table: &Table) -> &'static Encoding {
    let head = FileHead { bytes: &head[..head.len().min(HEADER_BYTES)], is_whole: head.len() <= HEADER_BYTES };
    let named = |encoding: &&'static Encoding| {
        let form = FileForm::find(head, table, &KnownForms { encoding: Some(encoding), ..KnownForms::default() });
        table.columns.iter().filter(|column| form.names.iter().any(|name| column.fits(name).is_some())).count()
    };
    let others = [GBK, SHIFT_JIS, BIG5, EUC_KR, EUC_JP, WINDOWS_1252, WINDOWS_1250, ISO_8859_2, WINDOWS_1251, KOI8_R];
    let rare = [WINDOWS_1253, WINDOWS_1254, WINDOWS_1255, WINDOWS_1256, WINDOWS_1257, WINDOWS_874];
    // Of equals the first.
    [guess].into_iter().chain(others).chain(rare).rev().max_by_key(named).unwrap_or(guess)
}
