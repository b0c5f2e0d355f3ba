//! What `holdfast measure` and `holdfast why` have in common: the flags of a span, and the words for an answer's days and quality.
//!
//! Invariant: an answer that is delayed or not exact has a note. No text from a server controls the terminal.

use std::fmt;

use clap::Args;
use serde::Deserialize;

use super::output::visible;

#[derive(Debug, Args)]
pub struct SpanArgs {
    /// today, yesterday, the last days, e.g. 7d, or this_month, last_year and the like [default: 30d].
    #[arg(long, conflicts_with_all = ["from", "to"])]
    span: Option<String>,
    /// The span's first day, e.g. 2026-11-01.
    #[arg(long, value_name = "DAY", requires = "to")]
    from: Option<String>,
    /// The span's last day.
    #[arg(long, value_name = "DAY", requires = "from")]
    to: Option<String>,
    /// Compare with the previous span, the same weekdays before it, or the year before [default for `why`: previous].
    #[arg(long, value_parser = ["previous", "weekdays", "year"], conflicts_with = "previous_from")]
    compare: Option<String>,
    /// The merchant's time zone, e.g. Europe/Berlin.
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// The first day of the span to compare with.
    #[arg(long, value_name = "DAY", requires = "previous_to")]
    previous_from: Option<String>,
    /// The last day of the span to compare with.
    #[arg(long, value_name = "DAY", requires = "previous_from")]
    previous_to: Option<String>,
}

impl SpanArgs {
    /// By their names in the API.
    pub fn parameters(&self) -> [(&'static str, &Option<String>); 7] {
        [
            ("span", &self.span),
            ("from", &self.from),
            ("to", &self.to),
            ("compare", &self.compare),
            ("timezone", &self.timezone),
            ("previous_from", &self.previous_from),
            ("previous_to", &self.previous_to),
        ]
    }
}

#[derive(Debug, Deserialize)]
pub struct AnswerDays {
    from: String,
    to: String,
    #[serde(default)]
    in_progress: bool,
    pub until: Option<String>,
    pub previous: Option<PreviousDays>,
}

#[derive(Debug, Deserialize)]
pub struct PreviousDays {
    from: String,
    to: String,
    until: Option<String>,
}

impl fmt::Display for AnswerDays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let days = |from: &str, to: &str| if from == to { from.to_owned() } else { format!("{from} to {to}") };
        let cut = |until: &Option<String>| until.as_ref().map(|until| format!(" (until {until})"));
        let unfinished = if self.in_progress { " (not over yet)" } else { "" };
        write!(f, "{}{}", days(&self.from, &self.to), cut(&self.until).unwrap_or(unfinished.into()))?;
        let Some(PreviousDays { from, to, until }) = &self.previous else { return Ok(()) };
        write!(f, ", compared with {}{}", days(from, to), cut(until).unwrap_or_default())
    }
}

#[derive(Debug, Deserialize)]
pub struct FiguresQuality {
    exact: bool,
    as_of: Option<String>,
    delayed: bool,
    fallback: bool,
    doubts: Vec<Doubt>,
}

#[derive(Debug, Deserialize)]
struct Doubt {
    kind: String,
    from: Option<String>,
    to: Option<String>,
}

impl FiguresQuality {
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.fallback {
            let how = if self.exact { "exact, though " } else { "" };
            notes.push(format!("{how}a tier is not in normal use; `holdfast status` says which"));
        }
        let as_of = self.as_of.as_ref().map(|as_of| format!(", as of {as_of}")).unwrap_or_default();
        if !self.exact {
            notes.push(format!("not exact{as_of}"));
        } else if self.delayed {
            notes.push(format!("old: exact{as_of}; later rows may be missing. `holdfast status` says why"));
        }
        notes.extend(self.doubts.iter().map(doubt));
        notes
    }
}

fn doubt(doubt: &Doubt) -> String {
    let what = match &*doubt.kind {
        "missing" => "changes are missing",
        "building" => "numbers are still being built",
        "unavailable" => "data is unavailable",
        "not_kept" => "data is no longer kept",
        "no_rate" => "an exchange rate is missing",
        "names" => "names may be out of date",
        "currencies" => "amounts in different currencies are added up",
        "clocks" => "some days go by another time zone; give the merchant's with --timezone, and its metrics zone_by",
        "ambiguous" => "the measure's definition can be read in two ways; see `holdfast config check`",
        "unconfirmed" => "a view is marked unconfirmed; see `holdfast doubts unconfirmed`",
        other => other,
    };
    let end =
        |word: &str, time: &Option<String>| time.as_ref().map(|time| format!(" {word} {time}")).unwrap_or_default();
    format!("  {what}{}{}", end("from", &doubt.from), end("until", &doubt.to))
}

pub fn one_line(text: &str) -> String {
    visible(&text.replace(['\n', '\r', '\t'], " ")).into_owned()
}
