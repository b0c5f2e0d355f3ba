//! `up --demo`: a built-in shop that sends its history and its new orders over HTTP, as any client would.
//!
//! Invariant: changes are sent again only if they were certainly not counted. If that is unclear, the shop drops its
//! open orders, so that the demo's metrics stay right.

use std::path::PathBuf;
use std::time::Duration;

use reqwest::StatusCode;
use reqwest::header::CONTENT_TYPE;
use tracing::{info, warn};

use super::client::{Client, chain};
use super::demo_history::{DAY_MS, DAYS, paid_orders, paid_per_second};
use super::shop::Shop;
use crate::model::window::Calendar;
use crate::runtime::clock::Clock;

const TICK: Duration = Duration::from_millis(200);
const PAUSE: Duration = Duration::from_secs(1);
/// History is sent in requests of so many days.
const DAYS_AT_ONCE: i64 = 4;
/// In the data folder: until when the shop has sold, in Unix milliseconds. The next start makes up for the time since.
pub const SOLD_UNTIL_FILE: &str = "demo-sold-until";

pub struct Demo {
    pub client: Client,
    pub calendar: Calendar,
    pub orders_per_second: f64,
    /// `None`: it sends no history.
    pub sold_until: Option<PathBuf>,
}

impl Demo {
    /// Runs the shop until the process ends.
    pub async fn run(self) {
        let now_ms = Clock::System.now_ms();
        info!(orders_per_second = self.orders_per_second, "the demo shop is open");
        let keep_time = async {
            let Some(sold_until) = &self.sold_until else { return };
            let sold = std::fs::read_to_string(sold_until).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
            // It marks the folder as the demo's, also if the process ends before the history is sent.
            let _ = std::fs::write(sold_until, i64::to_string(&sold));
            self.send_history(sold, now_ms).await;
            while std::fs::write(sold_until, Clock::System.now_ms().to_string()).is_ok() {
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::join!(keep_time, self.sell(now_ms));
    }

    /// The newest days first, which the page shows first.
    async fn send_history(&self, sold_ms: i64, mut until_ms: i64) {
        let today = self.calendar.day_of(until_ms * 1_000);
        let first_ms = self.calendar.day_start(today + 1 - DAYS) / 1_000;
        let first_ms = first_ms.max(sold_ms);
        while until_ms > first_ms {
            let (span, calendar) = (first_ms.max(until_ms - DAYS_AT_ONCE * DAY_MS)..until_ms, self.calendar.clone());
            until_ms = span.start;
            let Ok(csv) = tokio::task::spawn_blocking(move || paid_orders(&span, &calendar)).await else { return };
            self.send("text/csv", csv).await;
        }
        info!("the demo shop has sent its history");
    }

    async fn sell(&self, since_ms: i64) {
        let mut shop = Shop::new(since_ms);
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            let now_ms = Clock::System.now_ms();
            // Most orders are abandoned, so that today's sales continue those of the history.
            let paid_share = paid_per_second(now_ms, &self.calendar) / self.orders_per_second;
            let changes = shop.pass_time(now_ms, self.orders_per_second, paid_share);
            let lines =
                changes.iter().map(|change| serde_json::to_string(change).expect("a change is plain data") + "\n");
            if !changes.is_empty() && !self.send("application/x-ndjson", lines.collect()).await {
                shop.forget();
            }
        }
    }

    /// Sends until the changes are accepted (true), or their outcome is unknown (false).
    async fn send(&self, media: &'static str, body: String) -> bool {
        loop {
            let request = self.client.post("/api/v1/ingest/orders").header(CONTENT_TYPE, media);
            match request.body(body.clone()).send().await {
                Ok(response) if response.status().is_success() => return true,
                Ok(response) if is_refused(response.status()) => tokio::time::sleep(PAUSE).await,
                Ok(response) => {
                    warn!(status = %response.status(), "the demo's changes were not accepted");
                    return false;
                }
                Err(error) if error.is_connect() => tokio::time::sleep(PAUSE).await,
                Err(error) => {
                    warn!(error = chain(&error), "the outcome of the demo's changes is unknown");
                    return false;
                }
            }
        }
    }
}

/// Certainly not counted; can be sent again later.
fn is_refused(status: StatusCode) -> bool {
    status == StatusCode::TOO_MANY_REQUESTS || status == StatusCode::SERVICE_UNAVAILABLE
}
