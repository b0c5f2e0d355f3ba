//! Names: one for each public type, so that a search finds it alone; and words that may not come back.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::{assert_none, collect_all, is_test, sources};

/// A pattern that repeats from one state machine or section to the next, and helps.
const SHARED: [&str; 4] = ["Settings", "Input", "Effect", "Error"];

/// Private words that once stood where the field has a term; beside each, that term.
const RETIRED: [(&str, &str); 27] = [
    ("canary", "loss marker"),
    ("bringer", "ack target"),
    ("detour", "outbox"),
    ("rereading", "truncation check"),
    ("footing", "sink checkpoint"),
    ("testimony", "state read"),
    ("testify", "read state"),
    ("reunion", "reconciliation"),
    ("bereft", "withheld"),
    ("bereave", "abandon"),
    ("herald", "marker"),
    ("errand", "admin action"),
    ("petition", "admin request"),
    ("governor", "controller"),
    ("charter", "controller configuration"),
    ("roster", "node sessions"),
    ("doomed", "found lost"),
    ("sentry", "tier guard"),
    ("sentries", "tier guards"),
    ("crowd", "CPU contention"),
    ("sieve", "row isolation"),
    ("weighing", "row buffer"),
    ("tiling", "batch cutter"),
    ("retreat", "rewind offsets"),
    ("whereabouts", "directory lookup"),
    ("lender", "tier server"),
    ("offering", "ingest request"),
];

#[test]
fn no_two_public_types_have_one_name() {
    let mut places: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for source in sources().iter().filter(|source| !is_test(&source.path)) {
        for (line, code) in &source.code {
            if let Some(name) = public_type(code).filter(|name| !SHARED.contains(name)) {
                places.entry(name.to_owned()).or_default().push(format!("src/{}:{line}", source.path));
            }
        }
    }
    let several = places.into_iter().filter(|(_, places)| places.len() > 1);
    assert_none(several.map(|(name, places)| format!("{name}: {}", places.join(", "))).collect());
}

/// The name that a line gives to a public type.
fn public_type(code: &str) -> Option<&str> {
    let rest = code.trim_start().strip_prefix("pub")?;
    let rest = if rest.starts_with('(') { &rest[rest.find(')')? + 1..] } else { rest }.trim_start();
    let kinds = ["struct ", "enum ", "trait ", "type ", "union "];
    let name = kinds.iter().find_map(|kind| rest.strip_prefix(kind))?;
    Some(&name[..name.find(|c: char| !(c.is_alphanumeric() || c == '_')).unwrap_or(name.len())])
}

#[test]
fn private_words_do_not_come_back() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files: Vec<PathBuf> = ["README.md", "cluster.toml", "Cargo.toml"].map(|name| root.join(name)).into();
    ["src", "tests", "docs"].iter().for_each(|folder| collect_all(&root.join(folder), &mut files));
    let retired = BTreeMap::from(RETIRED);
    let mut complaints = Vec::new();
    // These rules name the words, and what releases wrote stays as it is.
    let is_ours =
        |file: &PathBuf| !file.starts_with(root.join("tests/tidy")) && !file.starts_with(root.join("tests/released"));
    for file in files.into_iter().filter(is_ours) {
        let Ok(text) = fs::read_to_string(&file) else { continue };
        for (index, line) in text.lines().enumerate() {
            for (word, term) in words(line).filter_map(|word| retired.get_key_value(word.as_str())) {
                let place = file.strip_prefix(root).unwrap_or(&file).display();
                complaints.push(format!("{place}:{}: '{word}': say {term}", index + 1));
            }
        }
    }
    assert_none(complaints);
}

/// The words of a line in lower case, those of `CamelCase` and `snake_case` apart.
fn words(line: &str) -> impl Iterator<Item = String> {
    let mut words = vec![String::new()];
    let mut was_lower = false;
    for c in line.chars() {
        if !c.is_alphabetic() || (c.is_uppercase() && was_lower) {
            words.push(String::new());
        }
        if c.is_alphabetic() {
            words.last_mut().expect("there is always one").extend(c.to_lowercase());
        }
        was_lower = c.is_lowercase();
    }
    words.into_iter().filter(|word| !word.is_empty())
}

#[test]
fn words_are_found_in_names_of_both_forms() {
    let found: Vec<String> = words("let last_canary = LossMarker::new(2);").collect();
    assert_eq!(found, ["let", "last", "canary", "loss", "marker", "new"]);
    assert_eq!(public_type("    pub(super) struct Gap<'a> {"), Some("Gap"));
    assert_eq!(public_type("pub fn gap() {"), None);
}
