//! A note: what a right number means, if it is easily misread. What makes a number wrong is a doubt. Pure.
//!
//! Invariant: logic looks at its kind, never at its wording.

use std::ops::Deref;

use serde::{Serialize, Serializer};

use crate::named_data::NamedData;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnswerNote {
    pub text: String,
    pub kind: NoteKind,
    pub names: NamedData,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoteKind {
    Plain,
    /// Amounts may be in several currencies.
    MixedCurrencies,
    /// An aggregate has met several currencies. A plain query may mean to; for a measure it is a doubt.
    AddedCurrencies,
    /// It ends with a query over rows, which a caller with a list may not run.
    AdvisesRows {
        without_advice: String,
    },
    /// Only this note tells that an exact answer lacks the days which are not kept, so every caller gets it.
    DaysNotKept {
        without_name: String,
    },
}

impl NoteKind {
    pub fn is_about_currencies(&self) -> bool {
        matches!(self, Self::MixedCurrencies | Self::AddedCurrencies)
    }
}

impl AnswerNote {
    pub fn new(text: impl Into<String>, names: NamedData) -> Self {
        Self { text: text.into(), kind: NoteKind::Plain, names }
    }

    pub fn of_kind(self, kind: NoteKind) -> Self {
        Self { kind, ..self }
    }
}

impl Deref for AnswerNote {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl PartialEq<&str> for AnswerNote {
    fn eq(&self, text: &&str) -> bool {
        self.text == *text
    }
}

impl Serialize for AnswerNote {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}
