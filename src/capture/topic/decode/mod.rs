//! Decodes the bytes of a message into changes of rows, whose fields are still JSON. Pure.
//!
//! Invariant: what is not understood is an error, never an empty message. Memory is bounded by the message's size.

pub mod avro;
mod compact_json;
mod envelope;
pub mod field;
pub mod json;
pub mod source_position;
pub mod value;

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use self::avro::{AvroSchema, framed};
pub use self::envelope::{DecodedMessage, MessageChange, SnapshotStep, UNWRAPPED_PREFIX};
use self::field::{FieldType, FieldTypes};
use self::json::{RawJson, RawObject};

/// Sixteen times what Kafka takes by default.
const MOST_MESSAGE_BYTES: usize = 16 << 20;
/// Of the texts of remembered schemas.
const MOST_SCHEMA_BYTES: usize = 4 << 20;
/// For keys and values, before and after a migration.
const MOST_HEADS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MessageFormat {
    /// As JSON, with or without schemas, or as Avro.
    Debezium,
    /// Its flat messages.
    Canal,
    Maxwell,
    /// An object for each row.
    Json,
}

#[derive(Debug, Clone, Default)]
pub struct TopicMessage {
    pub topic: String,
    pub partition: i32,
    pub offset: u64,
    /// Unix milliseconds.
    pub at_ms: i64,
    pub key: Option<Vec<u8>>,
    /// `None`: a tombstone.
    pub value: Option<Vec<u8>>,
}

/// A message's key or value.
pub struct MessagePart<'a> {
    pub json: Cow<'a, str>,
    pub types: Arc<FieldTypes>,
}

/// What a registry has said of an id.
struct RegistryAnswer {
    /// `None`: it has no such Avro schema.
    schema: Option<AvroSchema>,
    /// It holds for messages up to this time, Unix milliseconds.
    until_ms: i64,
}

/// Remembers schemas.
#[derive(Default)]
pub struct MessageDecoder {
    /// By id.
    avro: BTreeMap<u32, RegistryAnswer>,
    avro_bytes: usize,
    /// Those within messages, by a hash of their text.
    inline: BTreeMap<u64, Arc<FieldTypes>>,
    inline_bytes: usize,
    /// How the latest of those messages began, up to their payload. A schema is most of a message, and is not parsed again.
    heads: VecDeque<(String, Arc<FieldTypes>)>,
}

impl MessageDecoder {
    /// The id of a schema that has to be added before this message is read.
    pub fn lacks(&self, message: &TopicMessage) -> Option<u32> {
        schema_ids(message).find(|id| self.avro.get(id).is_none_or(|answer| answer.until_ms < message.at_ms))
    }

    pub fn add_schema(&mut self, id: u32, texts: &[String], needed_by: &TopicMessage) {
        self.avro_bytes += texts.iter().map(String::len).sum::<usize>();
        self.remember(id, RegistryAnswer { schema: AvroSchema::parse(texts), until_ms: i64::MAX }, needed_by);
    }

    /// For a message after `until_ms` the registry is asked again.
    pub fn add_missing_schema(&mut self, id: u32, until_ms: i64, needed_by: &TopicMessage) {
        self.remember(id, RegistryAnswer { schema: None, until_ms: until_ms.max(needed_by.at_ms) }, needed_by);
    }

    fn remember(&mut self, id: u32, answer: RegistryAnswer, needed_by: &TopicMessage) {
        if self.avro_bytes > MOST_SCHEMA_BYTES {
            self.avro.retain(|known, _| schema_ids(needed_by).any(|id| id == *known));
            self.avro_bytes = 0;
        }
        self.avro_bytes += size_of::<RegistryAnswer>();
        self.avro.insert(id, answer);
    }

    pub fn part<'a>(&mut self, bytes: &'a [u8]) -> Result<MessagePart<'a>, String> {
        if bytes.len() > MOST_MESSAGE_BYTES {
            return Err(format!("it is larger than {} MiB", MOST_MESSAGE_BYTES >> 20));
        }
        if let Some((id, body)) = framed(bytes) {
            let answer = self.avro.get(&id).ok_or("it looks like Avro, which needs a schema `registry`")?;
            let schema = answer.schema.as_ref().ok_or_else(|| format!("the registry has no Avro schema {id}"))?;
            let json = schema.to_json(body).ok_or_else(|| format!("it does not fit its Avro schema {id}"))?;
            return Ok(MessagePart { json: json.into(), types: schema.fields.clone() });
        }
        let text = std::str::from_utf8(bytes).map_err(|_| "it is neither JSON nor Avro")?;
        for (head, types) in &self.heads {
            if let Some(payload) = text.strip_prefix(head.as_str()).and_then(|it| RawJson::parse(it.strip_suffix('}')?))
            {
                return Ok(MessagePart { json: payload.raw().into(), types: types.clone() });
            }
        }
        let outer = text.contains("\"payload\"").then(|| RawObject::parse(text).ok()).flatten();
        Ok(match outer.filter(|it| it.0.len() == 2).and_then(|it| it.get("schema").zip(it.get("payload"))) {
            Some((schema, payload)) => {
                let types = self.types(schema, of_connect)?;
                self.heads.truncate(MOST_HEADS - 1);
                self.heads.push_front((format!(r#"{{"schema":{},"payload":"#, schema.raw()), types.clone()));
                MessagePart { json: payload.raw().into(), types }
            }
            None => MessagePart { json: text.into(), types: Arc::default() },
        })
    }

    pub fn decode<'a>(
        &mut self,
        format: MessageFormat,
        value: &'a MessagePart<'_>,
    ) -> Result<DecodedMessage<'a>, String> {
        let (object, children) = RawObject::parse_with(&value.json, envelope::DEBEZIUM_OBJECTS)?;
        let types = match object.get("mysqlType").filter(|_| format == MessageFormat::Canal) {
            Some(declared) => self.types(declared, of_canal)?,
            None => value.types.clone(),
        };
        let decoded = match format {
            MessageFormat::Debezium => envelope::debezium(&object, children),
            MessageFormat::Canal => envelope::canal(&object, !types.is_empty()),
            MessageFormat::Maxwell => envelope::maxwell(&object),
            MessageFormat::Json => envelope::plain(object),
        };
        Ok(DecodedMessage { types, ..decoded? })
    }

    fn types(&mut self, schema: RawJson<'_>, read: fn(&Value) -> FieldTypes) -> Result<Arc<FieldTypes>, String> {
        let (text, hash) = (schema.raw(), xxh3_64(schema.raw().as_bytes()));
        if let Some(known) = self.inline.get(&hash) {
            return Ok(known.clone());
        }
        let schema = (text.len() <= MOST_SCHEMA_BYTES / 4).then(|| serde_json::from_str(text).ok());
        let types = read(&schema.flatten().ok_or("its schema is too large, or damaged")?);
        if self.inline_bytes > MOST_SCHEMA_BYTES {
            (self.inline, self.inline_bytes) = Default::default();
        }
        self.inline_bytes += text.len() + (types.len() + 1) * size_of::<FieldType>();
        Ok(self.inline.entry(hash).or_insert(types.into()).clone())
    }
}

impl MessageFormat {
    /// For `init`.
    pub fn of(message: &RawObject<'_>) -> Self {
        let has = |names: &[&str]| names.iter().all(|name| message.get(name).is_some());
        match () {
            () if has(&["op", "source"]) => Self::Debezium,
            () if has(&["type", "isDdl"]) => Self::Canal,
            () if has(&["type", "database", "ts"]) => Self::Maxwell,
            () => Self::Json,
        }
    }
}

fn schema_ids(message: &TopicMessage) -> impl Iterator<Item = u32> {
    message.key.iter().chain(&message.value).filter_map(|bytes| Some(framed(bytes)?.0))
}

fn of_connect(schema: &Value) -> FieldTypes {
    let row = connect_fields(schema).find(|(name, _)| *name == "after").map_or(schema, |(_, row)| row);
    let of_field = |schema: &Value| FieldType::of_schema(schema, schema["optional"] == true);
    connect_fields(row).map(|(name, schema)| (name.to_owned(), of_field(schema))).collect()
}

fn connect_fields(schema: &Value) -> impl Iterator<Item = (&str, &Value)> {
    schema["fields"].as_array().into_iter().flatten().filter_map(|it| Some((it["field"].as_str()?, it)))
}

fn of_canal(declared: &Value) -> FieldTypes {
    let all = declared.as_object().into_iter().flatten();
    all.filter_map(|(name, it)| Some((name.clone(), FieldType::of_mysql(name, it.as_str()?)))).collect()
}
