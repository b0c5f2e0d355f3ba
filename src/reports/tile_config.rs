//! Checks one entry of a dashboard's `tiles`. Pure.
//!
//! Invariant: no key is ignored.

use std::sync::Arc;

use arrow::datatypes::DataType;
use holdfast_model::catalog::Catalog;
use holdfast_model::dashboard::{Goal, MeasureNames, TileConfig};
use holdfast_model::suggestions::advice;
use holdfast_model::window::WindowKind;
use holdfast_query::measures::formula::Formula;
use holdfast_query::measures::part::PartFunction;
use holdfast_query::measures::source::MeasureSource;
use holdfast_query::measures::{Measure, Measures};
use holdfast_query::relational::view_schema;

use crate::filter::{are_alike, is_decimal};
use crate::spans::SpanRequest;
use crate::tile::{SeriesLines, Tile, TileGoal, TileKind, TilePage};

const MOST_STEPS: usize = 8;
/// In a series or a table.
const MOST_MEASURES: usize = 8;
const MOST_LISTED: u16 = 100;
pub const LISTED: u16 = 10;
const LINES: u16 = 5;
const KINDS: &str = "a tile has one of figures, series, breakdown, ranking, table, funnel, cohorts, rows and section";

/// One for each figure, and otherwise one.
pub fn tiles(config: &TileConfig, measures: &Measures, catalog: &Catalog) -> Result<Vec<Tile>, String> {
    check_keys(config)?;
    // Any day would do.
    SpanRequest { span: config.span.clone(), ..SpanRequest::default() }.days_on(0)?;
    let kinds = match &config.figures {
        Some(names) => {
            each(names, measures)?.into_iter().map(|it| figure(it, config.goal.as_ref(), measures)).collect()
        }
        None => kind(config, measures, catalog).map(|kind| vec![kind]),
    };
    let title = config.title.as_ref().or(config.section.as_ref());
    let tile = |kind: TileKind| {
        kind.check_order()?;
        Ok(Tile { title: title.cloned(), span: config.span.clone(), kind })
    };
    kinds?.into_iter().map(tile).collect()
}

fn check_keys(config: &TileConfig) -> Result<(), String> {
    let TileConfig { figures, series, breakdown, ranking, funnel, cohorts, table, section, rows, .. } = config;
    let TileConfig { by, columns, limit, order, span, goal, title, .. } = config;
    let named = [breakdown, ranking, cohorts, rows].into_iter().flatten().count();
    let listed = [figures, funnel, table].into_iter().flatten().count();
    let is_grouped = breakdown.is_some() || ranking.is_some();
    let has_several = figures.as_ref().is_some_and(|it| it.len() > 1);
    let refusals = [
        (named + listed + series.iter().count() + section.iter().count() != 1, KINDS),
        (is_grouped && by.is_none(), "a breakdown or a ranking needs `by`"),
        (
            by.is_some() && !is_grouped && series.is_none() && table.is_none() && cohorts.is_none(),
            "only a breakdown, a ranking, a series, a table and cohorts have `by`",
        ),
        (
            by.is_some() && series.as_ref().is_some_and(|it| it.all().len() > 1),
            "a series has a line for each of several measures, or for each group of `by`, but not both",
        ),
        (limit.is_some() && cohorts.is_some(), "cohorts have no `limit`"),
        (columns.is_some() != rows.is_some(), "rows need `columns`, and no other tile has them"),
        (limit.is_some() && by.is_none() && rows.is_none(), "only rows and a tile with `by` have a `limit`"),
        (order.is_some() && table.is_none() && rows.is_none(), "only a table and rows have an `order`"),
        (goal.is_some() && (figures.is_none() || has_several), "a `goal` is for `figures` with one measure"),
        (title.is_some() && has_several, "figures go by their measures' labels, not by one `title`"),
        (section.is_some() && (title.is_some() || span.is_some()), "a section has no other key"),
    ];
    refusals.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, reason)| Err(reason.into()))
}

fn kind(config: &TileConfig, measures: &Measures, catalog: &Catalog) -> Result<TileKind, String> {
    let limit = config.limit.unwrap_or(if config.series.is_some() { LINES } else { LISTED });
    let limit = Some(limit).filter(|limit| (1..=MOST_LISTED).contains(limit));
    let limit = usize::from(limit.ok_or_else(|| format!("`limit` is 1 to {MOST_LISTED}"))?);
    let page = TilePage { order: config.order.clone(), offset: 0, limit };
    let by = |measures: &[Arc<Measure>]| config.by.as_deref().map(|by| shared_column(measures, by)).transpose();
    if let Some(name) = config.breakdown.as_ref().or(config.ranking.as_ref()) {
        let measure = measure(name, measures)?;
        let by = by(std::slice::from_ref(&measure))?.unwrap_or_default();
        return Ok(TileKind::Groups { measure, by, limit, is_ranking: config.ranking.is_some() });
    }
    if let Some(names) = config.series.as_ref().map(MeasureNames::all) {
        let measures = several(names, measures)?;
        return Ok(TileKind::Series { lines: by(&measures)?.map(|by| SeriesLines { by, limit }), measures });
    }
    if let Some(names) = &config.table {
        let measures = several(names, measures)?;
        return Ok(TileKind::Table { by: by(&measures)?, measures, page });
    }
    match config {
        TileConfig { funnel: Some(names), .. } => steps(each(names, measures)?),
        TileConfig { cohorts: Some(name), by: Some(by), .. } => stored_cohorts_of(measure(name, measures)?, by),
        TileConfig { cohorts: Some(name), .. } => cohorts_of(measure(name, measures)?),
        TileConfig { rows: Some(name), columns: Some(columns), .. } => rows_of(name, columns, page, catalog),
        _ => Ok(TileKind::Section),
    }
}

fn measure(name: &str, all: &Measures) -> Result<Arc<Measure>, String> {
    all.get(name).cloned().ok_or_else(|| match all.refusal(name) {
        Some(reason) => format!("{name} cannot be shown: {reason}"),
        None => format!("there is no measure '{name}'{}", advice(name, all.all().iter().map(|it| &*it.name))),
    })
}

fn each(names: &[String], all: &Measures) -> Result<Vec<Arc<Measure>>, String> {
    names.iter().map(|name| measure(name, all)).collect()
}

fn several(names: &[String], all: &Measures) -> Result<Vec<Arc<Measure>>, String> {
    match (1..=MOST_MEASURES).contains(&names.len()) {
        true => each(names, all),
        false => Err(format!("a series or a table has 1 to {MOST_MEASURES} measures")),
    }
}

fn figure(own: Arc<Measure>, goal: Option<&Goal>, all: &Measures) -> Result<TileKind, String> {
    let name = &own.name;
    let goal = match goal {
        None => None,
        Some(Goal::Amount(_)) if own.apart_by().is_some() => {
            return Err(format!("{name} has several currencies, so its goal cannot be one number; set [money] rates"));
        }
        Some(Goal::Amount(number)) if !is_decimal(&number.to_string()) => {
            return Err("a `goal` is a number such as 10000 or 0.25".into());
        }
        Some(Goal::Amount(number)) => Some(TileGoal::Amount(number.to_string())),
        Some(Goal::Measure(goal)) => match measure(goal, all)? {
            goal if goal.currency == own.currency => Some(TileGoal::Measure(goal)),
            _ => return Err(format!("{name} and its goal {goal} must have the same currency")),
        },
    };
    Ok(TileKind::Figure { measure: own, goal })
}

/// Its name as the first measure has it.
fn shared_column(measures: &[Arc<Measure>], by: &str) -> Result<String, String> {
    let mut first = None;
    for measure in measures {
        let name = &measure.name;
        let Some(own) = measure.dimension(by) else {
            let lacks = |it: &&Arc<MeasureSource>| it.dimensions.iter().all(|it| !it.name.eq_ignore_ascii_case(by));
            let reason = match measure.sources().into_iter().find(lacks) {
                Some(source) => format!("'{}' has no such group", source.name),
                None => "its type differs among its sources".into(),
            };
            let known = advice(by, measure.dimensions().into_iter().map(|it| &*it.name));
            return Err(format!("{name} cannot be split by '{by}': {reason}{known}"));
        };
        if !are_alike(first.get_or_insert(own), own) {
            return Err(format!("'{by}' has another type for {name} than for {}", measures[0].name));
        }
    }
    Ok(first.map(|it| it.name.clone()).unwrap_or_default())
}

fn steps(measures: Vec<Arc<Measure>>) -> Result<TileKind, String> {
    if !(2..=MOST_STEPS).contains(&measures.len()) {
        return Err(format!("a funnel has 2 to {MOST_STEPS} measures"));
    }
    match measures.iter().find(|measure| measure.apart_by().is_some()) {
        Some(measure) => {
            Err(format!("{} has several currencies, which a funnel cannot show; set [money] rates", measure.name))
        }
        None => Ok(TileKind::Funnel(measures)),
    }
}

fn cohorts_of(measure: Arc<Measure>) -> Result<TileKind, String> {
    let is_distinct = matches!(&measure.formula, Formula::Part(part) if part.function == PartFunction::CountDistinct && !part.looks_back());
    match is_distinct && measure.has_grain(WindowKind::Month) {
        true => Ok(TileKind::Cohorts { measure, first_month: None }),
        false => Err(format!(
            "cohorts need a measure such as count(distinct buyer_id), by the month; {} is none",
            measure.name
        )),
    }
}

fn stored_cohorts_of(measure: Arc<Measure>, by: &str) -> Result<TileKind, String> {
    let first_month = shared_column(std::slice::from_ref(&measure), by)?;
    let is_time =
        measure.dimension(by).is_some_and(|it| matches!(it.data_type, DataType::Timestamp(..) | DataType::Date32));
    let is_count = match &measure.formula {
        Formula::Part(part) if part.looks_back() => false,
        // A metric's count is added up over its windows.
        Formula::Part(part) if part.function == PartFunction::Sum => part.is_whole_number && part.money.is_none(),
        Formula::Part(part) => matches!(part.function, PartFunction::Count | PartFunction::CountDistinct),
        _ => false,
    };
    match is_time && is_count && measure.has_grain(WindowKind::Month) {
        true => Ok(TileKind::Cohorts { measure, first_month: Some(first_month) }),
        false => Err(format!(
            "cohorts with `by` need a count by the month, and a group with dates or times; {} and '{by}' are not",
            measure.name
        )),
    }
}

fn rows_of(name: &str, columns: &[String], page: TilePage, catalog: &Catalog) -> Result<TileKind, String> {
    let is_time = |column: &&String| {
        let schema = catalog.view(name).and_then(|view| view_schema(view, catalog).ok());
        let field = schema.as_ref().and_then(|schema| schema.field_with_name(column).ok());
        field.is_some_and(|field| matches!(field.data_type(), DataType::Timestamp(..) | DataType::Date32))
    };
    let source = match catalog.table(name) {
        Some(table) => MeasureSource::of_table(table, catalog)?,
        None if catalog.view(name).is_none() => return Err(format!("there is no view or table '{name}'")),
        None => MeasureSource::named(name, columns.iter().find(is_time).map(String::as_str), catalog)?,
    };
    let known = || source.schema.fields().iter().map(|field| field.name().as_str());
    let column = |wanted: &String| {
        let found = known().find(|it| it.eq_ignore_ascii_case(wanted)).map(str::to_owned);
        found.ok_or_else(|| format!("'{name}' has no column '{wanted}'{}", advice(wanted, known())))
    };
    let columns = columns.iter().map(column).collect::<Result<Vec<_>, _>>()?;
    if columns.is_empty() {
        return Err("rows need at least one of `columns`".into());
    }
    Ok(TileKind::Rows { source: Arc::new(source), columns, page })
}
