//! What users read has the field's standard terms: the manual, `cluster.toml`, messages, help and the API's descriptions.

use std::fs;
use std::path::Path;

use super::{assert_none, collect_all, is_test, sources};

/// Beside each, what to say.
const AVOIDED: [(&str, &str); 6] = [
    ("question", "query"),
    ("questions", "queries"),
    ("anew", "again, or from scratch"),
    ("patience", "timeout"),
    ("is away", "is unavailable"),
    ("for good", "permanently"),
];

/// Keys such as `state_patience` and placeholders such as `{patience}` are words of their own.
fn complaints_about(place: &str, line: usize, text: &str) -> Vec<String> {
    let words = text.to_lowercase().replace(|c: char| !(c.is_alphanumeric() || c == '_' || c == '{'), " ");
    let words = format!(" {words} ").replace('{', " {").replace("question mark", "");
    let found = AVOIDED.iter().filter(|(word, _)| words.contains(&format!(" {word} ")));
    found.map(|(word, term)| format!("{place}:{line}: '{word}': say {term}")).collect()
}

/// The string literals of a line. `is_continued`: it begins within one.
fn quoted(code: &str, is_continued: bool) -> String {
    let code = code.replace("\\\\", " ").replace("\\\"", " ").replace("'\"'", " ").replace("\\n", " ");
    code.split('"').skip(usize::from(!is_continued)).step_by(2).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_manual_uses_standard_terms() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = vec![root.join("README.md"), root.join("cluster.toml"), root.join("src/config/tuning.toml")];
    collect_all(&root.join("docs"), &mut files);
    let mut complaints = Vec::new();
    for file in files {
        let Ok(text) = fs::read_to_string(&file) else { continue };
        let place = file.strip_prefix(root).unwrap_or(&file).to_string_lossy();
        complaints.extend(text.lines().zip(1..).flat_map(|(text, line)| complaints_about(&place, line, text)));
    }
    assert_none(complaints);
}

#[test]
fn messages_and_help_use_standard_terms() {
    let mut complaints = Vec::new();
    for source in sources().iter().filter(|source| !is_test(&source.path)) {
        let (place, mut is_continued) = (format!("src/{}", source.path), false);
        for (line, code) in &source.code {
            if is_continued || code.contains('"') {
                complaints.extend(complaints_about(&place, *line, &quoted(code, is_continued)));
            }
            is_continued = code.ends_with('\\');
        }
        // These crates turn doc comments into help and into the API's descriptions.
        if source.text.contains("clap::") || source.text.contains("utoipa::") {
            let comments = source.text.lines().zip(1..).filter(|(text, _)| text.trim_start().starts_with("///"));
            complaints.extend(comments.flat_map(|(text, line)| complaints_about(&place, line, text)));
        }
    }
    assert_none(complaints);
}

#[test]
fn keys_and_variables_are_not_taken_for_words() {
    let count = |code, is_continued| complaints_about("", 1, &quoted(code, is_continued)).len();
    assert_eq!(count(r#"warn!(patience, "state_patience is {patience}")"#, false), 0);
    assert_eq!(count(r#"warn!("Questions fail: cold is away.")"#, false), 2);
    assert_eq!(count(r#"for good", anew)"#, true), 1);
}
