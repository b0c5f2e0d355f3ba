//! README and `docs/`: every link, path and command in them exists.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{assert_none, collect_all};

/// A page without its code blocks, and its shell commands.
struct Page {
    /// From the repository's root on.
    path: PathBuf,
    prose: String,
    shell: Vec<String>,
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn pages() -> Vec<Page> {
    let mut files = vec![root().join("README.md")];
    collect_all(&root().join("docs"), &mut files);
    files.retain(|file| file.extension().is_some_and(|extension| extension == "md"));
    files.sort();
    files.into_iter().map(|file| page(&file)).collect()
}

fn page(file: &Path) -> Page {
    let (mut prose, mut shell, mut block) = (String::new(), Vec::new(), None);
    for line in fs::read_to_string(file).expect("a page is UTF-8").lines() {
        match (line.trim_start().strip_prefix("```"), &block) {
            (Some(kind), None) => block = Some(kind.trim().to_owned()),
            (Some(_), Some(_)) => block = None,
            (None, Some(kind)) if kind == "sh" => shell.push(line.to_owned()),
            (None, Some(_)) => {}
            (None, None) => {
                prose.push_str(line);
                prose.push('\n');
            }
        }
    }
    Page { path: file.strip_prefix(root()).expect("found below it").to_owned(), prose, shell }
}

/// What stands between `open` and `close`, for each `open`.
fn between<'a>(text: &'a str, open: &'a str, close: char) -> impl Iterator<Item = &'a str> {
    text.match_indices(open).filter_map(move |(at, _)| {
        let rest = &text[at + open.len()..];
        Some(&rest[..rest.find(close)?])
    })
}

/// A heading's name in links, as GitHub makes it.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().to_lowercase().replace(' ', "-");
    kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}

fn anchors(page: &Page) -> BTreeSet<String> {
    let headings = page.prose.lines().filter(|line| line.starts_with('#'));
    headings.map(|line| anchor(line.trim_start_matches('#'))).collect()
}

#[test]
fn every_link_leads_somewhere() {
    let pages = pages();
    let anchors: BTreeMap<&Path, BTreeSet<String>> = pages.iter().map(|page| (&*page.path, anchors(page))).collect();
    let mut complaints = Vec::new();
    for page in &pages {
        for link in between(&page.prose, "](", ')').filter(|link| !link.starts_with("http")) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let folder = page.path.parent().unwrap_or(Path::new(""));
            let target = if path.is_empty() { page.path.clone() } else { plain(&folder.join(path)) };
            let known = anchors.get(&*target).is_none_or(|known| anchor.is_empty() || known.contains(anchor));
            if !root().join(&target).exists() || !known {
                complaints.push(format!("{}: {link} leads nowhere", page.path.display()));
            }
        }
    }
    assert_none(complaints);
}

/// Without `..`.
fn plain(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.iter() {
        if part == ".." {
            plain.pop();
        } else if part != "." {
            plain.push(part);
        }
    }
    plain
}

#[test]
fn every_path_that_is_named_exists() {
    let mut complaints = Vec::new();
    for page in pages() {
        let text = format!("{}\n{}", page.prose, page.shell.join("\n"));
        let words = text.split(|c: char| c.is_whitespace() || "`()[]|,;\"'".contains(c));
        for word in
            words.filter(|word| ["scripts/", "tests/", "bench/", "src/"].iter().any(|start| word.starts_with(start)))
        {
            if !root().join(word.trim_end_matches(['.', ':'])).exists() {
                complaints.push(format!("{}: there is no {word}", page.path.display()));
            }
        }
        for rest in text.split("python3 -m ").skip(1) {
            let module = rest.split(|c: char| c.is_whitespace() || c == '`').next().unwrap_or(rest);
            let path = root().join(module.replace('.', "/"));
            let is_ours = module.starts_with("tests.") || module.starts_with("bench.");
            if is_ours && !path.with_extension("py").is_file() && !path.join("__main__.py").is_file() {
                complaints.push(format!("{}: there is no module {module}", page.path.display()));
            }
        }
    }
    assert_none(complaints);
}

/// Commands in shell blocks and in prose, from `holdfast` on.
fn commands(page: &Page) -> Vec<String> {
    let in_shell = page.shell.iter().filter_map(|line| {
        let line = line.split(" #").next().unwrap_or(line);
        line.split(['|', '$', '(']).find_map(|part| part.trim().strip_prefix("holdfast ").map(str::to_owned))
    });
    in_shell.chain(between(&page.prose, "`holdfast ", '`').map(str::to_owned)).collect()
}

#[test]
fn every_command_is_one_with_these_flags() {
    let mut helps: BTreeMap<Vec<String>, Option<String>> = BTreeMap::new();
    let mut help = |command: &[&str]| -> Option<String> {
        let key = command.iter().map(|word| (*word).to_owned()).collect();
        let ask = || {
            let asked = Command::new(env!("CARGO_BIN_EXE_holdfast")).args(command).arg("--help").output();
            let asked = asked.expect("the program was built for this test");
            asked.status.success().then(|| String::from_utf8_lossy(&asked.stdout).into_owned())
        };
        helps.entry(key).or_insert_with(ask).clone()
    };
    let (mut complaints, mut seen) = (Vec::new(), 0);
    for page in pages() {
        for command in commands(&page) {
            let words: Vec<&str> = command.split_whitespace().collect();
            let is_name =
                |word: &&str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-') && !word.starts_with('-');
            let Some(first) = words.first().filter(|word| is_name(word)) else { continue };
            // Commands of commands: `config check`, `bench pipeline`.
            let second = words
                .get(1)
                .filter(|word| is_name(word) && ["config", "bench", "definitions", "master"].contains(first));
            let path: Vec<&str> = [Some(first), second].into_iter().flatten().copied().collect();
            seen += 1;
            let Some(help) = help(&path) else {
                complaints.push(format!("{}: there is no `holdfast {}`", page.path.display(), path.join(" ")));
                continue;
            };
            let flags = words.iter().filter(|word| word.starts_with("--"));
            for flag in flags.map(|flag| flag.split('=').next().unwrap_or(flag)).filter(|flag| !help.contains(*flag)) {
                complaints.push(format!("{}: `holdfast {}` has no {flag}", page.path.display(), path.join(" ")));
            }
        }
    }
    assert_none(complaints);
    assert!(seen > 50, "only {seen} commands were found: does this test still read them?");
}

#[test]
fn the_readme_is_one_page() {
    let lines = fs::read_to_string(root().join("README.md")).expect("there is one").lines().count();
    assert!(lines <= 150, "{lines} lines; the manual is in docs/");
}
