//! The columns of `measures_day` and its siblings, for `describe`, `information_schema` and the catalog. Pure.
//!
//! Invariant: a measure is listed with the type that a query gives it.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, TimeUnit};
use holdfast_model::catalog::Catalog;
use holdfast_model::metric::WINDOW_START;
use holdfast_model::window::WindowKind;

use super::Measure;
use super::select::MeasureSelect;
use crate::QueryError;
use crate::quality::add_new;
use crate::relational::built_schema;
use crate::sql::builder::SqlSelect;
use crate::sql::built_query::BuiltQuery;

/// Those that `select *` gives: the defined ones, or else the metrics' own.
pub fn columns_among(readable: &[Arc<Measure>], grain: WindowKind) -> Vec<&Measure> {
    numbers_among(readable, grain).into_iter().map(|number| &*readable[number]).collect()
}

/// Their places in `readable`.
pub fn numbers_among(readable: &[Arc<Measure>], grain: WindowKind) -> Vec<usize> {
    let fits = |number: &usize| readable[*number].has_grain(grain) && !readable[*number].needs_zone();
    let fitting: Vec<_> = (0..readable.len()).filter(fits).collect();
    let has_defined = fitting.iter().any(|number| readable[*number].is_defined());
    fitting.into_iter().filter(|number| readable[*number].is_defined() == has_defined).collect()
}

/// It plans the measure.
pub fn data_type(measure: &Measure, grain: WindowKind, catalog: &Catalog) -> Result<DataType, QueryError> {
    let select = MeasureSelect::of_windows(&[measure], grain);
    let query =
        SqlSelect::new([select.checked(measure).named("value")], select.relation(measure.apart_by().as_slice()));
    Ok(built_schema(&BuiltQuery::new(query), catalog)?.field(0).data_type().clone())
}

/// Each with its meaning.
pub fn columns(measures: &[&Measure], grain: WindowKind, catalog: &Catalog) -> Vec<(Field, String)> {
    let window = Field::new(WINDOW_START, DataType::Timestamp(TimeUnit::Microsecond, None), true);
    let mut columns = vec![(window, format!("start of the {grain} in {}, shown in UTC", catalog.calendar().name()))];
    let mut dimensions = Vec::new();
    add_new(&mut dimensions, measures.iter().flat_map(|measure| measure.dimensions()));
    for dimension in dimensions.into_iter().filter(|it| !matches!(it.data_type, DataType::Decimal128(..))) {
        let name = &dimension.name;
        let having: Vec<_> =
            measures.iter().filter(|it| it.dimension(name).is_some()).map(|it| it.name.as_str()).collect();
        let meaning =
            if having.len() == measures.len() { "group".into() } else { format!("group of {}", having.join(", ")) };
        let mut taken = measures.iter().map(|it| &it.name).chain(columns.iter().map(|(field, _)| field.name()));
        if !taken.any(|other| other.eq_ignore_ascii_case(name)) {
            columns.push((Field::new(name, dimension.data_type.clone(), true), meaning));
        }
    }
    let column = |it: &&Measure| Some((Field::new(&it.name, data_type(it, grain, catalog).ok()?, true), it.meaning()));
    columns.extend(measures.iter().filter_map(column));
    columns
}
