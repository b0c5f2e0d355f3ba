//! Runs the query of an explanation, and the search for its causes.
//!
//! Invariant: the search goes over all groups of the answer, so it is no work for a worker.

use holdfast_query::engine::answer_bytes;

use crate::document::ExplanationDocument;
use crate::names::Unnamed;
use crate::queries::{QueryTraits, TileAnswer};
use crate::run_service::ReportRun;
use crate::why::{WhyError, WhyQuery};

/// The search for causes takes about so many times the memory of its rows.
const SEARCH_FACTOR: usize = 4;

impl ReportRun<'_> {
    async fn causes(&self, query: &WhyQuery<'_>, answer: TileAnswer) -> Result<ExplanationDocument, WhyError> {
        let measure = query.measure.clone();
        let scope = query.scope.clone();
        let columns: Vec<String> = query.columns.iter().map(|it| it.to_string()).collect();
        let currency = query.currency.map(str::to_owned);
        let catalog = self.catalog.clone();
        let language = self.language.to_owned();
        let search = self.compute_on_thread(answer_bytes(&answer.rows) * SEARCH_FACTOR, move || {
            let columns = columns.iter().map(String::as_str).collect();
            let query = WhyQuery { measure: &measure, columns, scope: &scope, currency: currency.as_deref() };
            query.document(answer, &catalog, &language)
        });
        search.await?
    }

    pub async fn explanation(&self, query: WhyQuery<'_>) -> Result<ExplanationDocument, WhyError> {
        let mut answer = self.answer(query.select(), QueryTraits::of(query.measure)).await?;
        self.judge(query.measure, &mut answer.quality);
        let mut document = self.causes(&query, answer).await?;
        let groups = document.causes.iter_mut().flat_map(|cause| &mut cause.groups);
        let shown = groups
            .filter_map(|it| Some(Unnamed { column: &it.name, value: it.value.clone()?, label: &mut it.value_label }));
        self.name(shown.collect()).await.iter().for_each(|quality| document.quality.merge(quality));
        Ok(document)
    }
}
