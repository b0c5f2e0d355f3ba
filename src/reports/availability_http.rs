//! Counts how each request for a dashboard has ended, for the availability on the status page.
//!
//! Invariant: a request counts once, on the node that its client asked; also if the client gives up waiting.

use std::time::Instant;

use actix_web::http::StatusCode;
use holdfast_model::availability::IN_TIME;
use holdfast_query::subscriptions::stream_http::LiveAnswer;
use holdfast_runtime::clock::instant;
use holdfast_runtime::metrics::Metrics;
use holdfast_runtime::problem::Problem;

use crate::owners_http::LiveDashboard;

struct AwaitedDashboard<'a> {
    metrics: &'a Metrics,
    asked: Instant,
    has_ended: bool,
}

impl Drop for AwaitedDashboard<'_> {
    /// Who leaves earlier has just gone on to another page.
    fn drop(&mut self) {
        if !self.has_ended && self.asked.elapsed() > IN_TIME {
            self.metrics.dashboards_with("failed").inc();
        }
    }
}

pub async fn counted(
    metrics: &Metrics,
    dashboard: impl Future<Output = Result<LiveDashboard, Problem>>,
) -> Result<LiveAnswer, Problem> {
    let mut awaited = AwaitedDashboard { metrics, asked: instant(), has_ended: false };
    let dashboard = dashboard.await;
    awaited.has_ended = true;
    let outcome = match &dashboard {
        Ok(LiveDashboard { is_whole: true, .. }) if awaited.asked.elapsed() <= IN_TIME => Some("good"),
        Ok(LiveDashboard { is_whole: true, .. }) => Some("late"),
        Err(problem) if problem.status.is_client_error() && problem.status != StatusCode::TOO_MANY_REQUESTS => None,
        _ => Some("failed"),
    };
    if let Some(outcome) = outcome {
        awaited.metrics.dashboards_with(outcome).inc();
    }
    dashboard.map(|it| it.answer)
}
