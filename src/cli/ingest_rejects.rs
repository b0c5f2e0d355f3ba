//! `--skip-bad`: takes rows that cannot be read out of the requests, and keeps them in a file, each with the reason.
//!
//! Invariant: the same file gives the same requests, so a second run counts nothing twice. Lines keep their numbers. The file of
//! refused rows can be repaired and loaded.

use std::fs::{File, Metadata};
use std::io::{BufWriter, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use holdfast_gate::parse::row_error::RowError;

use super::cut::{Cut, CutLimits, Cutter, RowFormat};
use super::failure::CommandFailure;
use super::ingest_check::RowCheck;

/// The column that says why a row was refused.
const REASON: &str = "_refused";

pub struct Rejects {
    format: RowFormat,
    path: PathBuf,
    file: BufWriter<File>,
    pub rows: u64,
}

impl Rejects {
    /// `loaded`: the file that the rows are from.
    pub fn create(path: &Path, loaded: &Path, format: RowFormat) -> Result<Self, CommandFailure> {
        let identity = |path: &Path| path.metadata().ok().filter(Metadata::is_file).map(|it| (it.dev(), it.ino()));
        let loaded = if loaded == Path::new("-") { Path::new("/dev/stdin") } else { loaded };
        if identity(path).is_some_and(|it| Some(it) == identity(loaded)) {
            let path = path.display();
            return Err(CommandFailure::failed(format!(
                "--skip-bad would overwrite {path}, which is being loaded; name another file"
            )));
        }
        let file = File::create(path);
        let file = file.map_err(|error| CommandFailure::failed(format!("cannot write {}: {error}", path.display())))?;
        Ok(Self { format, path: path.to_owned(), file: BufWriter::new(file), rows: 0 })
    }

    /// The request without the rows that the server would refuse. `None`: no row is left.
    pub fn take_from(&mut self, mut cut: Cut, check: &mut RowCheck) -> Result<Option<Cut>, CommandFailure> {
        if check.read(&cut.body).is_ok() {
            return Ok(Some(cut));
        }
        let header = cut.body.slice(..cut.body.len() - cut.input_bytes);
        if self.format == RowFormat::Csv {
            // If the header is at fault, no row can be read.
            check.read(&header).map_err(|error| CommandFailure::failed(error.to_string()))?;
        }
        let limits = CutLimits { rows: 1, bytes: usize::MAX, row_bytes: usize::MAX };
        let mut cutter = Cutter::new(self.format, limits);
        let failed = |error: super::cut::CutError| CommandFailure::failed(error.to_string());
        let mut rows = cutter.push(&cut.body).map_err(failed)?;
        rows.extend(cutter.finish().map_err(failed)?);
        let mut body = header.to_vec();
        cut.rows = 0;
        for row in rows {
            let text = &row.body[row.body.len() - row.input_bytes..];
            match check.read(&row.body) {
                // Totals are left out only at the end of a file.
                Ok(parsed) if parsed.left_out.totals.is_none() => {
                    body.extend_from_slice(text);
                    cut.rows += 1;
                }
                refused => {
                    let mut error = refused.err().unwrap_or_else(|| RowError::new(row.first_line(), "a row of totals"));
                    // Its lines stay, so that those of other rows are the file's.
                    body.extend(text.iter().filter(|byte| **byte == b'\n'));
                    error.line = cut.input_line(row.input_line(error.line));
                    self.write(&header, text, &error)?;
                }
            }
        }
        cut.body = body.into();
        Ok((cut.rows > 0).then_some(cut))
    }

    pub fn write(&mut self, header: &[u8], row: &[u8], error: &RowError) -> Result<(), CommandFailure> {
        let (header, row) = (header.trim_ascii(), row.trim_ascii());
        let written = match self.format {
            RowFormat::Csv => {
                let reason = error.to_string().replace('"', "\"\"");
                let head =
                    if self.rows == 0 { [header, format!(",{REASON}\n").as_bytes()].concat() } else { Vec::new() };
                self.file.write_all(&[&head, row, format!(",\"{reason}\"\n").as_bytes()].concat())
            }
            RowFormat::Ndjson => {
                let reason = serde_json::Value::from(error.to_string());
                let rest = row.strip_prefix(b"{").unwrap_or(row);
                self.file.write_all(&[format!("{{\"{REASON}\":{reason},").as_bytes(), rest, b"\n"].concat())
            }
        };
        self.rows += 1;
        written.map_err(|error| self.unwritten(&error))
    }

    pub fn finish(&mut self) -> Result<(), CommandFailure> {
        self.file.flush().map_err(|error| self.unwritten(&error))
    }

    fn unwritten(&self, error: &std::io::Error) -> CommandFailure {
        CommandFailure::failed(format!("cannot write {}: {error}", self.path.display()))
    }
}
