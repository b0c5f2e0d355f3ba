//! What a note or a doubt names in its text. That decides which callers may read the text. Pure.
//!
//! Invariant: whoever makes a text says this. Nobody searches the text for names.

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamedData {
    /// Only what the caller has written, or may read in any case.
    Nothing,
    /// This table, metric table or view, and perhaps its columns.
    Table(String),
    /// It was made elsewhere, and may name anything.
    Unknown,
}

impl NamedData {
    pub fn table(name: &str) -> Self {
        Self::Table(name.to_owned())
    }
}
