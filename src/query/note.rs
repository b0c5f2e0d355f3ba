//! A note: what a right number means, if it is easily misread. What makes a number wrong is a doubt. Pure.
//!
//! Invariant: logic looks at its kind, never at its wording.

use std::ops::Deref;

use serde::{Serialize, Serializer};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnswerNote {
    pub text: String,
    pub kind: NoteKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoteKind {
    Plain,
    /// Amounts are, or may be, in several currencies.
    MixedCurrencies,
    /// It ends with a query over rows, which a caller with a list may not run.
    AdvisesRows {
        without_advice: String,
    },
    /// Only this note tells that an exact answer lacks the days which are not kept, so every caller gets it.
    DaysNotKept {
        without_name: String,
    },
}

impl<T: Into<String>> From<T> for AnswerNote {
    fn from(text: T) -> Self {
        Self { text: text.into(), kind: NoteKind::Plain }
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
