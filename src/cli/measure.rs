//! `holdfast measure NAME…`: measures by groups, filters and a span, without SQL.
//!
//! Invariant: if the answer is delayed, not exact or cut short, stderr says so.

use std::collections::BTreeMap;

use clap::Args;
use reqwest::header::ACCEPT;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Outcome;
use super::client::{Client, ServerAddress};
use super::failure::{CommandFailure, Exit};
use super::figures::{AnswerDays, FiguresQuality, SpanArgs, one_line};
use super::output::{print, print_data};
use super::query::QueryOutput;
use super::table::{Align, render};

/// Show measures, e.g. `holdfast measure gmv.gmv --by channel --span this_month --compare year`.
#[derive(Debug, Args)]
pub struct MeasureArgs {
    /// Names from [measure], or METRIC.AGGREGATE. Without one, all are listed.
    measures: Vec<String>,
    /// A row for each value of this column. Repeat it for several.
    #[arg(long, value_name = "COLUMN", requires = "measures")]
    by: Vec<String>,
    /// A row for each window of this length.
    #[arg(long, value_parser = ["minute", "hour", "day", "week", "month"], requires = "measures")]
    grain: Option<String>,
    /// Count only rows with this value, e.g. channel:app; without a colon, null. Repeat it for several.
    #[arg(long = "filter", value_name = "COLUMN:VALUE", requires = "measures")]
    filters: Vec<String>,
    #[command(flatten)]
    span: SpanArgs,
    /// Convert amounts to this currency, by [money] rates.
    #[arg(long, requires = "measures")]
    currency: Option<String>,
    /// Read only this partition key. Repeat it for several.
    #[arg(long = "key", value_name = "KEY", allow_negative_numbers = true, requires = "measures")]
    keys: Vec<String>,
    /// A measure, a column or `window`; with - before it, the largest comes first. Repeat it for several.
    #[arg(long, value_name = "NAME", allow_hyphen_values = true, requires = "measures")]
    order: Vec<String>,
    /// At most so many rows [default: 1000].
    #[arg(long, requires = "measures")]
    limit: Option<u32>,
    /// The language of labels, e.g. zh.
    #[arg(long, value_name = "LANGUAGE", requires = "measures")]
    lang: Option<String>,
    #[arg(long, short, default_value = "table")]
    output: QueryOutput,
    #[command(flatten)]
    server: ServerAddress,
}

#[derive(Debug, Deserialize)]
struct Answer {
    #[serde(flatten)]
    days: AnswerDays,
    grain: Option<String>,
    by: Vec<Named>,
    measures: Vec<Named>,
    rows: Vec<Row>,
    row_count: usize,
    quality: FiguresQuality,
}

#[derive(Debug, Deserialize)]
struct Named {
    name: String,
}

#[derive(Debug, Deserialize)]
struct Row {
    window: Option<String>,
    groups: Vec<Group>,
    values: Vec<Cell>,
}

#[derive(Debug, Deserialize)]
struct Group {
    value: Option<String>,
    label: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Cell {
    currency: Option<String>,
    value: Option<String>,
    compared: Option<String>,
    previous: Option<String>,
}

#[derive(Debug, Deserialize)]
struct List {
    measures: Vec<Listed>,
}

#[derive(Debug, Deserialize)]
struct Listed {
    name: String,
    label: String,
    columns: Vec<Named>,
}

fn parsed<T: DeserializeOwned>(text: &str) -> Result<T, CommandFailure> {
    serde_json::from_str(text)
        .map_err(|error| CommandFailure::failed(format!("the server's answer cannot be read: {error}")))
}

impl MeasureArgs {
    pub async fn run(self) -> Outcome {
        let client = self.server.connect()?;
        if self.measures.is_empty() {
            return self.list(&client).await;
        }
        let accept = if self.output == QueryOutput::Csv { "text/csv" } else { "application/json" };
        let response = client.send(client.post("/api/v1/measures").header(ACCEPT, accept).json(&self.body())).await?;
        let header = response.headers().get("Holdfast-Quality").and_then(|it| it.to_str().ok()).map(str::to_owned);
        let text = response.text().await.map_err(|error| client.unreachable(&error))?;
        let notes = match header {
            Some(quality) => print_data(&text).and_then(|()| parsed::<FiguresQuality>(&quality))?.notes(),
            None => {
                let answer: Answer = parsed(&text)?;
                match self.output {
                    QueryOutput::Table => {
                        print(format!("{}\n\n{}", one_line(&answer.days.to_string()), table(&answer)))?
                    }
                    _ => print_data(&(text.trim_end().to_owned() + "\n"))?,
                }
                notes(&answer)
            }
        };
        notes.iter().for_each(|note| eprintln!("{}", one_line(note)));
        Ok(())
    }

    async fn list(&self, client: &Client) -> Outcome {
        if self.output == QueryOutput::Csv || self.span.parameters().iter().any(|(_, value)| value.is_some()) {
            return Err(CommandFailure::new(Exit::Usage, "name a measure; `holdfast measure` alone lists them"));
        }
        let response = client.send(client.get("/api/v1/measures")).await?;
        let text = response.text().await.map_err(|error| client.unreachable(&error))?;
        if self.output == QueryOutput::Json {
            return print_data(&(text + "\n"));
        }
        let row =
            |it: Listed| vec![it.name, it.label, Vec::from_iter(it.columns.into_iter().map(|it| it.name)).join(", ")];
        let rows: Vec<_> = parsed::<List>(&text)?.measures.into_iter().map(row).collect();
        print(render(&["measure", "label", "columns"].map(|name| (name.to_owned(), Align::Left)), &rows))
    }

    fn body(&self) -> Value {
        let mut values = BTreeMap::<_, Vec<_>>::new();
        for filter in &self.filters {
            let (column, value) =
                filter.split_once(':').map_or((&**filter, None), |(column, value)| (column, Some(value)));
            values.entry(column).or_default().push(value);
        }
        let filters: Vec<_> =
            values.into_iter().map(|(column, values)| json!({ "column": column, "in": values })).collect();
        let mut body = json!({
            "measures": self.measures, "by": self.by, "grain": self.grain, "filters": filters,
            "currency": self.currency, "order": self.order, "limit": self.limit, "lang": self.lang,
        });
        self.span.parameters().into_iter().for_each(|(name, value)| body[name] = json!(value));
        if !self.keys.is_empty() {
            body["keys"] = json!(self.keys);
        }
        body
    }
}

fn table(answer: &Answer) -> String {
    // The value is that of the whole span, and only `compared` stops at `until`.
    let fields =
        [("", true), (" (compared)", answer.days.until.is_some()), (" (previous)", answer.days.previous.is_some())];
    let keys = answer.grain.iter().chain(answer.by.iter().map(|it| &it.name));
    let mut headings: Vec<_> = keys.map(|name| (name.clone(), Align::Left)).collect();
    for Named { name } in &answer.measures {
        headings.extend(fields.iter().filter(|it| it.1).map(|(field, _)| (format!("{name}{field}"), Align::Right)));
    }
    let group = |group: &Group| match (&group.value, &group.label) {
        (Some(value), Some(label)) if value != label => format!("{value} ({label})"),
        (value, _) => value.clone().unwrap_or_else(|| "null".into()),
    };
    let amounts = |cell: &Cell| {
        let code = cell.currency.as_ref().map(|code| format!(" {code}")).unwrap_or_default();
        let all = [&cell.value, &cell.compared, &cell.previous]
            .map(|it| it.as_ref().map_or("null".into(), |it| format!("{it}{code}")));
        all.into_iter().zip(fields).filter(|(_, (_, is_shown))| *is_shown).map(|(amount, _)| amount)
    };
    let row = |row: &Row| -> Vec<String> {
        row.window
            .iter()
            .cloned()
            .chain(row.groups.iter().map(group))
            .chain(row.values.iter().flat_map(amounts))
            .collect()
    };
    render(&headings, &answer.rows.iter().map(row).collect::<Vec<_>>())
}

fn notes(answer: &Answer) -> Vec<String> {
    let shown = answer.rows.len();
    let cut = (shown < answer.row_count).then(|| format!("{shown} of {} rows; raise --limit", answer.row_count));
    cut.into_iter().chain(answer.quality.notes()).collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        measure: MeasureArgs,
    }

    #[test]
    fn values_of_one_column_are_alternatives_and_no_key_means_all() {
        let flags = ["measure", "sales", "--filter", "a:x:y", "--filter", "a", "--order", "-sales"];
        let body = Command::try_parse_from(flags).expect("valid flags").measure.body();
        assert_eq!(body["filters"], json!([{ "column": "a", "in": ["x:y", null] }]));
        assert_eq!(body["order"], json!(["-sales"]));
        assert!(body.get("keys").is_none());
    }

    #[test]
    fn a_running_span_shows_what_is_compared_and_a_cut_answer_says_so() {
        let answer = json!({
            "from": "2026-12-01", "to": "2026-12-31", "until": "2026-12-09T00:00", "grain": null,
            "previous": {"from": "2026-11-01", "to": "2026-11-30", "until": "2026-11-09T00:00"},
            "by": [{"name": "product"}], "measures": [{"name": "sales"}], "row_count": 2,
            "rows": [{
                "groups": [{"value": "7", "label": "Kite"}],
                "values": [{"currency": "EUR", "value": "12.5", "compared": "10", "previous": null}],
            }],
            "quality": {"exact": true, "as_of": null, "delayed": false, "fallback": false, "doubts": []},
        });
        let answer: Answer = serde_json::from_value(answer).expect("an answer");
        let lines: Vec<String> =
            table(&answer).lines().map(|it| it.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(lines[0], "product sales sales (compared) sales (previous)");
        assert_eq!(lines[2], "7 (Kite) 12.5 EUR 10 EUR null");
        assert_eq!(notes(&answer), ["1 of 2 rows; raise --limit"]);
    }
}
