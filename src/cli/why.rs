//! `holdfast why MEASURE`: which groups account for a measure's change between two spans.
//!
//! Invariant: if the answer is delayed or not exact, stderr says so. No value or label controls the terminal.

use clap::{Args, ValueEnum};
use serde::Deserialize;
use serde_json::Value;

use super::Outcome;
use super::client::ServerAddress;
use super::failure::CommandFailure;
use super::figures::{AnswerDays, FiguresQuality, SpanArgs, one_line};
use super::output::{print, print_data};
use super::table::{Align, render};

/// Show why a measure changed, e.g. `holdfast why revenue --key 42 --span 7d`.
#[derive(Debug, Args)]
pub struct WhyArgs {
    /// A name from [measure], or METRIC.AGGREGATE.
    measure: String,
    #[command(flatten)]
    span: SpanArgs,
    /// Look for causes in this column. Repeat it for several.
    #[arg(long, value_name = "COLUMN")]
    by: Vec<String>,
    /// Count only rows with this value, e.g. channel:app; without a colon, null. Repeat it for several.
    #[arg(long = "filter", value_name = "COLUMN:VALUE")]
    filters: Vec<String>,
    /// Read only this partition key. Repeat it for several.
    #[arg(long = "key", value_name = "KEY", allow_negative_numbers = true)]
    keys: Vec<String>,
    /// Which currency, if several are shown apart.
    #[arg(long)]
    currency: Option<String>,
    /// Convert amounts to this currency, by [money] rates.
    #[arg(long, value_name = "CURRENCY")]
    to_currency: Option<String>,
    /// Use this dashboard's columns, and the right to read it.
    #[arg(long, value_name = "NAME")]
    dashboard: Option<String>,
    /// The language of labels, e.g. zh.
    #[arg(long, value_name = "LANGUAGE")]
    lang: Option<String>,
    #[arg(long, short, default_value = "table")]
    output: WhyOutput,
    #[command(flatten)]
    server: ServerAddress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum WhyOutput {
    Table,
    Json,
}

#[derive(Debug, Deserialize)]
struct Answer {
    measure: Measure,
    currency: Option<String>,
    #[serde(flatten)]
    days: AnswerDays,
    #[serde(flatten)]
    total: Part,
    causes: Vec<Part>,
    rest: Part,
    #[serde(default)]
    shared: bool,
    quality: FiguresQuality,
}

#[derive(Debug, Deserialize)]
struct Measure {
    label: String,
    unit: Option<String>,
}

/// A cause, the rest, or the total.
#[derive(Debug, Deserialize)]
struct Part {
    #[serde(default)]
    groups: Vec<Group>,
    before: Option<String>,
    after: Option<String>,
    change: Option<String>,
    mix: Option<String>,
    rate: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Group {
    name: String,
    value: Value,
    value_label: Option<String>,
}

impl WhyArgs {
    pub async fn run(self) -> Outcome {
        let client = self.server.connect()?;
        let response = client.send(client.get(&self.path())).await?;
        let text = response.text().await.map_err(|error| client.unreachable(&error))?;
        let answer: Answer = serde_json::from_str(&text)
            .map_err(|error| CommandFailure::failed(format!("the server's answer cannot be read: {error}")))?;
        match self.output {
            WhyOutput::Json => print_data(&(text.trim_end().to_owned() + "\n"))?,
            WhyOutput::Table => print(format!("{}\n\n{}", one_line(&heading(&answer)), table(&answer)))?,
        }
        for note in notes(&answer) {
            eprintln!("{}", one_line(&note));
        }
        Ok(())
    }

    fn path(&self) -> String {
        let span = self.span.parameters().map(|(name, value)| (name, value.as_slice()));
        let own: [(&str, &[String]); 7] = [
            ("by", &self.by),
            ("filter", &self.filters),
            ("key", &self.keys),
            ("currency", self.currency.as_slice()),
            ("to_currency", self.to_currency.as_slice()),
            ("dashboard", self.dashboard.as_slice()),
            ("lang", self.lang.as_slice()),
        ];
        let parameters = [("measure", std::slice::from_ref(&self.measure))].into_iter().chain(span).chain(own);
        let mut pairs = Vec::new();
        for (name, values) in parameters {
            pairs.extend(values.iter().map(|value| format!("{name}={}", encoded(value))));
        }
        format!("/api/v1/why?{}", pairs.join("&"))
    }
}

fn encoded(value: &str) -> String {
    let encode = |byte: u8| match byte {
        b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' | b'-' | b'_' | b'.' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    value.bytes().map(encode).collect()
}

fn heading(answer: &Answer) -> String {
    let Answer { measure, currency, days, .. } = answer;
    let unit = currency.as_ref().or(measure.unit.as_ref()).map(|unit| format!(" in {unit}")).unwrap_or_default();
    format!("{}{unit}: {days}", measure.label)
}

fn table(answer: &Answer) -> String {
    let numbers = &["before", "after", "change", "mix", "rate"][..if answer.rest.mix.is_some() { 5 } else { 3 }];
    let mut headings = vec![("cause".to_owned(), Align::Left)];
    headings.extend(numbers.iter().map(|name| ((*name).to_owned(), Align::Right)));
    let row = |name: String, part: &Part| {
        let values = [&part.before, &part.after].map(|value| value.clone().unwrap_or_default());
        let changes =
            [&part.change, &part.mix, &part.rate].map(|change| change.as_deref().map(signed).unwrap_or_default());
        [name].into_iter().chain(values).chain(changes).take(headings.len()).collect::<Vec<_>>()
    };
    let name = |cause: &Part| cause.groups.iter().map(group).collect::<Vec<_>>().join(" and ");
    let mut rows: Vec<Vec<String>> = answer.causes.iter().map(|cause| row(name(cause), cause)).collect();
    rows.extend([row("rest".into(), &answer.rest), row("total".into(), &answer.total)]);
    render(&headings, &rows)
}

fn signed(number: &str) -> String {
    let is_positive = !number.starts_with('-') && number.contains(|digit| matches!(digit, '1'..='9'));
    if is_positive { format!("+{number}") } else { number.to_owned() }
}

fn group(group: &Group) -> String {
    let value = match &group.value {
        Value::Null => return format!("{} is null", group.name),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    match group.value_label.as_ref().filter(|label| **label != value) {
        Some(label) => format!("{} = {value} ({label})", group.name),
        None => format!("{} = {value}", group.name),
    }
}

/// What is to be known of the numbers, and why they are not exact.
fn notes(answer: &Answer) -> Vec<String> {
    let mut notes = Vec::new();
    // Different values of one column have no row in common.
    let may_overlap =
        |pair: &[Part]| !pair[0].groups.iter().map(|it| &it.name).eq(pair[1].groups.iter().map(|it| &it.name));
    if answer.causes.windows(2).any(may_overlap) {
        notes.push("note: a cause leaves out the rows of the causes before it".to_owned());
    }
    if answer.shared {
        notes.push("note: a distinct value that is in several groups counts in each in part".to_owned());
    }
    notes.extend(answer.quality.notes());
    notes
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        why: WhyArgs,
    }

    fn answer(label: &str) -> Answer {
        let groups = json!([{"name": "product", "value": "7", "value_label": label}, {"name": "state", "value": null}]);
        let doubts = json!([{"kind": "missing", "from": "2026-12-30T10:00:00Z", "to": null}]);
        let answer = json!({
            "measure": {"label": label}, "currency": "BRL", "from": "2026-12-31", "to": "2026-12-31",
            "previous": {"from": "2026-12-30", "to": "2026-12-30", "until": "2026-12-30T11:00"},
            "before": "10.00", "after": "12.50", "change": "2.50",
            "causes": [{"groups": groups, "before": null, "after": "30.00", "change": "3.00", "mix": "3.00", "rate": "0.00"}],
            "rest": {"change": "-0.50", "mix": "0.10", "rate": "-0.60"},
            "quality": {"exact": false, "as_of": null, "delayed": false, "fallback": false, "doubts": doubts},
        });
        serde_json::from_value(answer).expect("an answer")
    }

    #[test]
    fn flags_become_parameters_whatever_their_text() {
        let path = |flags: &[&str]| Command::try_parse_from([&["why", "a.b"], flags].concat()).map(|it| it.why.path());
        assert_eq!(
            path(&["--key", "-1", "--key", "x&by=é", "--span", "7d"]).expect("valid flags"),
            "/api/v1/why?measure=a.b&span=7d&key=-1&key=x%26by%3D%C3%A9"
        );
        assert!(path(&["--from", "2026-12-01"]).is_err());
    }

    #[test]
    fn a_ratio_shows_mix_and_rate_and_its_doubts() {
        let answer = answer("Kite");
        assert_eq!(heading(&answer), "Kite in BRL: 2026-12-31, compared with 2026-12-30 (until 2026-12-30T11:00)");
        let lines: Vec<String> =
            table(&answer).lines().map(|it| it.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(lines[0], "cause before after change mix rate");
        let cause = "product = 7 (Kite) and state is null 30.00 +3.00 +3.00 0.00";
        assert_eq!(lines[2..], [cause, "rest -0.50 +0.10 -0.60", "total 10.00 12.50 +2.50"]);
        assert_eq!(notes(&answer), ["not exact", "  changes are missing from 2026-12-30T10:00:00Z"]);
    }

    #[test]
    fn a_label_does_not_control_the_terminal() {
        let answer = answer("\u{1b}[2J\rtotal");
        for shown in [one_line(&heading(&answer)), table(&answer)] {
            assert!(shown.contains("\\u001b[2J total") && !shown.contains(['\u{1b}', '\r']), "{shown}");
        }
    }
}
