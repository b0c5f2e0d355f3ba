//! Reads JSON that is stored as text.
//!
//! Invariant: numbers keep their digits, and keys their order. A text that is no JSON gives null; a path that is not understood is an error.

use std::collections::BTreeMap;

use serde_json::Value;
use serde_json::value::RawValue;
use sqlparser::ast;

use super::Availability::{Both, Mysql, Own};
use super::Body::{Row, Written};
use super::texts::MadeText;
use super::{Compiled, Declaration};
use crate::expr::EvaluationError;
use crate::expr::compile::Compiler;
use crate::expr::node::{ExprNode, TypedExpr};
use crate::expr::scalar::RowArguments;
use crate::expr::scalar::ScalarKernel::{ToBool, ToInt, ToJson, ToText};

pub(super) const FUNCTIONS: &[Declaration] = &[
    (
        Own,
        "json_value(json, path) text",
        "a text, number or bool; otherwise null",
        Row(ToText(|it| Ok(plain_value(it)?.map(text_of)))),
    ),
    (Both, "json_extract(json, path, …) json", "also MySQL's `->`. It is compared unquoted", Row(ToJson(extract))),
    (Both, "json_unquote(json) text", "MySQL's `->>` extracts and unquotes", Row(ToText(unquote))),
    (Both, "json_quote(text) json", "a JSON string", Row(ToText(|it| Ok(Some(Value::from(it.text(0)).to_string()))))),
    (Both, "json_valid(json) bool", "is it JSON?", Row(ToBool(|it| Ok(Some(document(it).is_some()))))),
    (Both, "json_type(json) text", "such as `OBJECT`", Row(ToText(|it| Ok(document(it).map(|it| type_of(it).into()))))),
    (Both, "json_length(json, path?) int", "of an array or object; otherwise 1", Row(ToInt(length))),
    (Both, "json_keys(json, path?) json", "of an object", Row(ToText(keys))),
    (Both, "json_contains(json, json, path?) bool", "has the first all of the second?", Row(ToBool(contains))),
    (Mysql, "json_value(json, path) text", "a bool is 1 or 0", Row(ToText(|it| Ok(plain_value(it)?.map(numeral_of))))),
    (Mysql, "->(json, path) json", "", Written("json_extract($1, $2)")),
    (Mysql, "->>(json, path) text", "", Written("json_unquote(json_extract($1, $2))")),
];

/// Each step reads its part of the text again.
const MOST_STEPS: usize = 32;

enum PathStep {
    Key(String),
    Item(usize),
    LastItem,
    AllKeys,
    AllItems,
}

pub fn is_json(typed: &TypedExpr) -> bool {
    matches!(typed.node, ExprNode::Call(ToJson(_), ..))
}

/// What was extracted, as it is compared and counted: a JSON string stands for its text.
pub fn unquoted(compiler: &Compiler<'_>, typed: TypedExpr, place: &ast::Expr) -> Compiled {
    if is_json(&typed) { compiler.call(ToText(unquote), vec![typed], place) } else { Ok(typed) }
}

/// As `unquoted`, where it becomes a number: `true` is 1.
pub fn as_numeral(compiler: &Compiler<'_>, typed: TypedExpr, place: &ast::Expr) -> Compiled {
    if is_json(&typed) {
        compiler.call(ToText(|it| Ok(Some(numeral_of(it.text(0))))), vec![typed], place)
    } else {
        Ok(typed)
    }
}

fn first_step(path: &str) -> Option<(PathStep, &str)> {
    if let Some((index, rest)) = path.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return match index.trim() {
            "*" => Some((PathStep::AllItems, rest)),
            "last" => Some((PathStep::LastItem, rest)),
            number => Some((PathStep::Item(number.parse().ok()?), rest)),
        };
    }
    let path = path.strip_prefix('.')?;
    if path.starts_with('"') {
        let mut texts = serde_json::Deserializer::from_str(path).into_iter::<String>();
        return Some((PathStep::Key(texts.next()?.ok()?), &path[texts.byte_offset()..]));
    }
    match path.split_at(path.find(['.', '[']).unwrap_or(path.len())) {
        ("*", rest) => Some((PathStep::AllKeys, rest)),
        (key, rest) => (!key.is_empty() && !key.contains('*')).then(|| (PathStep::Key(key.into()), rest)),
    }
}

fn steps_of(path: &str) -> Result<Vec<PathStep>, EvaluationError> {
    let invalid = || EvaluationError::invalid(path, "JSON path such as $.items[0].name");
    let (mut rest, mut steps) = (path.trim().strip_prefix('$').ok_or_else(invalid)?, Vec::new());
    while !rest.is_empty() {
        let (step, behind) = first_step(rest).filter(|_| steps.len() < MOST_STEPS).ok_or_else(invalid)?;
        steps.push(step);
        rest = behind;
    }
    Ok(steps)
}

fn document<'a>(it: &'a RowArguments<'_>) -> Option<&'a str> {
    serde_json::from_str(it.text(0)).ok().map(RawValue::get)
}

fn items(json: &str) -> Option<Vec<&str>> {
    Some(serde_json::from_str::<Vec<&RawValue>>(json).ok()?.into_iter().map(RawValue::get).collect())
}

fn members(json: &str) -> Option<Vec<(String, &str)>> {
    let by_key: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
    let mut members: Vec<_> = by_key.into_iter().map(|(key, value)| (key, value.get())).collect();
    // They all lie in `json`.
    members.sort_by_key(|(_, value)| value.as_ptr());
    Some(members)
}

fn below<'a>(json: &'a str, step: &PathStep) -> Vec<&'a str> {
    // As in MySQL, what is no array is its own first item.
    let listed = || items(json).unwrap_or_else(|| vec![json]).into_iter();
    let named = || members(json).into_iter().flatten();
    match step {
        PathStep::Key(key) => named().filter(|it| it.0 == *key).map(|it| it.1).collect(),
        PathStep::AllKeys => named().map(|it| it.1).collect(),
        PathStep::Item(index) => Vec::from_iter(listed().nth(*index)),
        PathStep::LastItem => Vec::from_iter(listed().next_back()),
        PathStep::AllItems => items(json).unwrap_or_default(),
    }
}

fn all_at<'a>(it: &'a RowArguments<'_>, steps: &[PathStep]) -> Vec<&'a str> {
    steps.iter().fold(Vec::from_iter(document(it)), |found, step| found.iter().flat_map(|it| below(it, step)).collect())
}

fn first_at<'a>(it: &'a RowArguments<'_>, path_index: usize) -> Result<Option<&'a str>, EvaluationError> {
    let steps = steps_of(it.text_or(path_index, "$"))?;
    if has_wildcard(&steps) {
        return Err(EvaluationError::invalid(it.text(path_index), "path of one value; only json_extract takes *"));
    }
    Ok(all_at(it, &steps).first().copied())
}

fn has_wildcard(steps: &[PathStep]) -> bool {
    steps.iter().any(|step| matches!(step, PathStep::AllKeys | PathStep::AllItems))
}

fn extract(it: &RowArguments<'_>) -> MadeText {
    let (mut found, mut is_list) = (String::new(), it.len() > 2);
    for index in 1..it.len() {
        let steps = steps_of(it.text(index))?;
        is_list |= has_wildcard(&steps);
        all_at(it, &steps).into_iter().for_each(|one| found.extend([",", one]));
        it.context.allow_texts(found.len())?;
    }
    Ok(found.strip_prefix(',').map(spaced).map(|found| if is_list { format!("[{found}]") } else { found }))
}

/// With one space behind commas and colons, and no other.
fn spaced(json: &str) -> String {
    let (mut rest, mut out, mut is_in_text) = (json.chars(), String::with_capacity(json.len()), false);
    while let Some(character) = rest.next() {
        is_in_text ^= character == '"';
        match character {
            '\\' => out.extend(['\\'].into_iter().chain(rest.next())),
            ',' | ':' if !is_in_text => out.extend([character, ' ']),
            _ if is_in_text || !character.is_whitespace() => out.push(character),
            _ => {}
        }
    }
    out
}

fn text_of(json: &str) -> String {
    serde_json::from_str(json).unwrap_or_else(|_| json.into())
}

fn unquote(it: &RowArguments<'_>) -> MadeText {
    Ok(Some(text_of(it.text(0))))
}

fn plain_value<'a>(it: &'a RowArguments<'_>) -> Result<Option<&'a str>, EvaluationError> {
    Ok(first_at(it, 1)?.filter(|json| !json.starts_with(['{', '[', 'n'])))
}

fn numeral_of(json: &str) -> String {
    json.parse::<bool>().map_or_else(|_| text_of(json), |it| u8::from(it).to_string())
}

fn type_of(json: &str) -> &'static str {
    match json.as_bytes()[0] {
        b'{' => "OBJECT",
        b'[' => "ARRAY",
        b'"' => "STRING",
        b't' | b'f' => "BOOLEAN",
        b'n' => "NULL",
        _ if json.contains(['.', 'e', 'E']) => "DOUBLE",
        _ => "INTEGER",
    }
}

fn length(it: &RowArguments<'_>) -> Result<Option<i64>, EvaluationError> {
    let count = |json| items(json).map(|all| all.len()).or_else(|| members(json).map(|all| all.len())).unwrap_or(1);
    Ok(first_at(it, 1)?.map(|json| count(json) as i64))
}

fn keys(it: &RowArguments<'_>) -> MadeText {
    let keys = first_at(it, 1)?.and_then(members).map(|all| all.into_iter().map(|(key, _)| key).collect::<Value>());
    Ok(keys.map(|keys| spaced(&keys.to_string())))
}

fn contains(it: &RowArguments<'_>) -> Result<Option<bool>, EvaluationError> {
    fn has(whole: &Value, part: &Value, goes_on: &dyn Fn() -> bool) -> bool {
        match (whole, part) {
            (Value::Array(_), Value::Array(parts)) => parts.iter().all(|part| goes_on() && has(whole, part, goes_on)),
            (Value::Array(items), _) => items.iter().any(|item| has(item, part, goes_on)),
            (Value::Object(whole), Value::Object(parts)) => {
                parts.iter().all(|(key, part)| whole.get(key).is_some_and(|it| has(it, part, goes_on)))
            }
            _ if whole.is_f64() || part.is_f64() => whole.as_f64() == part.as_f64(),
            _ => whole == part,
        }
    }
    // Parsed, JSON takes many times its size.
    super::texts::check_size(it.text(0).len().max(it.text(1).len()), 1)?;
    let parsed = |json: &str| serde_json::from_str::<Value>(json).ok();
    let both = first_at(it, 2)?.and_then(parsed).zip(parsed(it.text(1)));
    let found = both.map(|(whole, part)| has(&whole, &part, &|| it.context.check().is_ok()));
    it.context.check().map(|()| found)
}
