//! Makes a body or a file what `csv_rows` and `ndjson_rows` read: plain CSV, or one JSON object a line.
//!
//! Invariant: what is plain already is not touched, byte for byte. Lines keep their numbers.

use holdfast_model::schema::Table;

use super::cell_reader::ValueForms;
use super::file_form::{FileForm, FileHead, KnownForms};
use super::json_lines::{JsonLines, needs_rewriting};
use super::plain_csv::PlainCsv;
use super::row_reader::BodyFormat;

const BYTE_ORDER_MARK: &[u8; 3] = b"\xef\xbb\xbf";

pub enum Rewriter {
    Csv(PlainCsv),
    Json(JsonLines),
}

/// What the head of a body shows: how its values are written, how its rows are, and what is to be rewritten.
pub struct Intake {
    pub values: ValueForms,
    /// `None`: it is JSON.
    pub form: Option<FileForm>,
    pub rewriter: Option<Rewriter>,
}

impl Intake {
    pub fn find(head: FileHead<'_>, format: BodyFormat, table: &Table, known: &KnownForms) -> Self {
        match format {
            BodyFormat::Csv => {
                let form = FileForm::find(head, table, known);
                let rewriter = (!form.is_plain()).then(|| Rewriter::Csv(PlainCsv::new(&form)));
                Self { values: form.values, form: Some(form), rewriter }
            }
            BodyFormat::Ndjson => {
                let text = head.bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(head.bytes);
                let rewriter = needs_rewriting(text).then(|| Rewriter::Json(JsonLines::default()));
                let values = ValueForms { numbers: known.numbers.unwrap_or_default(), dates: known.dates };
                Self { values, form: None, rewriter }
            }
        }
    }
}

impl Rewriter {
    /// Takes the next bytes, and adds what they become to `to`.
    pub fn feed(&mut self, bytes: &[u8], to: &mut Vec<u8>) {
        match self {
            Self::Csv(csv) => csv.feed(bytes, to),
            Self::Json(json) => json.feed(bytes, to),
        }
    }

    pub fn finish(&mut self, to: &mut Vec<u8>) {
        if let Self::Csv(csv) = self {
            csv.finish(to);
        }
    }

    /// Bytes that are held back until more come.
    pub fn pending(&self) -> usize {
        match self {
            Self::Csv(csv) => csv.pending(),
            Self::Json(_) => 0,
        }
    }
}

/// What a file is whose bytes are packed; rows cannot be read from it as it is.
pub fn packed(head: &[u8]) -> Option<&'static str> {
    match head {
        [0x1f, 0x8b, ..] => Some("compressed with gzip"),
        [b'P', b'K', 3, 4, ..] => Some("a spreadsheet or another zip archive"),
        [0xd0, 0xcf, 0x11, 0xe0, ..] => Some("an old spreadsheet"),
        _ => None,
    }
}
