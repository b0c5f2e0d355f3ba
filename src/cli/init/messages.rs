//! What the newest messages of a topic show of their table. Pure.
//!
//! Invariant: a schema's type beats what the values suggest. A number is a time only if a schema or a flag gives its unit.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_capture::topic::decode::field::{FieldForm, FieldTypes, ValueUnit};
use holdfast_capture::topic::decode::json::RawObject;
use holdfast_capture::topic::decode::{MessageChange, MessageDecoder, MessageFormat, TopicMessage, UNWRAPPED_PREFIX};
use holdfast_capture::topic::sample_service::TopicSample;
use holdfast_model::schema::ColumnType;
use serde_json::Value;

use super::declared::column_type;
use super::file::{FileHints, survey_json};
use super::proposal::means;
use super::survey::{SurveyedColumn, TableSurvey, UnwantedReason};
use super::{meaning, spare};
use crate::ingest_file::listed;

pub struct SampledTable {
    pub format: MessageFormat,
    /// `database.table`, if it has to be picked out of its topic.
    pub shared_as: Option<String>,
    pub units: Vec<(String, ValueUnit)>,
    pub survey: TableSurvey,
}

#[derive(Default)]
struct Rows {
    /// As JSON.
    lines: Vec<String>,
    /// Of the newest one.
    at_ms: i64,
    names: Vec<String>,
    types: Arc<FieldTypes>,
    key: Vec<String>,
    are_unwrapped: bool,
}

/// By format and `database.table`.
type Tables = BTreeMap<(MessageFormat, Option<String>), Rows>;

/// `wanted`: a table in the messages, or the name for a topic's only one.
pub fn survey(
    (topic, mut sample): (&str, TopicSample),
    wanted: Option<&str>,
    units: &[(String, ValueUnit)],
    hints: &FileHints<'_>,
) -> Result<SampledTable, String> {
    let (mut tables, mut fault) = (Tables::new(), None);
    for message in &sample.messages {
        fault = add(&mut tables, &mut sample.decoder, message).err().or(fault);
    }
    let names: Vec<String> = tables.keys().filter_map(|(_, name)| name.clone()).collect();
    let last_part = |name: &str| name.rsplit('.').next().unwrap_or(name).to_owned();
    if names.len() > 1 {
        tables.retain(|(_, name), _| {
            name.as_ref().zip(wanted).is_some_and(|(name, it)| name == it || last_part(name) == it)
        });
        if tables.len() != 1 {
            return Err(format!("{topic} has several tables; --table names one of {}", listed(&names)));
        }
    }
    let ((format, origin), rows) = tables.into_iter().max_by_key(|(_, rows)| rows.lines.len()).ok_or_else(|| {
        format!(
            "{topic} has no row that would show its columns{}",
            fault.map(|it| format!(": {it}")).unwrap_or_default()
        )
    })?;
    let name = last_part(wanted.or(origin.as_deref()).unwrap_or(topic));
    let mut survey = survey_json(&rows.lines.join("\n"), name, hints)?;
    if let Some((name, _)) = units.iter().find(|(name, _)| !survey.columns.iter().any(|it| means(Some(name), &it.name)))
    {
        return Err(format!("--unit: there is no column '{name}'"));
    }
    let objects: Vec<Value> = rows.lines.iter().filter_map(|line| serde_json::from_str(line).ok()).collect();
    for column in &mut survey.columns {
        let unit = units.iter().find(|(name, _)| means(Some(name), &column.name)).map(|(_, it)| FieldForm::Unit(*it));
        retype(column, format, unit.as_ref().or(rows.types.get(&column.name).map(|it| &it.form)));
        let is_personal = meaning::is_personal(&survey.name, &column.name, column.kind == Ok(ColumnType::Text));
        column.is_unwanted = column.is_unwanted.or(is_personal.then_some(UnwantedReason::Personal));
        if column.kind == Ok(ColumnType::Text) {
            let texts = objects.iter().filter_map(|row| row[&column.name].as_str().map(String::from));
            column.is_spare = spare::by_name(column).or_else(|| spare::by_values(column, &texts.collect::<Vec<_>>()));
        }
        if format != MessageFormat::Json && !rows.names.contains(&column.name) {
            column.kind = Err("the newest message lacks it".into());
        }
    }
    if format != MessageFormat::Json || rows.are_unwrapped {
        if rows.key.is_empty() && hints.choices.key.is_none() {
            return Err("the messages do not name the table's primary key; name it by --key".into());
        }
        // Changes of one row repeat its key.
        survey.columns.iter_mut().for_each(|column| column.hashes.clear());
        survey.declared_key = Some(rows.key);
    }
    survey.remarks.push(format!("columns and types are those of the newest {} rows of {topic}", rows.lines.len()));
    let shared_as = origin.filter(|_| format != MessageFormat::Debezium || names.len() > 1);
    Ok(SampledTable { format, shared_as, units: units.to_vec(), survey })
}

fn add(tables: &mut Tables, decoder: &mut MessageDecoder, message: &TopicMessage) -> Result<(), String> {
    let Some(value) = &message.value else { return Ok(()) };
    let (value, key) = (decoder.part(value)?, message.key.as_ref().and_then(|key| decoder.part(key).ok()));
    let format = MessageFormat::of(&RawObject::parse(&value.json)?);
    let decoded = decoder.decode(format, &value)?;
    let key = key.as_ref().and_then(|key| RawObject::parse(&key.json).ok()).unwrap_or_default();
    for change in &decoded.changes {
        let (MessageChange::Insert(row) | MessageChange::Update { new: row, .. }) = change else { continue };
        let rows = tables.entry((format, decoded.table.as_ref().map(ToString::to_string))).or_default();
        rows.are_unwrapped |= decoded.is_unwrapped;
        let fields = row.0.iter().filter(|(name, _)| !decoded.is_unwrapped || !name.starts_with(UNWRAPPED_PREFIX));
        let members: Vec<_> = fields.map(|(name, it)| format!("{}:{}", serde_json::json!(name), it.raw())).collect();
        rows.lines.push(format!("{{{}}}", members.join(",")).replace('\n', " "));
        if message.at_ms >= rows.at_ms {
            rows.names = row.0.iter().map(|(name, _)| name.to_string()).collect();
            rows.key = decoded.key_names(&key);
            (rows.at_ms, rows.types) = (message.at_ms, decoded.types.clone());
        }
    }
    Ok(())
}

fn retype(column: &mut SurveyedColumn, format: MessageFormat, form: Option<&FieldForm>) {
    let (is_text, name) = (column.kind == Ok(ColumnType::Text), &column.name);
    column.may_be_time = false;
    match (form, form.and_then(FieldForm::column_type)) {
        (Some(FieldForm::Mysql(declared, _)), _) => (column.kind, column.remark) = column_type(declared),
        (_, Some(kind)) => (column.kind, column.remark) = (Ok(kind), None),
        // Digits in a string are a decimal's, or by chance.
        (Some(FieldForm::Plain(_)), _) if column.kind == Ok(ColumnType::Int) => column.kind = Ok(ColumnType::Text),
        (None, _) if format == MessageFormat::Debezium && is_text && meaning::is_money(name) => {
            column.kind =
                Err("it may be a decimal without its scale; set decimal.handling.mode=string, or turn schemas on"
                    .into());
        }
        _ => {}
    }
    if form == Some(&FieldForm::ConnectTimestamp) && format != MessageFormat::Debezium {
        column.remark = Some(format!(
            "may have instants, or local times of Debezium. Outside UTC, say which: --unit {name}=ms or --unit {name}=local_ms"
        ));
    }
    if column.is_number() && meaning::is_time(name) {
        column.remark = Some(format!(
            "has numbers. If they are times, say their unit, such as --unit {name}=ms. Debezium writes a date as days, and a time \
             without a zone as local_ms, or with more than 3 decimals as local_us"
        ));
    }
}
