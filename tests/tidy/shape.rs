//! Functions are short, a type's methods are in few files, and parts within a role do not import what is built on them.

use std::collections::{BTreeMap, BTreeSet};

use super::{assert_none, folder, is_test, named_paths, sources};

/// Of a function's body, without comments and blank lines: one screen.
const MOST_LINES: usize = 70;

/// With inherent methods of one type.
const MOST_FILES: usize = 4;
/// Types above that limit, with their files. The numbers may only fall.
const SPREAD_TYPES: [(&str, &str, usize); 4] =
    [("query", "Binder", 11), ("query", "QueryService", 7), ("query", "Runner", 5), ("slave", "Partition", 12)];

/// A folder or file, and the only ones of its role that may import it.
const IMPORTED_ONLY_BY: [(&str, &[&str]); 5] = [
    ("slave/partition", &["slave/serve"]),
    ("slave/emission", &["slave/partition", "slave/serve"]),
    ("capture/capture_service", &[]),
    ("capture/source", &["capture/capture_service", "capture/topic"]),
    ("query/precomputed", &["query/serve/query_http", "query/serve/query_log_http", "query/mysql"]),
];

fn leading_name(text: &str) -> &str {
    text.split(|c: char| !(c.is_alphanumeric() || c == '_')).next().unwrap_or(text)
}

/// The name and the body's length of a function that begins with the first line. It relies on rustfmt's layout.
fn function<'a>(lines: &[&'a str]) -> Option<(&'a str, usize)> {
    let (before, rest) = lines.first()?.split_once("fn ")?;
    if before.contains('"') {
        return None;
    }
    let opens = lines.iter().position(|line| line.ends_with(['{', '}', ';'])).filter(|at| lines[*at].ends_with('{'))?;
    let end = format!("{}}}", &before[..before.len() - before.trim_start().len()]);
    let body = lines[opens + 1..].iter().take_while(|line| **line != end);
    Some((leading_name(rest), body.filter(|line| !line.is_empty()).count()))
}

/// The type whose inherent methods begin with this line.
fn implemented_type(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl").filter(|rest| !rest.contains(" for "))?;
    Some(leading_name(rest.strip_prefix(' ').or_else(|| Some(rest.split_once("> ")?.1))?))
}

#[test]
fn functions_fit_a_screen() {
    let mut complaints = Vec::new();
    for source in sources().iter().filter(|source| !is_test(&source.path)) {
        let lines: Vec<&str> = source.code.iter().map(|(_, code)| code.as_str()).collect();
        for (name, length) in (0..lines.len()).filter_map(|at| function(&lines[at..])) {
            if length > MOST_LINES {
                complaints.push(format!("src/{}: {name} has {length} lines; at most {MOST_LINES}", source.path));
            }
        }
    }
    assert_none(complaints);
}

#[test]
fn a_types_methods_are_in_few_files() {
    let sources = sources();
    let mut types: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
    for source in sources.iter().filter(|source| !is_test(&source.path)) {
        for name in source.code.iter().filter_map(|(_, code)| implemented_type(code)) {
            types.entry((folder(&source.path), name)).or_default().insert(&source.path);
        }
    }
    let mut complaints = Vec::new();
    for ((home, name), files) in types {
        let listed = SPREAD_TYPES.iter().find(|it| (it.0, it.1) == (home, name));
        let (count, most) = (files.len(), listed.map_or(MOST_FILES, |it| it.2));
        if count > most {
            complaints.push(format!("{name} has methods in {count} files; at most {most}: {files:?}"));
        } else if count < most && listed.is_some() {
            complaints.push(format!("{name} has methods in only {count} files; lower its number in SPREAD_TYPES"));
        }
    }
    assert_none(complaints);
}

#[test]
fn parts_do_not_import_what_is_built_on_them() {
    let is_in = |path: &str, part: &str| {
        path.strip_prefix(part).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '.']))
    };
    let (sources, mut complaints) = (sources(), Vec::new());
    for (part, users) in IMPORTED_ONLY_BY {
        assert!(sources.iter().any(|source| is_in(&source.path, part)), "there is no {part}");
        let may_import = |path: &str| is_test(path) || users.iter().chain([&part]).any(|user| is_in(path, user));
        for source in sources.iter().filter(|it| folder(&it.path) == folder(part) && !may_import(&it.path)) {
            for (line, _) in named_paths(source).iter().filter(|(_, named)| is_in(&named.join("/"), part)) {
                complaints.push(format!("src/{}:{line}: imports {part}, which is above it", source.path));
            }
        }
    }
    assert_none(complaints);
}

#[test]
fn functions_and_impl_blocks_are_found() {
    assert_eq!(function(&["  pub fn f(", "  ) {", "    if a {", "", "    }", "  }", "}"]), Some(("f", 2)));
    assert_eq!(function(&["fn declared();", "fn other() {", "}"]), None);
    assert_eq!(implemented_type("impl<'a> Binder<'a> {"), Some("Binder"));
    assert_eq!(implemented_type("impl Default for Fold {"), None);
}
