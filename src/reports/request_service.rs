//! Answers a request for measures, and one for the rows behind a figure.
//!
//! Invariant: each measure has the quality of its own rows.

use std::ops::Range;

use futures::future::try_join_all;
use holdfast_query::QueryError;
use holdfast_query::engine::answer_bytes;
use holdfast_query::measures::Measure;
use holdfast_query::measures::counted_rows::RowsBehind;

use crate::document::{AnsweredMeasure, MeasureAnswer, MeasureDocument, PeriodDocument, RowsAnswer};
use crate::figures::{Figures, MeasureRows};
use crate::ordering::OrderTerm;
use crate::period::AFTER;
use crate::queries::{QueryPlace, QueryTraits, TileQueries};
use crate::request::{MeasureRequest, RequestScope};
use crate::rights::MeasureRights;
use crate::rows::{self, RowList};
use crate::run_service::ReportRun;
use crate::table::{self, MeasureTable};
use crate::tile_quality::{DoubtKind, TileQuality};
use crate::why;

/// Figures and their rows take about so many times the memory of their answers.
pub const TABLE_FACTOR: usize = 16;

/// Which rows of an answer are wanted.
pub struct AnswerPage {
    pub order: Vec<OrderTerm>,
    pub places: Range<usize>,
}

/// The rows behind a measure.
pub struct RowsRequest<'a> {
    pub measure: &'a Measure,
    /// The place among `Measure::counted_rows`.
    pub source: usize,
    pub scope: RequestScope,
    /// The span, or one of its windows.
    pub times: Range<i64>,
    pub places: Range<usize>,
}

impl ReportRun<'_> {
    pub fn described(&self, measure: &Measure, rights: &MeasureRights<'_>) -> MeasureDocument {
        let allowed = rights.columns(measure);
        let is_allowed = |name: &&str| allowed.iter().any(|it| it.name == *name);
        let explains =
            measure.formula.can_be_split() && why::usual_columns(measure, None, &self.caller).iter().any(is_allowed);
        MeasureDocument {
            has_rows: rights.may_see_rows(measure),
            ..MeasureDocument::of(measure, self.language, explains)
        }
    }

    /// Its measures may have any sources. `described`: one for each.
    pub async fn measures(
        &self,
        request: MeasureRequest,
        described: Vec<MeasureDocument>,
        page: AnswerPage,
    ) -> Result<MeasureAnswer, QueryError> {
        let mut all = TileQueries::default();
        let alone = |measure: &Measure| MeasureRequest { measures: vec![measure.clone()], ..request.clone() };
        let places: Vec<_> = request.measures.iter().map(|measure| all.add(alone(measure))).collect();
        let answers = try_join_all(self.answers_to(&all.queries).await).await?;
        let of_measure = |place: &QueryPlace| {
            let request = all.queries[place.query].request()?.clone();
            Some(MeasureRows { request, answer: answers[place.query].clone(), place: place.measure })
        };
        let measured: Vec<_> = places.iter().filter_map(of_measure).collect();
        let period = request.scope.period.clone();
        let is_by_window = request.is_by_window;
        let has_groups = !request.groups.is_empty();
        let most_rows = self.service.settings().rows_limit;
        let collation = self.catalog.collation();
        let bytes: usize = measured.iter().map(|it| answer_bytes(&it.answer.rows)).sum();
        let end = page.places.end;
        let made = self.compute(bytes * TABLE_FACTOR, move || {
            let figures = measured.iter().map(|own| Figures::read(own, collation)).collect::<Result<Vec<_>, _>>()?;
            let table = MeasureTable { figures: &figures, period: &period, is_by_window, has_groups };
            let rows = table.rows(most_rows)?;
            let row_count = rows.len();
            let rows = table.page(rows, &page.order, page.places);
            Ok::<_, QueryError>((rows, row_count, Vec::from_iter(figures.into_iter().map(|it| it.quality))))
        });
        let (mut rows, row_count, mut qualities) = made.await??;
        request.measures.iter().zip(&mut qualities).for_each(|(measure, quality)| self.judge(measure, quality));
        let by: Vec<_> = request.groups.iter().map(|name| self.shown_column(name)).collect();
        let mut quality: TileQuality = qualities[0].clone();
        qualities.iter().chain(&self.name(table::unnamed(&mut rows, &by)).await).for_each(|it| quality.merge(it));
        let measures =
            described.into_iter().zip(qualities).map(|(measure, quality)| AnsweredMeasure { measure, quality });
        Ok(MeasureAnswer {
            period: PeriodDocument::of(&request.scope.period, self.timezone(), is_by_window),
            by,
            measures: measures.collect(),
            rows,
            row_count,
            more: end < row_count,
            quality,
        })
    }

    /// The caller may read them.
    pub async fn rows(&self, request: RowsRequest<'_>) -> Result<RowsAnswer, QueryError> {
        let all = request.measure.counted_rows();
        let counted = &all[request.source];
        let source = counted.source();
        let columns = rows::all_columns(source, self.caller.only.as_ref().is_some_and(|only| only.keys().len() == 1));
        let limit = request.places.len();
        let currency = counted.currency.as_deref();
        let list =
            RowList { source, columns: &columns, currency, offset: request.places.start, limit, catalog: self.catalog };
        let select = list.counted(counted, &request.scope, request.times.clone());
        let answer = self.answer(select, QueryTraits::of(request.measure)).await?;
        let mut quality = answer.quality;
        self.judge_rows(source, &columns, &mut quality);
        let period = &request.scope.period;
        let unclear = period.unclear_hours(request.measure, request.times != period.instants(AFTER));
        for hours in unclear.into_iter().filter(|it| it.contains(&request.times.start)) {
            quality.add(DoubtKind::Clocks, hours);
        }
        let columns = list.shown_columns(&answer.rows, self.language);
        let mut rows = list.shown_rows(&answer.rows);
        self.name(rows::unnamed(&mut rows, &columns)).await.iter().for_each(|names| quality.merge(names));
        let name = |it: &RowsBehind| {
            let source = it.source();
            let name = if source.is_metric { &source.name } else { source.read_as() };
            if it.are_first() { format!("first {name}") } else { name.to_owned() }
        };
        Ok(RowsAnswer {
            timezone: self.timezone().to_owned(),
            sources: all.iter().map(name).collect(),
            source: request.source,
            columns,
            rows,
            more: answer.rows.num_rows() > limit,
            quality,
        })
    }
}
