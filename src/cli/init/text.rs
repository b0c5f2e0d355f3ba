//! Writes a proposal as a commented configuration, and as a summary. Pure.
//!
//! Invariant: a name from a file or a database stays text: in TOML's strings and comments, and in a shell's words.

use holdfast_capture::rows::table_names::TableName;
use holdfast_config::Secret;

use super::dashboard;
use super::database::CaptureAccess;
use super::names::sql_name;
use super::proposal::{Decided, ProposedColumn, TableProposal};
use super::spare::SpareReason;
use crate::ingest_file::listed;

/// Where comments behind values begin.
const COMMENT_COLUMN: usize = 36;
const LATEST: &str = "order by window_start desc limit 20";

pub fn string(text: &str) -> String {
    // JSON's escapes are TOML's, and keep it on one line.
    serde_json::Value::from(text).to_string().replace('\u{7f}', "\\u007f")
}

pub fn list(texts: &[impl AsRef<str>]) -> String {
    format!("[{}]", texts.iter().map(|text| string(text.as_ref())).collect::<Vec<_>>().join(", "))
}

pub fn comment(text: &str) -> String {
    format!("# {}\n", text.replace(char::is_control, " "))
}

pub fn setting(key: &str, value: String, why: &str) -> String {
    format!("{:COMMENT_COLUMN$} {}", format!("{key} = {value}"), comment(why))
}

/// One argument of a command.
pub fn shell_word(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "_-./:@+,".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

pub fn configuration(
    cluster: &str,
    zone: &str,
    source: &str,
    tables: &[TableProposal],
    warning: Option<dashboard::Wording>,
) -> String {
    let mut text = comment(
        "Written by `holdfast init`. It holds only what differs from the defaults; `holdfast config show` prints all.",
    );
    text.push_str(&format!("\n[cluster]\nname = {}\n", string(cluster)));
    text.push_str(&setting(
        "timezone",
        string(zone),
        "Where days begin, and the zone of times without one. Fixed for a data folder.",
    ));
    text.push_str(source);
    for proposal in tables {
        text.push_str(&table(proposal));
        text.extend(proposal.has_metric().then(|| metric(proposal)));
    }
    text + &dashboard::sections(tables, warning)
}

/// One source, since only its tables inherit from each other and are read at one position. `tables`: each with its name in holdfast.
pub fn source(access: &CaptureAccess, tables: &[(&TableName, &str)], grants: &[String]) -> String {
    let mut text = format!("\n{}", comment("Capture needs these rights:"));
    text.extend(grants.iter().map(|grant| comment(&format!("  {grant}"))));
    // That name is of rows that come over HTTP.
    let source = if tables[0].1 == "push" { "push_table" } else { tables[0].1 };
    text.push_str("\n[[source]]\n");
    text.push_str(&setting("name", string(source), "Keep it: under another name its rows would count once more."));
    text.push_str(&format!("kind = {}\nurl = {}\n", string(access.settings.kind.name()), string(&access.settings.url)));
    match &access.secret {
        Some(Secret::Variable(name)) => text.push_str(&format!("password = {{ env = {} }}\n", string(name))),
        Some(Secret::File(file)) => {
            text.push_str(&format!("password = {{ file = {} }}\n", string(&file.to_string_lossy())))
        }
        Some(Secret::Text(_)) | None => {}
    }
    if access.settings.tls {
        text.push_str("tls = true\n");
    }
    text.extend(
        access.settings.tls_roots.iter().map(|file| format!("tls_roots = {}\n", string(&file.to_string_lossy()))),
    );
    let part = |part: &str| match part.chars().all(|c| c.is_alphanumeric() || c == '_') {
        true => part.to_owned(),
        false => format!("`{part}`"),
    };
    let pattern = |name: &TableName| format!("{}.{}", part(&name.database), part(&name.table));
    let entry = |(name, own): &(&TableName, &str)| match *own == name.table {
        true => pattern(name),
        false => format!("{} as {own}", pattern(name)),
    };
    text.push_str(&format!("tables = {}\n", list(&tables.iter().map(entry).collect::<Vec<_>>())));
    text
}

fn table(proposal: &TableProposal) -> String {
    let TableProposal { name, key, merchant, time, .. } = proposal;
    let mut text = format!("\n[[table]]\nname = {}\n", string(name));
    text.push_str(&setting("key", list(&key.value), &format!("Tells rows apart: {}.", key.reason)));
    for (key, what, column) in
        [("partition_by", "The merchant", merchant), ("time", "The hour and day in which a row counts", time)]
    {
        text.push_str(&match &column.value {
            Some(name) => setting(key, string(name), &format!("{what}: {}.", column.reason)),
            None => comment(&format!("No {key}: {}.", column.reason)),
        });
    }
    if let Some(Decided { value: (parent, column), reason }) = &proposal.parent {
        let value = format!("{{ table = {}, column = {} }}", string(parent), string(column));
        text.push_str(&setting("parent", value, &format!("The row that each belongs to: {reason}.")));
    }
    text.extend(proposal.rows.iter().map(|rows| setting("where", string(rows), "Other rows belong to nobody.")));
    if proposal.is_utc {
        text.push_str(&setting(
            "datetime_zone",
            string("UTC"),
            "The zone of times without one, as that column's name says.",
        ));
    }
    text.push_str("\n[table.columns]\n");
    for ProposedColumn { name, from, is_inherited, kind, .. } in &proposal.columns {
        text.push_str(&match name == from {
            true if *is_inherited => format!("{name} = {{ type = \"{kind}\", inherited = true }}\n"),
            false if *is_inherited => {
                format!("{name} = {{ type = \"{kind}\", inherited = true, from = {} }}\n", string(from))
            }
            true => format!("{name} = \"{kind}\"\n"),
            false => format!("{name} = {{ type = \"{kind}\", from = {} }}\n", list(&[from])),
        });
    }
    text.extend(
        (!proposal.unused.is_empty()).then(|| comment("The dashboard does not need these. To take one, remove its #:")),
    );
    for ProposedColumn { name, from, kind, .. } in &proposal.unused {
        let from = if name == from { String::new() } else { format!(", from = {}", list(&[from])) };
        // With the mark, the line also works once the table has rows.
        text.push_str(&comment(&format!("{name} = {{ type = \"{kind}\"{from}, added = true }}")));
    }
    text.extend(proposal.left_out.iter().map(|(name, reason)| comment(&format!("Left out: '{name}': {reason}."))));
    text
}

fn metric(proposal: &TableProposal) -> String {
    let name = &proposal.name;
    let windows: &[&str] = if proposal.has_hours { &["hour", "day"] } else { &["day"] };
    let queried = windows.iter().map(|window| format!("{name}_{window}")).collect::<Vec<_>>().join(" and ");
    [
        "\n[[metric]]\n".to_owned(),
        setting("name", string(name), &format!("Queried as {queried}.")),
        format!("table = {}\n", string(name)),
        match &proposal.filter.value {
            Some(filter) => format!("where = {}\n", string(filter)),
            None => comment("All rows count. To count some only: where = \"status = 'paid'\""),
        },
        setting("group_by", list(&proposal.group_by), "The merchant always comes first, by itself."),
        format!("select = {}\n", list(&proposal.select.value)),
        setting("windows", list(windows), "One or more of minute, hour, day, week, month."),
    ]
    .concat()
}

pub fn summary(proposal: &TableProposal) -> String {
    let TableProposal { name, key, merchant, time, select, group_by, .. } = proposal;
    let line = |what: &str, value: &str, why: &str| format!("  {what:9} {value}  ({why})\n");
    let groups: Vec<&str> = merchant.value.iter().chain(group_by).map(String::as_str).collect();
    let metric = format!("{} by {}", select.value.join(", "), groups.join(", "));
    let mut text = format!("\ntable {name}, {} columns\n", proposal.columns.len());
    text.push_str(&line("merchant", merchant.value.as_deref().unwrap_or("none"), &merchant.reason));
    text.push_str(&line("time", time.value.as_deref().unwrap_or("none"), &time.reason));
    text.push_str(&line("key", &if key.value.is_empty() { "none".into() } else { key.value.join(", ") }, &key.reason));
    if let Some(Decided { value: (parent, column), reason }) = &proposal.parent {
        text.push_str(&line("parent", parent, &format!("by {column}, {reason}")));
    }
    if proposal.has_metric() {
        text.push_str(&line("metric", &metric, &select.reason));
        text.push_str(&line("counts", &proposal.counted, &proposal.filter.reason));
    }
    if proposal.has_metric() && select.value.len() > 1 {
        let Decided { value, reason } = &proposal.currencies;
        text.push_str(&line("currency", &if value.is_empty() { "one".into() } else { value.join(", ") }, reason));
    }
    let unused: Vec<&String> = proposal.unused.iter().map(|column| &column.from).collect();
    text.extend((!unused.is_empty()).then(|| line("left out", &listed(&unused), SpareReason::Unused.text())));
    text.extend(proposal.left_out.iter().map(|(name, reason)| line("left out", &format!("'{name}'"), reason)));
    text
}

/// The sum by day, with merchants and currencies apart.
pub fn revenue_query(proposal: &TableProposal) -> Option<String> {
    let (_, sum) = proposal.select.value.get(1).filter(|_| proposal.has_metric())?.rsplit_once(" as ")?;
    let merchant = proposal.merchant.value.iter().filter(|_| proposal.has_real_merchant);
    let mut groups: Vec<String> =
        merchant.chain(&proposal.currencies.value).map(|it| format!(", {}", sql_name(it))).collect();
    groups.dedup();
    let (groups, metric) = (groups.concat(), &proposal.name);
    Some(format!(
        "select window_start{groups}, sum({sum}) as revenue from {metric}_day group by window_start{groups} {LATEST}"
    ))
}

pub fn rows_query(proposal: &TableProposal) -> String {
    match proposal.has_metric() {
        true => format!("select * from {}_day {LATEST}", proposal.name),
        false => format!("select * from {} limit 20", sql_name(&proposal.name)),
    }
}
