//! Errors in the configuration, with their place.
//!
//! Invariant: an error in a file shows the line with a caret under the mistake. An error in an environment variable or
//! a flag names it.

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use thiserror::Error;

/// A key or an index on the way to a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathStep {
    Key(String),
    Index(usize),
}

/// The path to a value, such as `tiers.kv.kind`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Path(pub Vec<PathStep>);

/// The path with these keys.
pub fn path<const N: usize>(keys: [&str; N]) -> Path {
    Path(keys.map(|key| PathStep::Key(key.to_owned())).into())
}

impl From<&serde_path_to_error::Path> for Path {
    fn from(path: &serde_path_to_error::Path) -> Self {
        use serde_path_to_error::Segment;
        let step = |segment: &Segment| match segment {
            Segment::Seq { index } => Some(PathStep::Index(*index)),
            Segment::Map { key } => Some(PathStep::Key(key.clone())),
            Segment::Enum { .. } | Segment::Unknown => None,
        };
        Self(path.iter().map_while(step).collect())
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, step) in self.0.iter().enumerate() {
            match step {
                PathStep::Key(key) if index > 0 => write!(f, ".{key}")?,
                PathStep::Key(key) => f.write_str(key)?,
                // Indexes start at one for people.
                PathStep::Index(index) => write!(f, "[{}]", index + 1)?,
            }
        }
        Ok(())
    }
}

/// The layer of a wrong value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ValueOrigin {
    /// A position in a file. `drawing` shows the line with a caret.
    File { name: String, line: usize, column: usize, drawing: String },
    /// An environment variable or a flag.
    Outside(String),
}

/// Why the configuration cannot be used.
#[derive(Debug, Error)]
pub enum ConfigError {
    #[error("cannot read {}: {source}", file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("{}", show(origin, message))]
    Invalid { origin: ValueOrigin, message: String },
}

impl ConfigError {
    /// Takes out the lines that show the place in the file. They may have a secret, so they are not for a log.
    pub fn take_drawing(&mut self) -> Option<String> {
        let Self::Invalid { origin: ValueOrigin::File { drawing, .. }, .. } = self else { return None };
        Some(std::mem::take(drawing))
    }
}

fn show(origin: &ValueOrigin, message: &str) -> String {
    match origin {
        ValueOrigin::File { name, line, column, drawing } => {
            format!("{name}:{line}:{column}: {message}\n{drawing}").trim_end().to_owned()
        }
        ValueOrigin::Outside(name) => format!("{name}: {message}"),
    }
}

impl ValueOrigin {
    /// The position of `span` in `text`.
    pub fn in_file(name: &str, text: &str, span: Range<usize>) -> Self {
        let start = floor_char(text, span.start);
        let line_start = text[..start].rfind('\n').map_or(0, |newline| newline + 1);
        let line_end = text[start..].find('\n').map_or(text.len(), |newline| start + newline);
        let content = text[line_start..line_end].trim_end_matches('\r');
        let line = text[..line_start].bytes().filter(|byte| *byte == b'\n').count() + 1;
        let before = text[line_start..start].chars().count();
        let end = floor_char(text, span.end.min(line_start + content.len())).max(start);
        let carets = "^".repeat(text[start..end].chars().count().max(1));
        let number = line.to_string();
        let gutter = " ".repeat(number.len());
        // Keeps tabs, so that the caret is under the text in any terminal.
        let blank: String = text[line_start..start].chars().map(|c| if c == '\t' { '\t' } else { ' ' }).collect();
        let drawing = format!("{gutter} |\n{number} | {content}\n{gutter} | {blank}{carets}");
        Self::File { name: name.to_owned(), line, column: before + 1, drawing }
    }
}

/// The start of the character at `index`.
fn floor_char(text: &str, index: usize) -> usize {
    let mut index = index.min(text.len());
    while !text.is_char_boundary(index) {
        index -= 1;
    }
    index
}
