//! Merges the layers of the configuration: defaults, a file, environment variables, flags.
//!
//! Invariant: a later layer replaces single keys of an earlier one, and lists as a whole. For every value, the layer
//! that it came from can be found.

use std::ffi::OsString;
use std::ops::Range;
use std::path::{Path as FilePath, PathBuf};

use toml::de::{DeTable, DeValue};
use toml::{Table, Value};

use super::budget::MemoryBudget;
use super::error::{ConfigError, Path, PathStep, ValueOrigin, path};

/// The lowest layer, and every key's documentation, by the names in errors. No key is in both.
const SHIPPED: [(&str, &str); 2] = [
    ("cluster.toml (built in)", include_str!("../../cluster.toml")),
    ("tuning.toml (built in)", include_str!("tuning.toml")),
];

/// As they are written, whatever memory there is.
pub fn defaults() -> Table {
    let [mut common, tuning] = SHIPPED.map(|(_, text)| text.parse().expect("the shipped configuration is TOML"));
    overlay(&mut common, tuning);
    common
}

/// A configuration file.
#[derive(Debug, Clone)]
pub struct ConfigFile {
    pub file: PathBuf,
    pub text: String,
}

impl ConfigFile {
    pub fn read(file: &FilePath) -> Result<Self, ConfigError> {
        let unreadable = |source| ConfigError::Unreadable { file: file.to_owned(), source };
        Ok(Self { file: file.to_owned(), text: std::fs::read_to_string(file).map_err(unreadable)? })
    }

    fn name(&self) -> String {
        self.file.display().to_string()
    }
}

/// All layers above the defaults.
#[derive(Clone)]
pub struct Layers {
    source: Option<ConfigFile>,
    /// Applied in this order.
    overrides: Vec<Override>,
    /// The memory of the machine or its cgroup, if that is known.
    machine_bytes: Option<u64>,
}

/// Their texts may have secrets.
impl std::fmt::Debug for Layers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Layers")
    }
}

/// A value from an environment variable or a flag.
#[derive(Debug, Clone)]
pub struct Override {
    /// Names the variable or flag in errors.
    name: String,
    path: Path,
    text: String,
}

impl Override {
    pub fn new<const N: usize>(name: &str, keys: [&str; N], text: impl Into<String>) -> Self {
        Self { name: name.to_owned(), path: path(keys), text: text.into() }
    }
}

/// A position in a value that is a string: line and column, in characters, from 1.
#[derive(Debug, Clone, Copy)]
pub struct ValuePosition {
    pub line: u64,
    pub column: u64,
}

const PREFIX: &str = "HOLDFAST_";

impl Layers {
    /// `HOLDFAST_A__B` overrides the key `b` of section `a`. Variables without a double underscore are not
    /// configuration keys.
    pub fn new(source: Option<ConfigFile>, environment: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let mut overrides: Vec<Override> = environment
            .into_iter()
            .filter_map(|(name, text)| Some((name.into_string().ok()?, text.into_string().ok()?)))
            .filter_map(|(name, text)| {
                let rest = name.strip_prefix(PREFIX).filter(|rest| rest.contains("__"))?;
                let steps = rest.split("__").map(|key| PathStep::Key(key.to_ascii_lowercase())).collect();
                Some(Override { name: format!("environment variable {name}"), path: Path(steps), text })
            })
            .collect();
        overrides.sort_by(|a, b| a.name.cmp(&b.name));
        Self { source, overrides, machine_bytes: None }
    }

    /// With the file as it is now.
    pub fn read_again(&self) -> Result<Self, ConfigError> {
        Ok(Self {
            source: self.source.as_ref().map(|source| ConfigFile::read(&source.file)).transpose()?,
            ..self.clone()
        })
    }

    /// Does the file have this section?
    pub fn has_section(&self, name: &str) -> bool {
        self.source
            .as_ref()
            .is_some_and(|source| source.text.parse::<toml::Table>().is_ok_and(|it| it.contains_key(name)))
    }

    pub fn on_machine(self, machine_bytes: Option<u64>) -> Self {
        Self { machine_bytes, ..self }
    }

    /// Adds values that override all earlier ones.
    pub fn with(mut self, overrides: Vec<Override>) -> Self {
        self.overrides.extend(overrides);
        self
    }

    /// The folder of the configuration file, where relative paths start.
    pub fn folder(&self) -> PathBuf {
        let parent = self.source.as_ref().and_then(|source| source.file.parent());
        parent.map_or_else(PathBuf::new, FilePath::to_owned)
    }

    /// All layers as one table.
    pub fn merge(&self) -> Result<Table, ConfigError> {
        let mut defaults = defaults();
        let given = self.merge_over(defaults.clone())?;
        let Some(budget) = MemoryBudget::of(&given, self.machine_bytes) else { return Ok(given) };
        budget.apply(&mut defaults, &given);
        let mut merged = self.merge_over(defaults)?;
        merged["node"]["memory"] = budget.size().to_string().into();
        Ok(merged)
    }

    fn merge_over(&self, mut merged: Table) -> Result<Table, ConfigError> {
        if let Some(source) = &self.source {
            let layer = parse(&source.name(), &source.text)?;
            // Shipped metrics and views use the shipped tables, which the user's tables replace.
            if layer.contains_key("table") {
                merged.insert("metric".into(), Value::Array(Vec::new()));
                merged.remove("view");
            }
            overlay(&mut merged, layer);
        }
        for Override { name, path, text } in &self.overrides {
            set(&mut merged, &path.0, text).map_err(|message| outside_error(name, message))?;
        }
        Ok(merged)
    }

    /// An error at `path`, pointing into the layer that set the value. `within`: the position inside the value's text.
    pub fn locate(&self, path: &Path, message: &str, within: Option<ValuePosition>) -> ConfigError {
        let unknown = message.starts_with("unknown field");
        let message = readable(path, message);
        let decided = |candidate: &&Override| path.0.starts_with(&candidate.path.0);
        if let Some(decisive) = self.overrides.iter().rev().find(decided) {
            return outside_error(&decisive.name, message);
        }
        let place = |name: &str, text: &str| {
            let found = find(text, path)?;
            let span = if unknown { found.key.clone() } else { found.inside(text, within) };
            Some((ValueOrigin::in_file(name, text, span), found.depth))
        };
        let file = self.source.as_ref().and_then(|source| place(&source.name(), &source.text));
        let shipped = SHIPPED.iter().filter_map(|(name, text)| place(name, text)).max_by_key(|(_, depth)| *depth);
        // The file set the value if it contains as much of the path as the defaults do. A key missing in both is
        // reported in the file.
        let origin = match (file, shipped) {
            (Some((file, depth)), Some((_, shipped))) if depth >= shipped => file,
            (Some((file, _)), None) => file,
            (_, Some((shipped, _))) => shipped,
            (None, None) => ValueOrigin::in_file(SHIPPED[0].0, SHIPPED[0].1, 0..0),
        };
        ConfigError::Invalid { origin, message }
    }
}

fn outside_error(name: &str, message: String) -> ConfigError {
    ConfigError::Invalid { origin: ValueOrigin::Outside(name.to_owned()), message }
}

/// Turns serde's messages into ones about the configuration.
fn readable(path: &Path, message: &str) -> String {
    let message = message.trim_end();
    if let Some(rest) = message.strip_prefix("unknown field ") {
        return format!(
            "unknown key {}",
            rest.replace("expected one of", "known here:").replace("expected", "known here:")
        );
    }
    if let Some(rest) = message.strip_prefix("missing field ") {
        return format!("{path}: the key {rest} is missing");
    }
    format!("{path}: {message}")
}

fn parse(name: &str, text: &str) -> Result<Table, ConfigError> {
    text.parse::<Table>().map_err(|error| ConfigError::Invalid {
        origin: ValueOrigin::in_file(name, text, error.span().unwrap_or(0..0)),
        message: error.message().trim_end().to_owned(),
    })
}

fn overlay(base: &mut Table, layer: Table) {
    for (key, value) in layer {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(base)), Value::Table(layer)) if !is_secret(&layer) => overlay(base, layer),
            (_, value) => {
                base.insert(key, value);
            }
        }
    }
}

/// `{ file = … }` replaces `{ env = … }`; merged they would be invalid.
fn is_secret(table: &Table) -> bool {
    table.len() == 1 && (table.contains_key("file") || table.contains_key("env"))
}

/// Sets one key from a variable's text. The type of the key's default decides how the text is parsed.
fn set(table: &mut Table, steps: &[PathStep], text: &str) -> Result<(), String> {
    let (Some(PathStep::Key(key)), rest) = (steps.first(), &steps[1..]) else {
        return Err("the variable names no key; write HOLDFAST_SECTION__KEY".into());
    };
    if rest.is_empty() {
        let value = read_value(table.get(key), text)?;
        table.insert(key.clone(), value);
        return Ok(());
    }
    match table.entry(key.as_str()).or_insert_with(|| Value::Table(Table::new())) {
        Value::Table(inner) => set(inner, rest, text),
        other => Err(format!("'{key}' is {}, not a section", other.type_str())),
    }
}

fn read_value(present: Option<&Value>, text: &str) -> Result<Value, String> {
    let literal = text.trim_start().starts_with(['{', '[', '"', '\'']);
    let is_text = matches!(present, None | Some(Value::String(_)));
    if is_text && !literal {
        return Ok(Value::String(text.to_owned()));
    }
    let mut table = format!("value = {text}\n")
        .parse::<Table>()
        .map_err(|error| format!("'{text}' is not a TOML value: {}", error.message().trim_end()))?;
    table.remove("value").filter(|_| table.is_empty()).ok_or_else(|| format!("'{text}' is not one TOML value"))
}

/// The deepest part of a path that a file contains.
struct Found {
    key: Range<usize>,
    value: Range<usize>,
    depth: usize,
}

impl Found {
    /// The value, or a position in it if it is a string.
    fn inside(&self, text: &str, within: Option<ValuePosition>) -> Range<usize> {
        let raw = &text[self.value.clone()];
        let quotes = if raw.starts_with("\"\"\"") || raw.starts_with("'''") { 3 } else { 1 };
        // With escapes or line breaks in the string, its columns differ from the file's: point at the whole value.
        match within {
            Some(ValuePosition { line: 1, column }) if !raw.contains(['\\', '\n']) => {
                let inner = &raw[quotes.min(raw.len())..raw.len().saturating_sub(quotes).max(quotes.min(raw.len()))];
                let offset = inner.char_indices().nth(column as usize - 1).map_or(inner.len(), |(offset, _)| offset);
                let word = |c: &char| c.is_alphanumeric() || *c == '_';
                let length: usize = inner[offset..].chars().take_while(word).map(char::len_utf8).sum();
                let start = self.value.start + quotes + offset;
                start..start + length
            }
            _ => self.value.clone(),
        }
    }
}

fn find(text: &str, path: &Path) -> Option<Found> {
    let root = DeTable::parse(text).ok()?;
    let mut found = None;
    let mut table: Option<&DeTable> = Some(root.get_ref());
    let mut array = None;
    for (depth, step) in path.0.iter().enumerate() {
        let (key, value) = match step {
            PathStep::Key(name) => match table.and_then(|table| table.iter().find(|(key, _)| key.get_ref() == name)) {
                Some((key, value)) => (key.span(), value),
                None => break,
            },
            PathStep::Index(index) => match array.and_then(|array: &toml::de::DeArray| array.get(*index)) {
                Some(value) => (value.span(), value),
                None => break,
            },
        };
        found = Some(Found { key, value: value.span(), depth: depth + 1 });
        table = value.get_ref().as_table();
        array = match value.get_ref() {
            DeValue::Array(array) => Some(array),
            _ => None,
        };
    }
    found
}

#[cfg(test)]
#[path = "layers_tests.rs"]
mod tests;
