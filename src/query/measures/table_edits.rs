//! Decides which rows stand for a table of measures, and writes the edits that put them there. Pure.
//!
//! Invariant: a joined table and other aggregates meet the table as one row for each window, merchant and used group, whichever rows are behind the measures.

use std::sync::Arc;

use holdfast_model::doubt::DoubtCode;
use holdfast_model::metric::WINDOW_START;
use holdfast_model::sql_error::{SqlError, SqlErrorKind};
use holdfast_model::work_limit::WorkStep;
use sqlparser::ast::{Expr, Ident};
use sqlparser::tokenizer::{Span, TokenWithSpan};

use super::expansion::{Expansion, ExpansionInput, NullNote, table_name};
use super::null_visibility::NullVisibility;
use super::query_names::{BoundNames, KeptName};
use super::select::MeasureSelect;
use super::table_use::{CallForm, Certainty, MeasureCall, Mention, Projection, TableUse};
use super::{Measure, MeasureCurrency, listing};
use crate::QueryError;
use crate::named_data::NamedData;
use crate::note::{AnswerNote, NoteKind};
use crate::quality::add_new;
use crate::relational::budget::allow;
use crate::relational::trees::has_part;
use crate::sql::builder::{SqlCast, SqlExpr, SqlFrom, SqlSelect, call, column, null, number};
use crate::sql::money_marks::marked;
use crate::sql::query_parts::subquery;
use crate::sql::rewrite::children;
use crate::sql::tree_edits::{ColumnNaming, StrayNames, TreeEdit, TreeEdits, too_much};

/// Each makes the tree larger by all that it stands for.
const MOST_USES: usize = 200;
/// Numbers the rows behind one row of the table.
const ROW_NUMBER: &str = "row behind";
/// For the columns that a subquery passes on to the measures around it.
const PASSED: &str = "passed ";

struct TableEditor<'a> {
    input: &'a ExpansionInput<'a>,
    readable: &'a [Arc<Measure>],
    tokens: &'a [TokenWithSpan],
    edits: TreeEdits,
    doubtful_sums: Vec<Span>,
    /// Not all the query's money is in one fixed currency.
    has_currencies: bool,
    result: Expansion,
}

pub fn expansion(
    names: BoundNames,
    tokens: &[TokenWithSpan],
    input: &ExpansionInput<'_>,
    readable: &[Arc<Measure>],
) -> Result<Expansion, QueryError> {
    let BoundNames { tables, kept_names, doubtful_sums, nulls } = names;
    let result = Expansion { nulls, ..Expansion::default() };
    let edits = TreeEdits::default();
    let mut editor = TableEditor { input, readable, tokens, edits, doubtful_sums, has_currencies: false, result };
    let used: Vec<_> = tables.iter().flat_map(|table| editor.selected_measures(table)).collect();
    editor.has_currencies = !matches!(currencies_of(&used)[..], [] | [MeasureCurrency::One(_)]);
    for table in tables.iter().filter(|table| editor.has_plain_sums(table)).collect::<Vec<_>>() {
        table.calls.iter().for_each(|call| editor.take_as_plain_sum(call));
    }
    for KeptName { place, name } in kept_names {
        editor.add(place, TreeEdit::Name(name))?;
    }
    let mut uses = 0;
    for table in &tables {
        uses += 1 + table.calls.len();
        if uses > MOST_USES {
            return Err(editor.error(table.place, format!("a query can use measures {MOST_USES} times")).into());
        }
        allow(input.limit, WorkStep::Short)?;
        editor.table(table)?;
    }
    for place in std::mem::take(&mut editor.doubtful_sums).into_iter().filter(|_| input.guards.sums) {
        editor.add(place, TreeEdit::SoleValue(DoubtCode::SummedMeasure))?;
    }
    Ok(Expansion { edits: Arc::new(editor.edits), ..editor.result })
}

impl<'a> TableEditor<'a> {
    fn error(&self, place: Span, message: impl Into<String>) -> SqlError {
        SqlError::at(self.input.text.sql, place, message)
    }

    fn add(&mut self, place: Span, edit: TreeEdit) -> Result<(), SqlError> {
        self.edits.add(self.tokens, place, edit);
        if self.edits.fits(self.input.limits) { Ok(()) } else { Err(too_much(self.input.text.sql, place)) }
    }

    fn note(&mut self, note: Option<AnswerNote>) {
        add_new(&mut self.result.notes, note);
    }

    fn measure(&self, name: &str) -> Option<&'a Measure> {
        self.readable.iter().find(|it| it.name.eq_ignore_ascii_case(name)).map(|it| &**it)
    }

    fn measure_of(&self, call: &MeasureCall) -> &'a Measure {
        &self.readable[call.measure]
    }

    /// The measures that it names outside of calls.
    fn bare_measures<'t>(&self, table: &'t TableUse) -> Vec<&'t Mention> {
        let is_bare = |it: &&Mention| it.certainty == Certainty::Sure && self.measure(&it.name.value).is_some();
        table.mentions.iter().filter(is_bare).collect()
    }

    /// 0.3.0 has answered `sum((x))` beside `max(x)`.
    fn has_plain_sums(&self, table: &TableUse) -> bool {
        table.calls.iter().all(|call| call.form == CallForm::SumOfParentheses) && !self.bare_measures(table).is_empty()
    }

    fn take_as_plain_sum(&mut self, call: &MeasureCall) {
        let measure = self.measure_of(call);
        self.doubtful_sums.extend((!measure.formula.adds_up_over_time()).then_some(call.place));
        if measure.may_be_unknown() {
            self.result.nulls = NullVisibility::Hidden;
        }
    }

    fn table(&mut self, table: &TableUse) -> Result<(), SqlError> {
        let rows = if !table.calls.is_empty() && !self.has_plain_sums(table) {
            self.rows_behind(table)?
        } else if let Some(projection) = table.projection.as_ref().filter(|it| self.can_pass_through(table, it)) {
            self.rows_passed_on(table, projection)?
        } else {
            self.one_row_each(table)?
        };
        self.add(table.place, TreeEdit::Table { table: rows, name: table.name.clone() })
    }

    fn select(&mut self, table: &TableUse, measures: &[&'a Measure]) -> Result<MeasureSelect<'a>, SqlError> {
        let grain = table.grain;
        if let Some(Measure { name, .. }) = measures.iter().find(|it| !it.has_grain(grain)) {
            return Err(
                self.error(table.place, format!("the measure '{name}' has no windows that fit into one {grain}"))
            );
        }
        if let Some(Measure { name, .. }) = measures.iter().find(|it| it.needs_zone()) {
            let message =
                format!("the measure '{name}' needs a merchant's zone: ask /api/v1/measures, with `timezone`");
            return Err(self.error(table.place, message));
        }
        for Mention { name, .. } in self.sure_groups(table, measures) {
            if let Some(lacking) = measures.iter().find(|it| it.dimension(&name.value).is_none()) {
                let message = format!("the measure {} has no group '{}'", lacking.name, name.value);
                return Err(self.error(name.span, message));
            }
        }
        // Otherwise any decimal is taken for an amount, also a weight.
        let are_amounts_named = self.input.catalog.money().amounts.is_some();
        self.result.may_mix_currencies |= !are_amounts_named && measures.iter().any(|it| it.apart_by().is_none());
        self.result.may_mix_currencies |= Measure::convert_themselves(&Vec::from_iter(measures.iter().map(|it| &**it)));
        let mut currencies = Vec::new();
        add_new(&mut currencies, measures.iter().filter_map(|measure| measure.sole_currency()));
        if currencies.len() > 1 {
            let text = format!("the measures are in different currencies: {}", currencies.join(", "));
            self.note(Some(noted(text).of_kind(NoteKind::MixedCurrencies)));
        }
        let select = MeasureSelect::of_windows(measures, grain).within(table.chosen_window.clone().map(SqlExpr::from));
        self.offer_columns(table, &select);
        let inner = select.inner_columns();
        let is_inner = |it: &Mention| {
            let is_measure = it.certainty == Certainty::Sure && self.measure(&it.name.value).is_some();
            !is_measure
                && it.certainty != Certainty::OrAlias
                && inner.iter().any(|name| name.eq_ignore_ascii_case(&it.name.value))
        };
        // Only the relational planner looks for the currencies of several measures in one expression.
        let needs_subquery = table.mentions.iter().any(is_inner) || currencies_of(measures).len() > 1;
        Ok(if needs_subquery { select.into_subquery() } else { select })
    }

    /// The names that can only mean a group, which some of the measures have.
    fn sure_groups<'t>(&self, table: &'t TableUse, measures: &[&Measure]) -> Vec<&'t Mention> {
        let is_group = |it: &&Mention| {
            it.certainty == Certainty::Sure
                && self.measure(&it.name.value).is_none()
                && measures.iter().any(|measure| measure.dimension(&it.name.value).is_some())
        };
        table.mentions.iter().filter(is_group).collect()
    }

    fn offer_columns(&mut self, table: &TableUse, select: &MeasureSelect<'_>) {
        let groups = select.dimensions().into_iter().map(|it| it.name.as_str());
        let own: Vec<_> = [WINDOW_START].into_iter().chain(groups).collect();
        let names = table.mentions.iter().map(|it| &it.name);
        let names: Vec<_> = names.filter(|it| !own.iter().any(|own| own.eq_ignore_ascii_case(&it.value))).collect();
        if !names.is_empty() {
            let measures = listing::columns_among(self.readable, table.grain).into_iter().map(|it| it.name.as_str());
            let joined = table.joined_columns.iter().flatten().map(String::as_str);
            let offered = own.iter().copied().chain(measures).chain(joined).map(str::to_owned).collect();
            self.edits.add_strays(StrayNames { names: names.into_iter().cloned().collect(), offered });
        }
    }

    fn value(&self, select: &MeasureSelect<'_>, measure: &Measure) -> SqlExpr {
        let is_strict = self.input.guards.unknown_values && self.result.nulls != NullVisibility::Shown;
        let value = if is_strict { select.strictly_checked(measure) } else { select.checked(measure) };
        match (select.currency(measure), measure.power_of_currency()) {
            (Some(currency), power) if power != 0 && self.has_currencies && self.input.guards.currencies => {
                marked(value, currency, power)
            }
            _ => value,
        }
    }

    /// For a `select` that has `measure(x)`.
    fn rows_behind(&mut self, table: &TableUse) -> Result<SqlFrom, SqlError> {
        let measures: Vec<_> = table.calls.iter().map(|call| self.measure_of(call)).collect();
        self.refuse_bare_measures(table, &measures)?;
        if let Some(call) = table.calls.iter().find(|it| self.measure_of(it).formula.has_level() && !table.is_by_window)
        {
            let name = &self.measure_of(call).name;
            let message =
                format!("'{name}' is a level, with a value for each window: group by window_start, or choose one by =");
            return Err(self.error(call.place, message));
        }
        let mut select = self.select(table, &measures)?;
        let mut groups = named_groups(table, &select, &measures);
        let is_joined = table.joined_columns.is_some();
        let is_numbered = !table.counting.is_empty();
        if is_numbered {
            select = select.into_subquery();
        }
        let columns = if is_joined { ColumnNaming::OfTable(table.name.clone()) } else { ColumnNaming::Plain };
        table.calls.iter().try_for_each(|call| self.call(call, &select, columns.clone()))?;
        if !is_numbered {
            return Ok(select.relation(&groups));
        }
        // Rows with equal keys meet the same joins and conditions, so the first can stand for all. An outer join may have none.
        for place in &table.counting {
            self.add(*place, TreeEdit::Filter(Box::new(column(ROW_NUMBER).or_else(number(1)).equals(number(1)))))?;
        }
        let owner = owner(&select, &measures);
        add_new(&mut groups, owner);
        let place = call("row_number", []).over(keys_of_rows(table, &select, owner), Vec::new());
        Ok(SqlSelect::all_and([place.named(ROW_NUMBER)], select.relation(&groups)).into_table())
    }

    /// Among the rows behind measures, such a name would mean a column of their source, or nothing.
    fn refuse_bare_measures(&self, table: &TableUse, measures: &[&Measure]) -> Result<(), SqlError> {
        let is_group = |it: &Mention| measures.iter().all(|measure| measure.dimension(&it.name.value).is_some());
        let Some(Mention { name, aggregate, .. }) = self.bare_measures(table).into_iter().find(|it| !is_group(it))
        else {
            return Ok(());
        };
        Err(match aggregate {
            Some(function) => self.error(
                function.span,
                format!("{function} of a measure needs a subquery that computes the measure for each group"),
            ),
            None => self.error(
                name.span,
                format!("'{0}' is a measure: write measure({0}), and put a condition on it into having", name.value),
            ),
        })
    }

    fn call(&mut self, call: &MeasureCall, select: &MeasureSelect<'_>, columns: ColumnNaming) -> Result<(), SqlError> {
        let measure = self.measure_of(call);
        let name = &measure.name;
        self.result.is_ambiguous |= measure.is_ambiguous();
        if call.form != CallForm::Measure && !measure.formula.adds_up() {
            self.note(Some(noted(format!("{name} does not add up, so sum({name}) is its value for the whole group"))));
        }
        // Unless it is a column of the answer, nothing shows whether a null was left out of a sum or failed a condition.
        match (note_on_nulls(measure), &call.answer_column) {
            (Some(note), Some(column)) => self.result.notes_on_nulls.push(NullNote { column: column.clone(), note }),
            (note, _) => self.note(note),
        }
        let mut value = self.value(select, measure);
        // Around a subquery it keeps the type of a plain sum.
        if columns == ColumnNaming::Prefixed(PASSED) && measure.formula.is_whole_number() {
            value = value.cast(SqlCast::Decimal { digits: 38, scale: 0 });
        }
        self.add(call.place, TreeEdit::Value { value: Box::new(value), columns })
    }

    /// Can the sums around a subquery be computed from the rows behind their measures, and is that needed?
    fn can_pass_through(&self, table: &TableUse, projection: &Projection) -> bool {
        let is_item = |it: &&Mention| projection.items.iter().any(|item| item.span == it.name.span);
        projection.sums.iter().any(|sum| !self.measure_of(sum).formula.adds_up())
            && projection.sums.iter().all(|sum| !self.measure_of(sum).formula.has_level())
            && self.bare_measures(table).iter().all(is_item)
    }

    /// For a subquery whose measures are only summed, as BI tools write it. Those sums mean `measure(x)`, too.
    fn rows_passed_on(&mut self, table: &TableUse, projection: &Projection) -> Result<SqlFrom, SqlError> {
        let measures = self.selected_measures(table);
        let select = self.select(table, &measures)?.into_subquery();
        for Mention { name, .. } in self.bare_measures(table) {
            self.add(name.span, TreeEdit::Name(name.value.clone()))?;
            self.add(name.span, TreeEdit::Value { value: Box::new(null()), columns: ColumnNaming::Plain })?;
        }
        let mut items = Vec::new();
        for sum in &projection.sums {
            self.doubtful_sums.retain(|place| *place != sum.place);
            self.call(sum, &select, ColumnNaming::Prefixed(PASSED))?;
            has_part(&mut select.checked(self.measure_of(sum)).into(), &mut |part| {
                if let Expr::Identifier(name) = part {
                    add_new(&mut items, [column(&name.value).named(&format!("{PASSED}{}", name.value))]);
                }
                false
            });
        }
        if !items.is_empty() {
            self.add(projection.place, TreeEdit::Items(items))?;
        }
        let mut groups = named_groups(table, &select, &measures);
        add_new(&mut groups, owner(&select, &measures));
        Ok(select.relation(&groups))
    }

    /// Those that are columns of a table with one row for each group.
    fn selected_measures(&self, table: &TableUse) -> Vec<&'a Measure> {
        if table.has_star {
            return listing::columns_among(self.readable, table.grain);
        }
        let named = table.mentions.iter().filter_map(|it| self.measure(&it.name.value));
        let mut measures: Vec<&Measure> = Vec::new();
        for measure in named.chain(table.calls.iter().map(|call| self.measure_of(call))) {
            measures.extend(Some(measure).filter(|_| measures.iter().all(|known| known.name != measure.name)));
        }
        measures
    }

    /// Those that give the rows of a query which names only groups, such as a BI tool's list of a filter's values.
    fn measures_with_groups(&self, table: &TableUse) -> Vec<&'a Measure> {
        let listed = listing::columns_among(self.readable, table.grain);
        let groups = self.sure_groups(table, &listed);
        let has_all = |measure: &&Measure| groups.iter().all(|it| measure.dimension(&it.name.value).is_some());
        let fitting: Vec<_> = listed.iter().copied().filter(has_all).collect();
        if fitting.is_empty() { listed } else { fitting }
    }

    fn one_row_each(&mut self, table: &TableUse) -> Result<SqlFrom, SqlError> {
        let grain = table.grain;
        let mut measures = self.selected_measures(table);
        self.result.is_ambiguous |= measures.iter().any(|measure| measure.is_ambiguous());
        if measures.is_empty() {
            measures = self.measures_with_groups(table);
        }
        if measures.is_empty() {
            let error = self.error(table.place, format!("there is no measure by the {grain}"));
            return Err(error.of_kind(SqlErrorKind::UnknownName));
        }
        let select = self.select(table, &measures)?;
        let mut groups = named_groups(table, &select, &measures);
        add_new(&mut groups, owner(&select, &measures));
        groups.retain(|name| self.measure(name).is_none());
        measures.iter().for_each(|measure| self.note(note_on_nulls(measure)));
        let unsummable: Vec<_> =
            measures.iter().filter(|it| !it.formula.adds_up_over_time()).map(|it| &*it.name).collect();
        if !unsummable.is_empty() {
            let names = unsummable.join(", ");
            let table = table_name(grain);
            let note = format!("do not add up {names} over rows of {table}; select measure(…) from it, for any group");
            self.note(Some(noted(note)));
        }
        let values = measures.iter().map(|it| self.value(&select, it).named(&it.name));
        let keys = key_list(groups.iter().copied());
        let items = keys.iter().map(|key| column(key).named(key)).chain(values);
        Ok(SqlSelect::new(items, select.relation(&groups)).group_by(0..keys.len()).into_table())
    }
}

/// Those that the query names, and those by which `measures` keep currencies apart.
fn named_groups<'a>(table: &TableUse, select: &MeasureSelect<'a>, measures: &[&Measure]) -> Vec<&'a str> {
    let is_needed = |name: &&str| {
        table.mentions.iter().any(|it| it.name.value.eq_ignore_ascii_case(name))
            || measures.iter().any(|it| it.apart_by() == Some(*name))
    };
    select.dimensions().into_iter().map(|it| it.name.as_str()).filter(is_needed).collect()
}

/// What tells apart the rows that a joined table and other aggregates meet.
///
/// A group that only chooses rows would repeat the joined table's. Its conditions take its place.
fn keys_of_rows<'a>(table: &TableUse, select: &MeasureSelect<'a>, owner: Option<&'a str>) -> Vec<SqlExpr> {
    let groups = named_groups(table, select, &[]);
    let own = |name: &Ident| {
        let is_sure = table.mentions.iter().any(|it| it.name.span == name.span && it.certainty == Certainty::Sure);
        groups.iter().copied().chain([WINDOW_START]).find(|it| is_sure && it.eq_ignore_ascii_case(&name.value))
    };
    let mut choosing = Vec::new();
    let mut conditions = Vec::new();
    for condition in table.conditions.iter().filter(|_| table.joined_columns.is_some()) {
        let mut condition = condition.clone();
        let mut names = Vec::new();
        if name_own_columns(&mut condition, &own, &mut names) && !names.is_empty() {
            choosing.extend(names.iter().map(|name| name.span));
            let is_of_keys = |name: &Ident| own(name).is_some_and(|it| it == WINDOW_START || Some(it) == owner);
            conditions.extend((!names.iter().all(is_of_keys)).then(|| SqlExpr::from(condition)));
        }
    }
    let is_used = |group: &&str| {
        table.mentions.iter().any(|it| it.name.value.eq_ignore_ascii_case(group) && !choosing.contains(&it.name.span))
    };
    key_list(groups.iter().copied().filter(is_used).chain(owner)).into_iter().map(column).chain(conditions).collect()
}

/// Writes each name as the table has it, and adds it to `names`. False: the expression needs anything else.
fn name_own_columns<'a>(expr: &mut Expr, own: &impl Fn(&Ident) -> Option<&'a str>, names: &mut Vec<Ident>) -> bool {
    let name = match expr {
        Expr::Identifier(name) => Some(name.clone()),
        Expr::CompoundIdentifier(parts) => parts.last().cloned(),
        _ => None,
    };
    let Some(name) = name else {
        return subquery(expr).is_none() && children(expr).into_iter().all(|part| name_own_columns(part, own, names));
    };
    let Some(found) = own(&name) else { return false };
    *expr = column(found).into();
    names.push(name);
    true
}

/// Each once, of those that are money.
fn currencies_of<'a>(measures: &[&'a Measure]) -> Vec<&'a MeasureCurrency> {
    let mut all = Vec::new();
    add_new(&mut all, measures.iter().filter(|it| it.power_of_currency() != 0).map(|it| &it.currency));
    all
}

fn owner<'a>(select: &MeasureSelect<'a>, measures: &[&Measure]) -> Option<&'a str> {
    let owner = measures.first()?.sources().first()?.owner.clone()?;
    select.dimensions().into_iter().map(|it| it.name.as_str()).find(|name| *name == owner)
}

/// With the window first.
fn key_list<'a>(groups: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut keys = vec![WINDOW_START];
    add_new(&mut keys, groups);
    keys
}

/// It names only measures that the caller may read, and their groups.
fn noted(text: String) -> AnswerNote {
    AnswerNote::new(text, NamedData::Nothing)
}

fn note_on_nulls(measure: &Measure) -> Option<AnswerNote> {
    let name = &measure.name;
    let text = match measure.apart_by() {
        Some(column) => format!("{name} is null for a group with several currencies; group by {column}"),
        None => format!("{name} is null for a group that lacks an exchange rate"),
    };
    measure.may_be_unknown().then(|| noted(text))
}
