//! Opens what `holdfast ingest` and `holdfast init` read: a file or stdin, packed by gzip or not; text, a workbook or Parquet.
//!
//! Invariant: text is passed on byte for byte. Workbooks and Parquet become CSV in which each typed value can mean nothing else.

pub mod cells;
pub mod encoding;
pub mod notes;
pub mod parquet;
mod sheets;
pub mod trial;
pub mod workbook;

use std::fs::File;
use std::io::{self, Cursor, IsTerminal, Read, Seek};
use std::path::Path;

use chrono::{DateTime, Utc};
use encoding_rs::UTF_8;
use flate2::read::MultiGzDecoder;
use holdfast_gate::parse::file_form::{FileForm, FileHead, KnownForms};
use holdfast_gate::parse::rewriter::packed;
use holdfast_model::schema::{Column, Table};

use self::notes::SourceNotes;
use self::parquet::ParquetRows;
use self::workbook::Workbook;
use super::failure::CommandFailure;
use super::ingest_source::trial::FileTrial;

/// So much of a text shows how it is written.
const HEAD_BYTES: usize = 4 << 20;
const PART_BYTES: usize = 256 << 10;
/// So many bytes show the kind of a file.
const MAGIC_BYTES: usize = 5;
const GZIP: &[u8] = &[0x1f, 0x8b];

type Stream = Box<dyn Read + Send>;

/// What a file holds, as text.
pub struct Source {
    text: Stream,
    /// The first bytes of the text.
    head: Vec<u8>,
    is_whole: bool,
    /// Its length, if known.
    pub bytes: Option<u64>,
    /// What it was made of, if that is no text.
    pub origin: Option<String>,
}

/// What a file holds, once it is unpacked.
pub enum SourceContent {
    /// With its length, if known.
    Text(Stream, Option<u64>),
    Workbook(Workbook),
    Parquet(ParquetRows),
}

/// A file that was opened.
pub struct OpenFile {
    name: String,
    input: Stream,
    /// The same, if it can be read in any order.
    on_disk: Option<File>,
    bytes: Option<u64>,
    /// When it was last changed, Unix nanoseconds; `None`: it is a stream.
    pub changed_ns: Option<i64>,
}

impl OpenFile {
    pub fn open(file: &Path) -> Result<Self, CommandFailure> {
        if file.as_os_str() == "-" {
            if io::stdin().is_terminal() {
                eprintln!("reading rows from the terminal; end with Ctrl-D");
            }
            let input = Box::new(io::stdin());
            return Ok(Self { name: "stdin".into(), input, on_disk: None, bytes: None, changed_ns: None });
        }
        let name = file.display().to_string();
        let cannot = |error: io::Error| unreadable(&name, &error);
        let opened = File::open(file).map_err(cannot)?;
        let metadata = opened.metadata().map_err(cannot)?;
        if metadata.is_dir() {
            return Err(CommandFailure::failed(format!("{name} is a folder; name its files")));
        }
        let on_disk = metadata.is_file().then(|| opened.try_clone()).transpose().map_err(cannot)?;
        let bytes = metadata.is_file().then_some(metadata.len());
        let changed = metadata.modified().ok().filter(|_| metadata.is_file());
        let changed_ns = changed.map(|changed| DateTime::<Utc>::from(changed).timestamp_nanos_opt().unwrap_or(0));
        Ok(Self { name, input: Box::new(opened), on_disk, bytes, changed_ns })
    }

    /// Unpacks the file, and finds its kind by its first bytes. `sheets`: those that the user names.
    pub fn content(self, sheets: &[String]) -> Result<SourceContent, CommandFailure> {
        let Self { name, input, mut on_disk, mut bytes, .. } = self;
        let cannot = |error: &dyn ToString| unreadable(&name, error);
        let (mut start, mut input) = peek(input).map_err(|error| cannot(&error))?;
        if start.starts_with(GZIP) {
            (start, input) = peek(Box::new(MultiGzDecoder::new(input))).map_err(|error| cannot(&error))?;
            (on_disk, bytes) = (None, None);
        }
        let (is_workbook, is_parquet) = (packed(&start).is_some(), parquet::begins_like_parquet(&start));
        if start.starts_with(GZIP) {
            return Err(cannot(&"what it holds is compressed with gzip; unpack it first"));
        }
        if !is_workbook && !sheets.is_empty() {
            return Err(cannot(&"it is not a workbook, so it has no sheets: leave out --sheet"));
        }
        if !is_workbook && !is_parquet {
            return Ok(SourceContent::Text(input, bytes));
        }
        // Both kinds have their table of contents at the end.
        let file = on_disk.map_or_else(|| spool(input), Ok).map_err(|error| cannot(&error))?;
        let content = match is_parquet {
            true => {
                FileTrial::ParquetFooter.check(&file).and_then(|()| ParquetRows::open(file)).map(SourceContent::Parquet)
            }
            false => FileTrial::Workbook { sheets: sheets.to_vec() }
                .check(&file)
                .and_then(|()| Workbook::open(file))
                .map(SourceContent::Workbook),
        };
        content.map_err(|error| cannot(&error))
    }

    /// The table's rows as text, and what that text does not show.
    pub fn read(self, table: &Table, sheets: &[String]) -> Result<(Source, SourceNotes), CommandFailure> {
        let (name, is_stream) = (self.name.clone(), self.bytes.is_none());
        let cannot = |error: &dyn ToString| unreadable(&name, error);
        let mut notes = SourceNotes::new(if name == "stdin" { "-" } else { &name });
        let (input, bytes, origin): (Stream, _, _) = match self.content(sheets)? {
            SourceContent::Text(input, bytes) => (input, bytes, None),
            SourceContent::Workbook(book) => {
                let (text, origin) = sheets::as_csv(book, table, sheets, &mut notes).map_err(|error| cannot(&error))?;
                let bytes = text.metadata().map_err(|error| cannot(&error))?.len();
                (Box::new(text), Some(bytes), Some(origin))
            }
            SourceContent::Parquet(rows) => {
                let text = rows.into_csv(table, &mut notes).map_err(|error| cannot(&error))?;
                (Box::new(text), None, Some("Parquet".to_owned()))
            }
        };
        let is_enough = |head: &[u8]| is_stream && origin.is_none() && shows_rows(head, table);
        let (head, is_whole, text) = read_head(input, is_enough).map_err(|error| cannot(&error))?;
        Ok((Source { text, head, is_whole, bytes, origin }, notes))
    }
}

impl Source {
    pub fn head(&self) -> FileHead<'_> {
        FileHead { bytes: &self.head, is_whole: self.is_whole }
    }

    pub fn is_json(&self) -> bool {
        begins_like_json(&self.head)
    }

    /// What the user says of the file's forms, as far as it applies to the text.
    pub fn forms(&self, told: KnownForms) -> KnownForms {
        if self.origin.is_none() {
            return told;
        }
        if told.encoding.is_some_and(|encoding| encoding != UTF_8) {
            eprintln!("--encoding was not used: this kind of file says itself how its text is written");
        }
        KnownForms { encoding: Some(UTF_8), ..told }
    }

    pub fn into_text(self) -> Stream {
        self.text
    }
}

pub fn unreadable(name: &str, error: &dyn ToString) -> CommandFailure {
    CommandFailure::failed(format!("cannot read {name}: {}", error.to_string()))
}

/// The first few bytes, and a reader that begins with them again.
fn peek(mut input: Stream) -> io::Result<(Vec<u8>, Stream)> {
    let mut start = Vec::new();
    input.by_ref().take(MAGIC_BYTES as u64).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(input))))
}

/// Copies a stream to a file that is gone once it is closed.
fn spool(mut input: Stream) -> io::Result<File> {
    let mut file = temporary_file()?;
    io::copy(&mut input, &mut file)?;
    file.rewind()?;
    Ok(file)
}

fn temporary_file() -> io::Result<File> {
    tempfile::tempfile().map_err(|error| {
        io::Error::other(format!("no temporary file can be made ({error}); name another folder in TMPDIR"))
    })
}

/// The first part of a text, whether it is all, and a reader that begins with it again.
fn read_head(mut input: Stream, is_enough: impl Fn(&[u8]) -> bool) -> io::Result<(Vec<u8>, bool, Stream)> {
    let (mut head, mut part) = (Vec::new(), vec![0; PART_BYTES]);
    let is_whole = loop {
        match input.read(&mut part) {
            Ok(0) => break true,
            Ok(read) => head.extend_from_slice(&part[..read]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        if head.len() >= HEAD_BYTES || is_enough(&head) {
            break false;
        }
    };
    Ok((head.clone(), is_whole, Box::new(Cursor::new(head).chain(input))))
}

/// Whether a head has a header and a row, or a JSON object. More may come late: a pipe can be a stream of live rows.
fn shows_rows(head: &[u8], table: &Table) -> bool {
    let lines = head.iter().filter(|byte| matches!(byte, b'\n' | b'\r')).count();
    if begins_like_json(head) {
        return lines > 0;
    }
    let form = FileForm::find(FileHead { bytes: head, is_whole: false }, table, &KnownForms::default());
    let is_named = |column: &Column| column.nullable || form.names.iter().any(|name| column.fits(name).is_some());
    lines > form.header_line && table.columns.iter().all(is_named)
}

/// No CSV begins so.
pub fn begins_like_json(head: &[u8]) -> bool {
    let text = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head).trim_ascii_start();
    text.starts_with(b"{") || text.starts_with(b"[")
}
