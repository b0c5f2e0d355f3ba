//! Rewrites an Avro message as the JSON that Kafka Connect would have written, so that one decoder reads both. Pure.
//!
//! Invariant: whatever schema and message say, depth and output are bounded, and no length is believed before its bytes are there.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

use super::MOST_MESSAGE_BYTES;
use super::field::{FieldType, FieldTypes};

const MOST_DEPTH: usize = 32;

/// Other types are named by their index.
#[derive(Debug)]
enum AvroType {
    Null,
    Boolean,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Fixed(usize),
    /// Symbols and the names of fields are kept as JSON.
    Enum(Vec<String>),
    Record(Vec<(String, usize)>),
    Array(usize),
    Map(usize),
    Union(Vec<usize>),
}

#[derive(Debug)]
pub struct AvroSchema {
    types: Vec<AvroType>,
    root: usize,
    /// Of an envelope's rows, or else of the record itself.
    pub fields: Arc<FieldTypes>,
}

/// The schema's id and the body, if these bytes have a registry's frame.
pub fn framed(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let ([0, id @ ..], body) = bytes.split_first_chunk::<5>()? else { return None };
    Some((u32::from_be_bytes(*id), body))
}

impl AvroSchema {
    /// `texts`: the schema, and those that it refers to, each behind one that needs it.
    pub fn parse(texts: &[String]) -> Option<Self> {
        // serde_json limits its depth.
        let schemas: Vec<Value> = texts.iter().map(|text| serde_json::from_str(text).ok()).collect::<Option<_>>()?;
        let mut parser = SchemaParser::default();
        let root = schemas.iter().rev().try_fold(None, |_, schema| parser.add(schema, "").map(Some))??;
        let row = parser.fields(root).find(|field| field.name == "after").map_or(root, |field| field.filled);
        let typed =
            |it: AvroField<'_>| (it.name.to_owned(), FieldType::of_schema(parser.written[it.filled], it.is_optional));
        let fields = parser.fields(row).map(typed);
        Some(Self { fields: Arc::new(fields.collect()), types: parser.types, root })
    }

    pub fn to_json(&self, body: &[u8]) -> Option<String> {
        let mut rewriter = Rewriter { types: &self.types, rest: body, json: String::new() };
        rewriter.value(self.root, 0)?;
        rewriter.rest.is_empty().then_some(rewriter.json)
    }
}

struct AvroField<'a> {
    name: &'a str,
    /// Its type when it is not null.
    filled: usize,
    is_optional: bool,
}

#[derive(Default)]
struct SchemaParser<'a> {
    types: Vec<AvroType>,
    written: Vec<&'a Value>,
    /// By namespace and name.
    named: BTreeMap<(&'a str, &'a str), usize>,
}

impl<'a> SchemaParser<'a> {
    fn add(&mut self, schema: &'a Value, mut space: &'a str) -> Option<usize> {
        let in_full = |name: &'a str, space: &'a str| name.rsplit_once('.').unwrap_or((space, name));
        let (kind, at) = (schema.as_str().or(schema["type"].as_str()), self.types.len());
        if let Some(known) = kind.and_then(|name| self.named.get(&in_full(name, space))) {
            return Some(*known);
        }
        if let Some("record" | "enum" | "fixed") = kind {
            let name = in_full(schema["name"].as_str()?, schema["namespace"].as_str().unwrap_or(space));
            space = name.0;
            self.named.insert(name, at);
        }
        self.types.push(AvroType::Null);
        self.written.push(schema);
        self.types[at] = match kind {
            None => AvroType::Union(schema.as_array()?.iter().map(|it| self.add(it, space)).collect::<Option<_>>()?),
            Some("null") => AvroType::Null,
            Some("boolean") => AvroType::Boolean,
            Some("int" | "long") => AvroType::Long,
            Some("float") => AvroType::Float,
            Some("double") => AvroType::Double,
            Some("bytes") => AvroType::Bytes,
            Some("string") => AvroType::String,
            Some("fixed") => AvroType::Fixed(schema["size"].as_u64()?.try_into().ok()?),
            Some("enum") => AvroType::Enum(schema["symbols"].as_array()?.iter().map(Value::to_string).collect()),
            Some("array") => AvroType::Array(self.add(&schema["items"], space)?),
            Some("map") => AvroType::Map(self.add(&schema["values"], space)?),
            Some("record") => {
                let field = |it: &'a Value| Some((it["name"].to_string(), self.add(&it["type"], space)?));
                AvroType::Record(schema["fields"].as_array()?.iter().map(field).collect::<Option<_>>()?)
            }
            Some(_) => return None,
        };
        Some(at)
    }

    fn fields(&self, record: usize) -> impl Iterator<Item = AvroField<'_>> {
        let fields = if let AvroType::Record(fields) = &self.types[record] { &fields[..] } else { &[] };
        fields.iter().map(|(name, at)| {
            let branches = if let AvroType::Union(branches) = &self.types[*at] { &branches[..] } else { &[] };
            let is_null = |branch: &usize| matches!(self.types[*branch], AvroType::Null);
            let filled = *branches.iter().find(|it| !is_null(it)).unwrap_or(at);
            AvroField { name: name.trim_matches('"'), filled, is_optional: branches.iter().any(is_null) }
        })
    }
}

struct Rewriter<'a> {
    types: &'a [AvroType],
    rest: &'a [u8],
    json: String,
}

impl<'a> Rewriter<'a> {
    fn value(&mut self, at: usize, depth: usize) -> Option<()> {
        // Each value writes something, so this also ends a huge array of nulls.
        if depth > MOST_DEPTH || self.json.len() > MOST_MESSAGE_BYTES {
            return None;
        }
        let base64 = |bytes| format!("\"{}\"", BASE64_STANDARD.encode(bytes));
        let double = |it: f64| if it.is_finite() { format!("{it:e}") } else { format!("\"{it}\"") };
        let types = self.types;
        let text = match &types[at] {
            AvroType::Null => "null".into(),
            AvroType::Boolean => (self.take(1)? != [0]).to_string(),
            AvroType::Long => self.long()?.to_string(),
            AvroType::Float => double(f32::from_le_bytes(self.take(4)?.try_into().ok()?).into()),
            AvroType::Double => double(f64::from_le_bytes(self.take(8)?.try_into().ok()?)),
            AvroType::Bytes => base64(self.bytes()?),
            AvroType::Fixed(size) => base64(self.take(*size)?),
            AvroType::String => self.string()?,
            AvroType::Enum(symbols) => symbols.get(self.size()?)?.clone(),
            AvroType::Union(branches) => return branches.get(self.size()?).and_then(|it| self.value(*it, depth + 1)),
            AvroType::Array(items) => return self.blocks(*items, depth, false),
            AvroType::Map(values) => return self.blocks(*values, depth, true),
            AvroType::Record(fields) => {
                self.json.push('{');
                fields.iter().try_for_each(|(name, at)| self.member(Some(name), *at, depth))?;
                "}".into()
            }
        };
        self.json.push_str(&text);
        Some(())
    }

    fn member(&mut self, name: Option<&String>, at: usize, depth: usize) -> Option<()> {
        if !self.json.ends_with(['{', '[']) {
            self.json.push(',');
        }
        self.json.extend(name.into_iter().flat_map(|name| [name.as_str(), ":"]));
        self.value(at, depth + 1)
    }

    fn blocks(&mut self, at: usize, depth: usize, is_map: bool) -> Option<()> {
        self.json.push(if is_map { '{' } else { '[' });
        while let count @ (..=-1 | 1..) = self.long()? {
            // Then the block's size follows.
            if count < 0 {
                self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                let name = if is_map { Some(self.string()?) } else { None };
                self.member(name.as_ref(), at, depth)?;
            }
        }
        self.json.push(if is_map { '}' } else { ']' });
        Some(())
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.rest.split_off(..count)
    }

    /// Seven bits in a byte, and the sign in the lowest bit.
    fn long(&mut self) -> Option<i64> {
        let last = self.rest.iter().take(10).position(|byte| *byte < 0x80)?;
        let bits = self.take(last + 1)?.iter().rev().fold(0, |bits, byte| bits << 7 | u64::from(byte & 0x7f));
        Some((bits >> 1) as i64 ^ -((bits & 1) as i64))
    }

    fn size(&mut self) -> Option<usize> {
        self.long()?.try_into().ok()
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        self.size().and_then(|size| self.take(size))
    }

    fn string(&mut self) -> Option<String> {
        serde_json::to_string(std::str::from_utf8(self.bytes()?).ok()?).ok()
    }
}
