//! Regular expressions, by a library that matches in linear time.
//!
//! Invariant: one search costs at most `MOST_STEPS`, and a query can be stopped between two. Compiled patterns take bounded memory.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use regex::{Captures, Regex, RegexBuilder};
use regex_syntax::hir::{Hir, HirKind};

use super::Availability::{Both, Mysql, Own};
use super::Body::{Row, Written};
use super::Declaration;
use super::texts::{MadeText, check_size};
use crate::expr::scalar::RowArguments;
use crate::expr::scalar::ScalarKernel::{ToBool, ToInt, ToText};
use crate::expr::{EvaluationContext, EvaluationError};
use crate::work_limit::WorkStep;

pub(super) const FUNCTIONS: &[Declaration] = &[
    (Both, "regexp_like(text, regexp, flags?) bool", "also `~`, or MySQL's `regexp`", Row(ToBool(is_match))),
    (Both, "regexp_instr(text, regexp) int", "the position of the first match, or 0", Row(ToInt(position))),
    (Own, "regexp_substr(text, regexp) text", "the first match, or null", Row(ToText(first_match))),
    (
        Mysql,
        "regexp_substr(text, regexp) text",
        "the first match, or `''`",
        Row(ToText(|it| first_match(it).map(|it| Some(it.unwrap_or_default())))),
    ),
    (
        Own,
        "regexp_replace(text, regexp, text, flags?) text",
        "the first match; all with `g`. `\\1` is a group",
        Row(ToText(replace::<false>)),
    ),
    (
        Mysql,
        "regexp_replace(text, regexp, text) text",
        "all matches. `\\1` and `$1` are a group",
        Row(ToText(replace::<true>)),
    ),
    (Mysql, "regexp rlike(text, regexp) bool", "", Written("mysql_regexp_like($1, $2)")),
];

/// The pattern's length, with its repetitions written out, times the text's. Half a second at worst.
const MOST_STEPS: usize = 1 << 24;
const MOST_PATTERN_BYTES: usize = 4 << 10;
const MOST_COMPILED_BYTES: usize = 4 << 20;
/// For each thread.
const CACHED_PATTERNS: usize = 16;

/// The library's classes of these names have only ASCII.
const CLASSES: [(&str, &str); 6] = [
    ("[:alpha:]", r"\p{L}"),
    ("[:alnum:]", r"\p{L}\p{N}"),
    ("[:upper:]", r"\p{Lu}"),
    ("[:lower:]", r"\p{Ll}"),
    ("[[:<:]]", r"\b{start}"),
    ("[[:>:]]", r"\b{end}"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
struct Flags {
    ignores_case: bool,
    is_by_line: bool,
}

struct Pattern {
    text: String,
    flags: Flags,
    regex: Regex,
    length: usize,
}

impl Pattern {
    /// Compiling may take seconds, whatever the length: to ignore case, each letter of a class is looked up.
    fn new(text: &str, flags: Flags, context: &EvaluationContext<'_>) -> Result<Self, EvaluationError> {
        let refused = EvaluationError::Regexp;
        if text.len() > MOST_PATTERN_BYTES {
            return Err(refused(format!("it has more than {MOST_PATTERN_BYTES} bytes")));
        }
        let written = in_librarys_syntax(text);
        context.allow(WorkStep::Long)?;
        let tree = regex_syntax::parse(&written).map_err(|error| match error {
            regex_syntax::Error::Parse(error) => refused(error.kind().to_string()),
            regex_syntax::Error::Translate(error) => refused(error.kind().to_string()),
            _ => refused("it is not valid".into()),
        })?;
        context.allow(WorkStep::Long)?;
        let mut builder = RegexBuilder::new(&written);
        builder.case_insensitive(flags.ignores_case).multi_line(flags.is_by_line).size_limit(MOST_COMPILED_BYTES);
        let regex = builder.build().map_err(|_| refused("it is too large; use smaller counts in {…}".into()))?;
        // Each step copies the places of all groups.
        let length = length_of(&tree).saturating_mul(regex.captures_len().div_ceil(8));
        if length.saturating_mul(64) > MOST_STEPS {
            return Err(refused("it is too large; use fewer groups, or smaller counts in {…}".into()));
        }
        Ok(Self { text: text.into(), flags, regex, length })
    }
}

/// Escapes what is a plain character for databases, and an operator for the library.
fn in_librarys_syntax(mut rest: &str) -> String {
    let (mut written, mut class_start) = (String::new(), None);
    while let Some(character) = rest.chars().next() {
        let next = rest[character.len_utf8()..].chars().next();
        let own = |length: usize| (&rest[..length], &rest[..length]);
        let (old, new) = CLASSES.into_iter().find(|it| rest.starts_with(it.0)).unwrap_or_else(|| {
            match (character, next, class_start) {
                ('\\', Some('<' | '>'), _) => (&rest[..2], &rest[1..2]),
                ('\\', Some(next), _) => own(1 + next.len_utf8()),
                ('{', ..) if !opens_argument(&written, &rest[1..]) => ("{", r"\{"),
                ('[', Some(':'), Some(_)) => own(rest.find(":]").map_or(1, |at| at + 2)),
                ('[', _, Some(_)) => ("[", r"\["),
                ('&', ..) => ("&", r"\&"),
                ('~', ..) => ("~", r"\~"),
                ('-', Some('-'), Some(_)) => ("--", r"-\-"),
                _ => own(character.len_utf8()),
            }
        });
        written.push_str(new);
        match (new, class_start) {
            ("[", None) => class_start = Some(written.len() + usize::from(next == Some('^'))),
            ("]", Some(start)) if written.len() > start + 1 => class_start = None,
            _ => {}
        }
        rest = &rest[old.len()..];
    }
    written
}

/// Is the brace between these that of `a{2,3}` or `\p{L}`?
fn opens_argument(before: &str, behind: &str) -> bool {
    let is_digit = |it: char| it.is_ascii_digit();
    let is_count =
        behind.starts_with(is_digit) && behind.trim_start_matches(|it| is_digit(it) || it == ',').starts_with('}');
    is_count || before.strip_suffix(['p', 'P', 'x', 'u', 'U', 'b']).is_some_and(|it| it.ends_with('\\'))
}

fn length_of(tree: &Hir) -> usize {
    let parts = tree.kind().subs().iter().map(length_of).fold(1, usize::saturating_add);
    match tree.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Repetition(repeated) => parts.saturating_mul(repeated.max.unwrap_or(repeated.min).max(1) as usize),
        _ => parts,
    }
}

/// The second argument, to search the first with. Plans do not hold it: they are many, and do not count its size.
fn pattern(it: &RowArguments<'_>, flags_index: usize) -> Result<Rc<Pattern>, EvaluationError> {
    thread_local!(static RECENT: RefCell<VecDeque<Rc<Pattern>>> = RefCell::default());
    it.context.check()?;
    let mut flags = Flags { ignores_case: it.collation.ignores_case(), is_by_line: false };
    for flag in it.text_or(flags_index, "").chars() {
        match flag {
            'i' | 'c' => flags.ignores_case = flag == 'i',
            'm' => flags.is_by_line = true,
            'g' => {}
            _ => return Err(EvaluationError::Regexp("its flags are i, c, m and g".into())),
        }
    }
    let pattern = RECENT.with_borrow_mut(|recent| {
        if let Some(known) = recent.iter().find(|known| known.text == it.text(1) && known.flags == flags) {
            return Ok(known.clone());
        }
        recent.truncate(CACHED_PATTERNS - 1);
        it.context.allow(WorkStep::Holding((recent.len() + 1) * MOST_COMPILED_BYTES))?;
        Pattern::new(it.text(1), flags, it.context).map(Rc::new).inspect(|new| recent.push_front(new.clone()))
    })?;
    match pattern.length.saturating_mul(it.text(0).len()) {
        ..=MOST_STEPS => Ok(pattern),
        _ => Err(EvaluationError::Regexp("it is too long for a text this long; shorten one of them".into())),
    }
}

fn is_match(it: &RowArguments<'_>) -> Result<Option<bool>, EvaluationError> {
    Ok(Some(pattern(it, 2)?.regex.is_match(it.text(0))))
}

fn position(it: &RowArguments<'_>) -> Result<Option<i64>, EvaluationError> {
    let found = pattern(it, 2)?.regex.find(it.text(0));
    Ok(Some(found.map_or(0, |found| it.text(0)[..found.start()].chars().count() as i64 + 1)))
}

fn first_match(it: &RowArguments<'_>) -> MadeText {
    Ok(pattern(it, 2)?.regex.find(it.text(0)).map(|found| found.as_str().into()))
}

fn replace<const IS_MYSQL: bool>(it: &RowArguments<'_>) -> MadeText {
    let (pattern, text) = (pattern(it, 3)?, it.text(0));
    let most = if IS_MYSQL || it.text_or(3, "").contains('g') { usize::MAX } else { 1 };
    let (mut result, mut done) = (String::new(), 0);
    for groups in pattern.regex.captures_iter(text).take(most) {
        it.context.check()?;
        result.push_str(&text[done..groups.get_match().start()]);
        write_replacement(&mut result, it.text(2), &groups, IS_MYSQL)?;
        done = groups.get_match().end();
    }
    Ok(Some(result + &text[done..]))
}

fn write_replacement(
    out: &mut String,
    replacement: &str,
    groups: &Captures<'_>,
    is_mysql: bool,
) -> Result<(), EvaluationError> {
    let mut rest = replacement.chars().peekable();
    while let Some(character) = rest.next() {
        let is_group = |number: &usize| character == '\\' || is_mysql && character == '$' && *number < groups.len();
        match rest.peek().and_then(|next| next.to_digit(10)).map(|digit| digit as usize).filter(is_group) {
            Some(number) => out.extend(rest.next().and(groups.get(number)).map(|group| group.as_str())),
            None if character == '\\' && !is_mysql && rest.next_if_eq(&'&').is_some() => out.push_str(&groups[0]),
            None if character == '\\' => out.push(rest.next_if(|next| is_mysql || *next == '\\').unwrap_or('\\')),
            None => out.push(character),
        }
        check_size(out.len(), 1)?;
    }
    Ok(())
}
