//! Gives a partition its inputs that no message brings: the time has come, kv is switched, or a tier works again.
//!
//! Invariant: waiting costs a partition's other work nothing. The timer moves without firing, and a tier's news are polled only once
//! it has some.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, SelectAll};
use futures::{FutureExt, StreamExt};
use holdfast_runtime::clock::instant;
use tokio::time::{Instant, Sleep, sleep};

use crate::partition::events::Input;

/// The timer always runs, so that it keeps its waker.
const LONGEST: Duration = Duration::from_secs(86_400);

pub struct Wakeups {
    news: SelectAll<BoxStream<'static, Input>>,
    timer: Pin<Box<Sleep>>,
    /// What the timer is set to, Unix milliseconds.
    wake_ms: Option<i64>,
}

impl Default for Wakeups {
    fn default() -> Self {
        Self { news: SelectAll::new(), timer: Box::pin(sleep(LONGEST)), wake_ms: None }
    }
}

impl Wakeups {
    pub fn follow(&mut self, news: BoxStream<'static, Input>) {
        self.news.push(news);
    }

    pub fn follow_recoveries<T: Send + Sync + ?Sized + 'static>(
        &mut self,
        tier: Arc<T>,
        wait: fn(&T, u64) -> BoxFuture<'static, u64>,
        input: fn() -> Input,
    ) {
        self.follow(stream::unfold(0, move |seen| wait(&tier, seen).map(move |seen| Some((input(), seen)))).boxed());
    }

    pub fn set_timer(&mut self, now_ms: i64, wake_ms: i64) {
        if self.wake_ms.replace(wake_ms) != Some(wake_ms) {
            let wait = Duration::from_millis(wake_ms.saturating_sub(now_ms).max(1) as u64);
            self.timer.as_mut().reset(Instant::from_std(instant()) + wait.min(LONGEST));
        }
    }

    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Input> {
        if let Poll::Ready(Some(input)) = self.news.poll_next_unpin(context) {
            return Poll::Ready(input);
        }
        ready!(self.timer.poll_unpin(context));
        self.wake_ms = None;
        self.timer.as_mut().reset(Instant::from_std(instant()) + LONGEST);
        Poll::Ready(Input::Tick)
    }
}
