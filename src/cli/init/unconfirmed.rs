//! Why a dashboard may not show what its user means, and how `init` and the dashboard say so. Pure.
//!
//! Invariant: a dashboard has a warning as its heading exactly if `init` prints a line that begins with `unsure:`.

use super::dashboard::Wording;
use super::unsure::UnsureGuess;

const GUESSED: Wording = ("Unconfirmed: what counts as revenue here is a guess", "未确认：此处销售额的定义是推测的");
const MAY_DIFFER: Wording =
    ("Unconfirmed: these figures may differ from the database's", "未确认：这些数字可能与数据库的结果不同");

#[derive(Debug, Default)]
pub struct UnconfirmedParts {
    guesses: Vec<UnsureGuess>,
    /// Where holdfast may compute something else than the database. Each once.
    differences: Vec<String>,
}

impl UnconfirmedParts {
    pub fn new(guesses: Vec<UnsureGuess>) -> Self {
        Self { guesses, differences: Vec::new() }
    }

    pub fn add_differences(&mut self, all: impl IntoIterator<Item = String>) {
        for difference in all {
            if !self.differences.contains(&difference) {
                self.differences.push(difference);
            }
        }
    }

    pub fn heading(&self) -> Option<Wording> {
        let guessed = (!self.guesses.is_empty()).then_some(GUESSED);
        guessed.or((!self.differences.is_empty()).then_some(MAY_DIFFER))
    }

    pub fn lines(&self) -> String {
        let way_out = match self.heading() {
            None => return String::new(),
            Some(GUESSED) => "until you remove that line from its tiles",
            Some(_) => {
                "until you remove that line from its tiles. Check first with `holdfast prove` whether your rows are affected"
            }
        };
        let guess = |UnsureGuess { flag, reason }: &UnsureGuess| {
            format!("{reason}; {} names {}", flag.name(), flag.names_what())
        };
        let all = self.guesses.iter().map(guess).chain(self.differences.iter().cloned());
        let lines: String = all.map(|text| format!("unsure: {text}\n")).collect();
        format!("\n{lines}The dashboard says that it is unconfirmed, {way_out}.\n")
    }
}
