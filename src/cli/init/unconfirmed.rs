//! Why a dashboard may not show what its user means, and how `init` and the dashboard say so. Pure.
//!
//! Invariant: a dashboard has a mark exactly if `init` prints a line that begins with `unsure:`.

use super::dashboard::Wording;
use super::unsure::UnsureGuess;

const GUESSED: Wording = ("Unconfirmed: what counts as revenue here is a guess", "未确认：此处销售额的定义是推测的");
const MAY_DIFFER: Wording =
    ("Unconfirmed: these figures may differ from the database's", "未确认：这些数字可能与数据库的结果不同");

/// How a configuration says that it is unconfirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnconfirmedMark {
    /// Of the dashboard. Its answers stay exact.
    Heading(Wording),
    /// `unconfirmed = true` on the view of the sales, so that no answer over them is exact.
    Rows,
}

impl UnconfirmedMark {
    pub fn heading(self) -> Option<Wording> {
        if let Self::Heading(wording) = self { Some(wording) } else { None }
    }
}

#[derive(Debug, Default)]
pub struct UnconfirmedParts {
    guesses: Vec<UnsureGuess>,
    /// Each once.
    warnings: Vec<String>,
    /// holdfast may count other sales or amounts than the user's own query does.
    may_miscount: bool,
}

impl UnconfirmedParts {
    pub fn new(guesses: Vec<UnsureGuess>) -> Self {
        Self { guesses, ..Self::default() }
    }

    /// Of what leaves answers exact.
    pub fn add_warnings(&mut self, all: impl IntoIterator<Item = String>) {
        for warning in all {
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
    }

    /// From the user's own query.
    pub fn add_differences(&mut self, all: Vec<String>) {
        self.may_miscount |= !all.is_empty();
        self.add_warnings(all);
    }

    pub fn mark(&self) -> Option<UnconfirmedMark> {
        match self {
            _ if self.may_miscount => Some(UnconfirmedMark::Rows),
            _ if !self.guesses.is_empty() => Some(UnconfirmedMark::Heading(GUESSED)),
            _ => (!self.warnings.is_empty()).then_some(UnconfirmedMark::Heading(MAY_DIFFER)),
        }
    }

    pub fn lines(&self) -> String {
        const HEADING: &str = "The dashboard says that it is unconfirmed, until you remove that line from its tiles.";
        const CHECK: &str = "Check first with `holdfast prove` whether your rows are affected.";
        let way_out = match self.mark() {
            None => return String::new(),
            Some(UnconfirmedMark::Heading(GUESSED)) => HEADING.to_owned(),
            Some(UnconfirmedMark::Heading(_)) => format!("{HEADING} {CHECK}"),
            Some(UnconfirmedMark::Rows) => {
                format!("These figures are not exact until you remove the line `unconfirmed = true`. {CHECK}")
            }
        };
        let guess = |UnsureGuess { flag, reason }: &UnsureGuess| {
            format!("{reason}; {} names {}", flag.name(), flag.names_what())
        };
        let all = self.guesses.iter().map(guess).chain(self.warnings.iter().cloned());
        let lines: String = all.map(|text| format!("unsure: {text}\n")).collect();
        format!("\n{lines}{way_out}\n")
    }
}
