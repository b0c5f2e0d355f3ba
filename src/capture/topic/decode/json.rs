//! JSON that is taken apart one level at a time. Pure.
//!
//! Invariant: a number keeps its digits, and nothing recurses.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::compact_json::{object_end, scalar_end};

/// Enough for Debezium's `source`.
const USUAL_MEMBERS: usize = 20;

/// One valid JSON value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RawJson<'a>(&'a str);

/// Members in their order.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RawObject<'a>(pub Vec<(Cow<'a, str>, RawJson<'a>)>);

#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> RawJson<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let scalar = |_, at| scalar_end(text.as_bytes(), at);
        if object_end(text, 0, |name, at| object_end(text, at, scalar).or_else(|| scalar(name, at))) == Some(text.len())
        {
            return Some(Self(text));
        }
        serde_json::from_str::<&RawValue>(text).ok().map(|raw| Self(raw.get()))
    }

    pub fn raw(self) -> &'a str {
        self.0
    }

    pub fn is_null(self) -> bool {
        self.0 == "null"
    }

    pub fn is_string(self) -> bool {
        self.0.starts_with('"')
    }

    /// A string's content, or any other value as it is written. `None`: it has half a surrogate pair.
    pub fn text(self) -> Option<Cow<'a, str>> {
        match self.0.as_bytes() {
            [b'"', inner @ .., b'"'] if !inner.contains(&b'\\') => Some(self.0[1..=inner.len()].into()),
            [b'"', ..] => serde_json::from_str::<Text>(self.0).ok().map(|it| it.0),
            _ => Some(self.0.into()),
        }
    }

    pub fn object(self) -> Option<RawObject<'a>> {
        self.0.starts_with('{').then(|| RawObject::parse(self.0).ok())?
    }

    pub fn items(self) -> Option<Vec<Self>> {
        let items: Vec<&RawValue> = self.0.starts_with('[').then(|| serde_json::from_str(self.0).ok())??;
        Some(items.into_iter().map(|raw| Self(raw.get())).collect())
    }

    /// A member, or an item by its index.
    pub fn child(self, name: &str) -> Option<Self> {
        match self.object() {
            Some(object) => object.get(name),
            None => self.items()?.get(name.parse::<usize>().ok()?).copied(),
        }
    }
}

impl<'a> RawObject<'a> {
    pub fn parse(text: &'a str) -> Result<Self, String> {
        Self::parse_with(text, []).map(|(object, [])| object)
    }

    /// Also gives the members of these names that are objects.
    pub fn parse_with<const N: usize>(text: &'a str, names: [&str; N]) -> Result<(Self, [Option<Self>; N]), String> {
        if let Some(parsed) = Self::parse_compact(text, names) {
            return Ok(parsed);
        }
        let object = Self::parse_any(text)?;
        let children = names.map(|name| object.object(name));
        Ok((object, children))
    }

    fn parse_compact<const N: usize>(text: &'a str, names: [&str; N]) -> Option<(Self, [Option<Self>; N])> {
        let (bytes, empty) = (text.as_bytes(), || Self(Vec::with_capacity(USUAL_MEMBERS)));
        let add = |to: &mut Self, name: &'a str, at: usize, end: usize| {
            to.0.push((name.into(), RawJson(&text[at..end])));
            Some(end)
        };
        let (mut object, mut children) = (empty(), [const { None }; N]);
        let end = object_end(text, 0, |name, at| {
            if bytes.get(at) != Some(&b'{') {
                return add(&mut object, name, at, scalar_end(bytes, at)?);
            }
            let mut child = empty();
            let end = object_end(text, at, |name, at| add(&mut child, name, at, scalar_end(bytes, at)?))?;
            if let Some(wanted) = names.iter().position(|it| *it == name && object.get(name).is_none()) {
                children[wanted] = Some(child);
            }
            add(&mut object, name, at, end)
        })?;
        (end == text.len()).then_some((object, children))
    }

    fn parse_any(text: &'a str) -> Result<Self, String> {
        let mut json = serde_json::Deserializer::from_str(text);
        let object = json.deserialize_map(Members).and_then(|object| json.end().map(|()| object));
        // The error's own text may quote the message.
        object.map_err(|error| format!("it is not a JSON object (column {})", error.column()))
    }

    #[inline]
    pub fn get(&self, name: &str) -> Option<RawJson<'a>> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| *value)
    }

    pub fn text(&self, name: &str) -> Option<Cow<'a, str>> {
        self.get(name).filter(|value| !value.is_null())?.text()
    }

    pub fn number(&self, name: &str) -> Option<i64> {
        self.text(name)?.parse().ok()
    }

    pub fn object(&self, name: &str) -> Option<Self> {
        self.get(name)?.object()
    }

    pub fn items(&self, name: &str) -> Vec<RawJson<'a>> {
        self.get(name).and_then(RawJson::items).unwrap_or_default()
    }

    /// With the other one's members where it has none of that name.
    pub fn over(mut self, other: &Self) -> Self {
        self.0.extend_from_slice(&other.0);
        self
    }
}

struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = RawObject<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some((Text(name), value)) = map.next_entry::<Text, &RawValue>()? {
            members.push((name, RawJson(value.get())));
        }
        Ok(RawObject(members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_json_is_read_as_serde_reads_it_whichever_letter_is_changed() {
        let whole = r#"{"b":null,"a":{"né":-10.25,"":"a longer text","t":true},"b":{"f":false},"n":1234567890,"z":0}"#;
        assert!(RawObject::parse_compact(whole, []).is_some());
        for (at, old) in whole.char_indices() {
            let (before, after) = (&whole[..at], &whole[at + old.len_utf8()..]);
            let letters = "\"\\{}[,:/09-.e \n\0\x1f\x7fÿ".chars();
            let changed = letters.flat_map(|new| [format!("{new}{after}"), format!("{new}{old}{after}")]);
            for text in changed.chain([String::new(), after.into()]).map(|rest| format!("{before}{rest}")) {
                let expected = RawObject::parse_any(&text).map(|object| {
                    let children = ["a", "b"].map(|name| RawObject::parse_any(object.get(name)?.raw()).ok());
                    (object, children)
                });
                assert_eq!(RawJson::parse(&text).is_some(), expected.is_ok(), "{text}");
                assert_eq!(RawObject::parse_with(&text, ["a", "b"]), expected, "{text}");
            }
        }
    }
}
