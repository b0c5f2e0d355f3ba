//! A request for measures or rows, as a client writes it in JSON. Pure.
//!
//! Invariant: a number in a filter keeps all its digits, and no field is ignored.

use std::ops::Range;

use holdfast_query::measures::source::Dimension;
use holdfast_rpc::caller::KeySetting;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::filter::{ColumnFilter, FilterTest, FilterValue, MOST_VALUES};
use crate::spans::SpanWords;

const USUAL_LIMIT: u32 = 1_000;
const MOST_FILTERS: usize = 20;

/// A request for measures.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MeasuresBody {
    /// 1 to 20 names.
    #[schema(example = json!(["gmv.gmv"]))]
    pub measures: Vec<String>,
    /// Up to six columns.
    #[serde(default)]
    pub by: Vec<String>,
    /// minute, hour, day, week or month: each window is a group, too.
    pub grain: Option<String>,
    /// A row counts if it passes all.
    #[serde(default)]
    pub filters: Vec<FilterBody>,
    /// `today`, `yesterday`, or the last days such as `30d`, which is the default. Or `this_` or `last_` before `week`, `month`,
    /// `quarter` or `year`.
    pub span: Option<String>,
    /// In place of `span`: the first day, such as 2026-11-01.
    pub from: Option<String>,
    /// The last day.
    pub to: Option<String>,
    /// With `none`, which is the default; the `previous` span; the same `weekdays` before it; or the `year` before.
    pub compare: Option<String>,
    /// In place of `compare`: the span to compare with.
    pub previous_from: Option<String>,
    pub previous_to: Option<String>,
    /// 1 for Monday, the default, to 7 for Sunday.
    pub week_start: Option<i32>,
    /// The merchant's, such as Europe/Berlin. It goes before the token's.
    pub timezone: Option<String>,
    /// Converts amounts to this one, by [money] rates.
    pub currency: Option<String>,
    /// Only these merchants, whom the token must allow.
    #[serde(default, deserialize_with = "listed")]
    #[schema(value_type = Option<Vec<Object>>)]
    pub keys: Option<Vec<KeySetting>>,
    /// The language of labels, such as zh-CN.
    pub lang: Option<String>,
    /// Measures, columns of `by`, or `window`. With `-` before it, the largest comes first.
    #[serde(default)]
    pub order: Vec<String>,
    /// By default 1,000.
    pub limit: Option<u32>,
    pub offset: Option<u32>,
}

/// A request for the rows behind a figure. Its fields mean what they do in a request for measures.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RowsBody {
    pub measure: String,
    /// One that shows the measure. Its columns may then be filtered.
    pub dashboard: Option<String>,
    /// The place among the answer's `sources`.
    #[serde(default)]
    pub source: usize,
    #[serde(default)]
    pub filters: Vec<FilterBody>,
    pub span: Option<String>,
    pub from: Option<String>,
    pub to: Option<String>,
    /// Only this window of `grain`, by the name that answers give it.
    pub window: Option<String>,
    pub grain: Option<String>,
    pub week_start: Option<i32>,
    pub timezone: Option<String>,
    #[serde(default, deserialize_with = "listed")]
    #[schema(value_type = Option<Vec<Object>>)]
    pub keys: Option<Vec<KeySetting>>,
    pub lang: Option<String>,
    pub limit: Option<u32>,
    pub offset: Option<u32>,
}

/// It has `in`, `not_in`, or one or both of `from` and `to`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FilterBody {
    column: String,
    /// Null is a value, too.
    #[serde(rename = "in")]
    #[schema(value_type = Option<Vec<Object>>)]
    among: Option<Vec<Box<RawValue>>>,
    #[schema(value_type = Option<Vec<Object>>)]
    not_in: Option<Vec<Box<RawValue>>>,
    /// Both ends are included.
    #[schema(value_type = Option<Object>)]
    from: Option<Box<RawValue>>,
    #[schema(value_type = Option<Object>)]
    to: Option<Box<RawValue>>,
}

/// Refuses null: a backend that has lost its merchant must not get them all.
fn listed<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<KeySetting>>, D::Error> {
    Vec::deserialize(deserializer).map(Some)
}

impl MeasuresBody {
    pub fn span(&self) -> SpanWords<'_> {
        SpanWords {
            span: self.span.as_deref(),
            from: self.from.as_deref(),
            to: self.to.as_deref(),
            compare: self.compare.as_deref(),
            previous_from: self.previous_from.as_deref(),
            previous_to: self.previous_to.as_deref(),
            grain: self.grain.as_deref(),
            week_start: self.week_start,
        }
    }
}

impl RowsBody {
    pub fn span(&self) -> SpanWords<'_> {
        SpanWords {
            span: self.span.as_deref(),
            from: self.from.as_deref(),
            to: self.to.as_deref(),
            grain: self.grain.as_deref(),
            week_start: self.week_start,
            ..SpanWords::default()
        }
    }
}

/// The places of the rows that are asked for.
pub fn places(offset: Option<u32>, limit: Option<u32>, most: usize) -> Result<Range<usize>, String> {
    let offset = offset.unwrap_or(0) as usize;
    let limit = limit.map_or(most.min(USUAL_LIMIT as usize), |limit| limit as usize);
    if (1..=most).contains(&limit) { Ok(offset..offset + limit) } else { Err(format!("`limit` is 1 to {most}")) }
}

pub fn filters(
    all: &[FilterBody],
    find: impl Fn(&str) -> Result<Dimension, String>,
) -> Result<Vec<ColumnFilter>, String> {
    let values: usize = all.iter().flat_map(|it| it.among.iter().chain(&it.not_in)).map(Vec::len).sum();
    if all.len() > MOST_FILTERS || values > MOST_VALUES {
        return Err(format!("there can be {MOST_FILTERS} filters, with {MOST_VALUES} values in all"));
    }
    all.iter().map(|body| body.filter(find(&body.column)?)).collect()
}

impl FilterBody {
    fn filter(&self, column: Dimension) -> Result<ColumnFilter, String> {
        let value = |json: &RawValue| match json.get() {
            "null" => Ok(None),
            other if other.starts_with(['[', '{']) => {
                Err(format!("a value in a filter on '{}' is a text, a number, true, false or null", column.name))
            }
            other => {
                FilterValue::new(&serde_json::from_str(other).unwrap_or_else(|_| other.to_owned()), &column).map(Some)
            }
        };
        let each = |all: &[Box<RawValue>]| all.iter().map(|it| value(it)).collect::<Result<Vec<_>, _>>();
        let end = |json: &Option<Box<RawValue>>| json.as_deref().map_or(Ok(None), value);
        let test = match (&self.among, &self.not_in, self.from.is_some() || self.to.is_some()) {
            (Some(values), None, false) => FilterTest::In(each(values)?),
            (None, Some(values), false) => FilterTest::NotIn(each(values)?),
            (None, None, true) => FilterTest::Between { from: end(&self.from)?, to: end(&self.to)? },
            _ => {
                return Err(format!("the filter on '{}' needs one of `in`, `not_in`, and `from` or `to`", column.name));
            }
        };
        Ok(ColumnFilter { column, test })
    }
}
