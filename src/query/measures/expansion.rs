//! Rewrites a query over `measures_day` and its siblings into plain SQL. Pure.
//!
//! In a `select` that has `measure(x)` or `sum(x)`, the table stands for the rows behind these measures. In any other it has one row for
//! each window, merchant and value of the dimensions that the text names.
//!
//! Invariant: the result reads only what the caller may read without it. A table, view or `with` query of such a name goes first.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, RecordBatch};
use holdfast_model::aggregate_table::aggregate_named;
use holdfast_model::catalog::Catalog;
use holdfast_model::metric::WINDOW_START;
use holdfast_model::sql_error::{SqlError, SqlErrorKind};
use holdfast_model::suggestions::advice;
use holdfast_model::window::WindowKind;
use holdfast_rpc::caller::Caller;
use sqlparser::keywords::{Keyword, RESERVED_FOR_TABLE_ALIAS};
use sqlparser::tokenizer::Token;

use super::null_visibility::{NullVisibility, UnknownValue};
use super::query_tokens::{NameCall, QueryTokens};
use super::select::{MeasureSelect, quoted};
use super::{Measure, Measures, listing};
use crate::named_data::NamedData;
use crate::note::{AnswerNote, NoteKind};
use crate::quality::add_new;
use crate::sql::normalised_sql::{TextLimits, check, tokens};

const PREFIX: &str = "measures_";
pub const GRAINS: [WindowKind; 4] = [WindowKind::Hour, WindowKind::Day, WindowKind::Week, WindowKind::Month];
/// Each makes the text longer by all that it stands for.
const MOST_USES: usize = 200;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Expansion {
    pub sql: String,
    /// The same, but it stops with `QueryError::Doubt` where a measure is unknown. `None`: the answer would show that.
    pub strict_sql: Option<String>,
    pub nulls: NullVisibility,
    /// A measure may be no money, so that its aggregate may meet several currencies and be right.
    pub may_mix_currencies: bool,
    notes: Vec<AnswerNote>,
    /// Each for an answer whose column of this name has nulls.
    notes_on_nulls: Vec<(String, AnswerNote)>,
}

impl Expansion {
    pub fn notes_for(&self, rows: &RecordBatch) -> Vec<AnswerNote> {
        self.notes.iter().chain(self.notes_on_nulls_in(rows)).cloned().collect()
    }

    /// Does the answer show a measure that is unknown for some group?
    pub fn shows_nulls(&self, rows: &RecordBatch) -> bool {
        self.notes_on_nulls_in(rows).next().is_some()
    }

    fn notes_on_nulls_in<'a>(&'a self, rows: &'a RecordBatch) -> impl Iterator<Item = &'a AnswerNote> {
        let has_nulls = move |name: &str| {
            let mut named = rows
                .schema_ref()
                .fields()
                .iter()
                .zip(rows.columns())
                .filter(|it| it.0.name().eq_ignore_ascii_case(name))
                .peekable();
            named.peek().is_none() || named.any(|(_, column)| column.null_count() > 0)
        };
        self.notes_on_nulls.iter().filter(move |(name, _)| has_nulls(name)).map(|(_, note)| note)
    }
}

pub fn table_name(grain: WindowKind) -> String {
    format!("{PREFIX}{grain}")
}

/// Of the table of measures with this name, unless something else has it.
pub fn grain_of(name: &str, catalog: &Catalog) -> Option<WindowKind> {
    let grain = GRAINS.into_iter().find(|grain| table_name(*grain).eq_ignore_ascii_case(name))?;
    (catalog.view(name).is_none() && catalog.metric_table(name).is_none() && catalog.table(name).is_none())
        .then_some(grain)
}

/// Cheap enough for every query.
pub fn may_name_measures(sql: &str) -> bool {
    let bytes = sql.as_bytes();
    memchr::memchr_iter(b'_', bytes)
        .any(|at| bytes[(at + 1).saturating_sub(PREFIX.len())..=at].eq_ignore_ascii_case(PREFIX.as_bytes()))
}

/// `None`: it names no table of measures.
pub fn expand(
    sql: &str,
    limits: TextLimits,
    all: &Measures,
    catalog: &Catalog,
    caller: &Caller,
) -> Result<Option<Expansion>, SqlError> {
    // The planners say what is wrong with such a text.
    let Some(tokens) = tokens(sql).ok().filter(|tokens| check(sql, tokens, limits).is_ok()) else { return Ok(None) };
    let text = QueryTokens::new(sql, tokens);
    let tables: Vec<_> = (0..text.tokens.len()).filter_map(|at| Some((at, text.table_at(at, catalog)?))).collect();
    if tables.is_empty() {
        return Ok(None);
    }
    let readable = all.readable_by(caller, catalog);
    let expanded = |is_strict| {
        let all = (!caller.has_list()).then_some(all);
        let mut expander = Expander {
            text: &text,
            readable: &readable,
            all,
            is_strict,
            are_amounts_named: catalog.money().amounts.is_some(),
            unknown: Vec::new(),
            edits: Vec::new(),
            result: Expansion::default(),
        };
        for (place, (at, grain)) in tables.iter().enumerate() {
            if tables[..place].iter().any(|(other, _)| text.selects[*other].0 == text.selects[*at].0) {
                return Err(text.error(*at, "one table of measures in each select; put the others into subqueries"));
            }
            expander.table(*at, *grain)?;
        }
        let Expander { mut edits, mut result, unknown, .. } = expander;
        edits.sort_by_key(|(range, _)| range.start);
        let mut done = 0;
        for (range, replacement) in edits {
            result.sql.extend([&sql[done..range.start], &replacement]);
            done = range.end;
        }
        result.sql.push_str(&sql[done..]);
        Ok((result, unknown))
    };
    let (mut result, unknown) = expanded(false)?;
    result.nulls = NullVisibility::of(&text, unknown);
    if result.nulls != NullVisibility::Shown {
        result.strict_sql = Some(expanded(true)?.0.sql);
    }
    Ok(Some(result))
}

/// It names only measures that the caller may read, and their groups.
fn noted(text: String) -> AnswerNote {
    AnswerNote::new(text, NamedData::Nothing)
}

fn note_on_nulls(measure: &Measure) -> Option<AnswerNote> {
    let (name, is_converted) = (&measure.name, measure.formula.parts().iter().any(|part| part.is_converted()));
    match measure.apart_by() {
        Some(column) => Some(noted(format!("{name} is null for a group with several currencies; group by {column}"))),
        None => is_converted.then(|| noted(format!("{name} is null for a group that lacks an exchange rate"))),
    }
}

struct Expander<'a> {
    text: &'a QueryTokens<'a>,
    readable: &'a [Arc<Measure>],
    /// All measures, if the caller may know of them.
    all: Option<&'a Measures>,
    is_strict: bool,
    /// Otherwise any decimal is taken for an amount, also a weight.
    are_amounts_named: bool,
    /// Where the text has measures that may be unknown.
    unknown: Vec<UnknownValue>,
    edits: Vec<(Range<usize>, String)>,
    result: Expansion,
}

impl<'a> Expander<'a> {
    /// The name may begin with its table's.
    fn measure(&self, name: &str) -> Option<&'a Measure> {
        let find = |name: &str| self.readable.iter().find(|it| it.name.eq_ignore_ascii_case(name)).map(|it| &**it);
        find(name).or_else(|| find(name.split_once('.')?.1))
    }

    fn table(&mut self, at: usize, grain: WindowKind) -> Result<(), SqlError> {
        let text = self.text;
        let own = || (1..text.tokens.len()).filter(move |other| text.selects[*other].0 == text.selects[at].0);
        let (mut uses, mut others) = (Vec::new(), Vec::new());
        for call in own().filter_map(|other| text.call_at(other)) {
            match (self.measure(&call.name), call.function.as_str()) {
                (Some(measure), "measure" | "sum") => uses.push((call, measure)),
                (Some(_), function) if aggregate_named(function).is_some() => others.push(call),
                (None, "measure") if self.all.is_some_and(|all| all.get(&call.name).is_some()) => {
                    let message = format!(
                        "the token may not read what '{}' is computed from: it needs the scope rows, and an owner",
                        call.name
                    );
                    return Err(text.error(call.tokens.start + 2, message));
                }
                (None, "measure") => {
                    let known = advice(&call.name, self.readable.iter().map(|it| it.name.as_str()));
                    let message = format!("there is no measure '{}'{known}", call.name);
                    return Err(text.error(call.tokens.start + 2, message).of_kind(SqlErrorKind::UnknownName));
                }
                _ => {}
            }
        }
        if self.edits.len() + uses.len() >= MOST_USES {
            return Err(text.error(at, format!("a query can use measures {MOST_USES} times")));
        }
        let relation = match (uses.is_empty(), others.first()) {
            (false, None) => self.rows_behind(at, grain, &uses)?,
            (false, Some(NameCall { function, tokens, .. })) => {
                let message =
                    format!("{function} of a measure needs a subquery that computes the measure for each group");
                return Err(text.error(tokens.start, message));
            }
            (true, _) => self.one_row_each(at, grain, own())?,
        };
        let has_alias = text.word(at + 1).is_some_and(|word| !RESERVED_FOR_TABLE_ALIAS.contains(&word.keyword));
        let alias = if has_alias { String::new() } else { format!(" as {}", table_name(grain)) };
        self.edits.push((text.bytes(&(at..at + 1)), format!(" {relation}{alias} ")));
        Ok(())
    }

    fn select(
        &mut self,
        at: usize,
        grain: WindowKind,
        measures: &[&'a Measure],
    ) -> Result<(MeasureSelect<'a>, Vec<&'a str>), SqlError> {
        for measure in measures {
            let name = &measure.name;
            if !measure.has_grain(grain) {
                return Err(self
                    .text
                    .error(at, format!("the measure '{name}' has no windows that fit into one {grain}")));
            }
        }
        let select = MeasureSelect::of_windows(measures, grain);
        for dimension in measures.iter().flat_map(|measure| measure.dimensions()) {
            let (name, lacking) = (&dimension.name, measures.iter().find(|it| it.dimension(&dimension.name).is_none()));
            let place = self.text.column_in(name, at).filter(|_| self.measure(name).is_none());
            if let Some((place, lacking)) = place.zip(lacking) {
                return Err(self.text.error(place, format!("the measure {} has no group '{name}'", lacking.name)));
            }
        }
        let names_inner = |name: &&str| self.measure(name).is_none() && self.text.column_in(name, at).is_some();
        let select = if select.inner_columns().iter().any(names_inner) { select.into_subquery() } else { select };
        self.result.may_mix_currencies |= !self.are_amounts_named && measures.iter().any(|it| it.apart_by().is_none());
        let mut currencies = Vec::new();
        add_new(&mut currencies, measures.iter().filter_map(|measure| measure.sole_currency()));
        if currencies.len() > 1 {
            let text = format!("the measures are in different currencies: {}", currencies.join(", "));
            add_new(&mut self.result.notes, [noted(text).of_kind(NoteKind::MixedCurrencies)]);
        }
        let is_needed =
            |name: &&str| self.text.has_word(name) || measures.iter().any(|it| it.apart_by() == Some(*name));
        let dimensions = select.dimensions().into_iter().map(|it| it.name.as_str()).filter(is_needed).collect();
        Ok((select, dimensions))
    }

    fn rows_behind(
        &mut self,
        at: usize,
        grain: WindowKind,
        uses: &[(NameCall, &'a Measure)],
    ) -> Result<String, SqlError> {
        let (select, dimensions) =
            self.select(at, grain, &uses.iter().map(|(_, measure)| *measure).collect::<Vec<_>>())?;
        self.check_bare_measures(at, uses, &dimensions)?;
        for (NameCall { function, tokens, .. }, measure) in uses {
            let name = &measure.name;
            if self.text.is_keyword(tokens.end, &[Keyword::OVER, Keyword::FILTER]) {
                return Err(self.text.error(
                    tokens.end,
                    "a measure takes no `filter` or `over`; use where, or sum(measure(…)) over (…)",
                ));
            }
            if function == "sum" && !measure.formula.adds_up() {
                add_new(
                    &mut self.result.notes,
                    [noted(format!("{name} does not add up, so sum({name}) is its value for the whole group"))],
                );
            }
            let alias =
                if self.text.is_whole_item(tokens, at) { format!(" as {}", quoted(name)) } else { String::new() };
            // Unless it is a column of the answer, nothing shows whether a null was left out of a sum or failed a condition.
            match (note_on_nulls(measure), self.text.answer_column(tokens, at, name)) {
                (Some(note), Some(column)) => self.result.notes_on_nulls.push((column, note)),
                (note, _) => add_new(&mut self.result.notes, note),
            }
            self.watch(measure, tokens.clone());
            let value = self.value(&select, measure);
            self.edits.push((self.text.bytes(tokens), format!(" ({value}){alias}")));
        }
        Ok(select.relation(&dimensions))
    }

    fn value(&self, select: &MeasureSelect<'_>, measure: &Measure) -> String {
        if self.is_strict { select.strictly_checked(measure) } else { select.checked(measure) }
    }

    /// These tokens stand for the measure.
    fn watch(&mut self, measure: &Measure, tokens: Range<usize>) {
        if note_on_nulls(measure).is_some() {
            self.unknown.push(UnknownValue { tokens, measure: measure.name.clone(), name: measure.name.clone() });
        }
    }

    /// Before `group by`, such a name would mean a column of the measure's source, or nothing. Later it may be an alias.
    fn check_bare_measures(
        &self,
        at: usize,
        uses: &[(NameCall, &Measure)],
        dimensions: &[&str],
    ) -> Result<(), SqlError> {
        let text = self.text;
        let own = (1..text.tokens.len()).filter(|other| text.selects[*other].0 == text.selects[at].0);
        for other in own.take_while(|it| !text.is_keyword(*it, &[Keyword::GROUP, Keyword::HAVING, Keyword::ORDER])) {
            let Some((name, end)) = text.name_at(other) else { continue };
            let is_other_name = text.is_keyword(other - 1, &[Keyword::AS, Keyword::JOIN])
                || [Token::RParen, Token::Period].iter().any(|token| text.is(other - 1, token))
                || text.is(end, &Token::LParen)
                || dimensions.iter().any(|it| it.eq_ignore_ascii_case(&name))
                || uses.iter().any(|(call, _)| call.tokens.contains(&other));
            if !is_other_name && self.readable.iter().any(|it| it.name.eq_ignore_ascii_case(&name)) {
                return Err(text.error(
                    other,
                    format!("'{name}' is a measure: write measure({name}), and put a condition on it into having"),
                ));
            }
        }
        Ok(())
    }

    /// `own`: the places of the tokens of its `select`.
    fn one_row_each(
        &mut self,
        at: usize,
        grain: WindowKind,
        own: impl Iterator<Item = usize>,
    ) -> Result<String, SqlError> {
        let (text, mut measures, mut star) = (self.text, Vec::new(), None);
        for other in own {
            if let Some((measure, end)) = text.name_at(other).and_then(|(name, end)| Some((self.measure(&name)?, end)))
            {
                self.watch(measure, other..end);
                measures
                    .extend(Some(measure).filter(|it| !measures.iter().any(|known: &&Measure| known.name == it.name)));
            }
            star = star.or(text.is_star(other).then_some(other));
        }
        if star.is_some() || measures.is_empty() {
            measures = listing::columns_among(self.readable, grain);
        }
        if let Some(star) = star {
            measures.iter().for_each(|measure| self.watch(measure, star..star + 1));
        }
        if measures.is_empty() {
            return Err(text
                .error(at, format!("there is no measure by the {grain}"))
                .of_kind(SqlErrorKind::UnknownName));
        }
        let (select, mut dimensions) = self.select(at, grain, &measures)?;
        let owner =
            select.dimensions().into_iter().find(|it| measures[0].sources()[0].owner.as_ref() == Some(&it.name));
        add_new(&mut dimensions, owner.map(|it| it.name.as_str()));
        dimensions.retain(|name| self.measure(name).is_none());
        add_new(&mut self.result.notes, measures.iter().filter_map(|measure| note_on_nulls(measure)));
        let unsummable: Vec<_> =
            measures.iter().filter(|it| !it.formula.adds_up()).map(|it| it.name.as_str()).collect();
        if !unsummable.is_empty() {
            let (names, table) = (unsummable.join(", "), table_name(grain));
            let note = format!("do not add up {names} over rows of {table}; select measure(…) from it, for any group");
            add_new(&mut self.result.notes, [noted(note)]);
        }
        let keys: Vec<_> = [WINDOW_START].iter().chain(&dimensions).map(|name| quoted(name)).collect();
        let values: Vec<_> =
            measures.iter().map(|it| format!("{} as {}", self.value(&select, it), quoted(&it.name))).collect();
        let (keys, values, relation) = (keys.join(", "), values.join(", "), select.relation(&dimensions));
        Ok(format!("(select {keys}, {values} from {relation} as measured group by {keys})"))
    }
}
