//! A sink in all moods behind its guard.

use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

use holdfast_model::block::MetricTableId;
use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::instant;

use super::*;
use crate::guard::guarded_service;
use crate::{Sink, SinkHead, SinkQuery, SinkRead, SinkWrite};

const WELL: u8 = 0;
const DOWN: u8 = 1;
const HANGS: u8 = 2;
const SLOW: u8 = 3;
const FULL: u8 = 4;
const SOON: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Moody {
    mood: AtomicU8,
    asked: AtomicUsize,
}

impl Moody {
    fn answer<T: Default + Send + 'static>(&self) -> TierFuture<'static, T> {
        self.asked.fetch_add(1, Ordering::Relaxed);
        let mood = self.mood.load(Ordering::Relaxed);
        async move {
            match mood {
                DOWN => return Err(TierError::Unavailable { tier: "hot", reason: "it is down".into() }),
                FULL => return Err(TierError::Busy { tier: "hot", reason: "others wait already".into() }),
                HANGS => std::future::pending().await,
                SLOW => sleep(Duration::from_millis(400)).await,
                _ => {}
            }
            Ok(T::default())
        }
        .boxed()
    }
}

impl Sink for Moody {
    fn head(&self, _: PartitionId) -> TierFuture<'_, SinkHead> {
        panic!("a guard probes with the call at which an adapter may forget");
    }

    fn write(&self, _: PartitionId, _: SinkWrite) -> TierFuture<'_, ()> {
        self.answer()
    }

    fn read(&self, _: PartitionId, _: SinkQuery) -> TierFuture<'_, SinkRead> {
        self.answer()
    }
}

struct Post {
    moody: Arc<Moody>,
    guard: Arc<TierGuard>,
    sink: Arc<dyn Sink>,
}

impl Post {
    fn new() -> Self {
        Self::of(Tier::Hot, Millis(20))
    }

    /// A tier that is asked when nobody was answered for so long.
    fn of(tier: Tier, idle: Millis) -> Self {
        let settings = Settings {
            failures: 3,
            within: Millis(2_000),
            idle,
            silence: Millis(150),
            probe: Backoff { first: Millis(20), most: Millis(100) },
            successes: 2,
        };
        let moody = Arc::new(Moody::default());
        let guard = TierGuard::new(tier, settings, Clock::System);
        let adapter: Arc<dyn Sink> = moody.clone();
        let sink = guarded_service::sink(&adapter, &guard, Some(4), MetricTableId(1));
        Self { moody, guard, sink }
    }

    fn set(&self, mood: u8) {
        self.moody.mood.store(mood, Ordering::Relaxed);
    }

    async fn ask(&self) -> Result<SinkRead, TierError> {
        self.sink.read(PartitionId(0), SinkQuery { table: MetricTableId(1), keys: None, days: 0..=1 }).await
    }

    async fn until(&self, what: &str, is_so: impl Fn(&TierCondition) -> bool) {
        let mut condition = self.guard.condition();
        let found = tokio::time::timeout(SOON, condition.wait_for(|condition| is_so(condition))).await;
        assert!(found.is_ok(), "{what}: not within {SOON:?}");
    }
}

#[actix_rt::test]
async fn a_tier_that_is_down_is_asked_now_and_then_only_and_used_again_once_it_is_well() {
    let post = Post::new();
    post.set(DOWN);
    post.until("it is refused, though nobody calls it", |condition| condition.refusal.is_some()).await;
    let before = post.moody.asked.load(Ordering::Relaxed);
    for _ in 0..10_000 {
        assert!(post.ask().await.is_err_and(|error| error.to_string().contains("it is down")));
    }
    assert!(post.moody.asked.load(Ordering::Relaxed) < before + 100, "{:?}", post.moody.asked);
    let returned = post.sink.wait_for_recovery(0);
    post.set(WELL);
    assert_eq!(tokio::time::timeout(SOON, returned).await, Ok(1), "those who wait are woken");
    assert!(post.ask().await.is_ok());
}

#[actix_rt::test]
async fn those_who_wait_for_a_tier_that_answers_nobody_are_told_and_later_ones_at_once() {
    let post = Post::new();
    assert!(post.ask().await.is_ok());
    post.set(HANGS);
    let begun = instant();
    let all = futures::future::join_all((0..100).map(|_| post.ask())).await;
    assert!(all.iter().all(Result::is_err) && begun.elapsed() < SOON, "{:?}", begun.elapsed());
    let begun = instant();
    for _ in 0..100 {
        assert!(post.ask().await.is_err());
    }
    assert!(begun.elapsed() < Duration::from_secs(2), "each waited: {:?}", begun.elapsed());
    post.set(WELL);
    post.until("it is used again", |condition| condition.refusal.is_none()).await;
}

#[actix_rt::test]
async fn who_has_another_way_takes_it_before_the_tier_is_refused() {
    let post = Post::new();
    assert!(post.ask().await.is_ok());
    post.set(HANGS);
    let writing = async {
        let written = post.sink.write(PartitionId(0), SinkWrite::default()).await;
        (written, instant())
    };
    let reading = async { (post.ask().await, instant()) };
    let ((written, refused), (read, left)) = futures::future::join(writing, reading).await;
    assert!(read.is_err_and(|error| error.to_string().contains("is not responding")));
    assert!(written.is_err_and(|error| error.to_string().contains("no answer for")) && left < refused);
}

#[actix_rt::test]
async fn who_waits_in_vain_for_the_cache_has_it_asked_at_once() {
    let post = Post::of(Tier::Cache, Millis(60_000));
    assert!(post.ask().await.is_ok());
    post.set(HANGS);
    let read = tokio::time::timeout(SOON, post.ask()).await.expect("long before the tier is idle");
    assert!(read.is_err_and(|error| error.to_string().contains("is not responding")));
}

#[actix_rt::test]
async fn a_tier_that_is_slow_while_others_are_answered_is_waited_for() {
    let post = Post::new();
    post.set(SLOW);
    let slow = futures::future::join_all((0..20).map(|number| {
        let post = &post;
        async move {
            sleep(Duration::from_millis(50 * number)).await;
            post.sink.write(PartitionId(1), SinkWrite::default()).await
        }
    }));
    // Somebody is answered all the time.
    let others = async {
        for _ in 0..100 {
            post.set(WELL);
            assert!(post.ask().await.is_ok());
            post.set(SLOW);
            sleep(Duration::from_millis(10)).await;
        }
    };
    let (slow, ()) = futures::future::join(slow, others).await;
    assert!(slow.iter().all(Result::is_ok), "{slow:?}");
}

#[actix_rt::test]
async fn a_tier_that_has_no_room_stays_in_use() {
    let post = Post::new();
    post.set(FULL);
    for _ in 0..100 {
        assert!(matches!(post.ask().await, Err(TierError::Busy { .. })));
        sleep(Duration::from_millis(2)).await;
    }
    assert_eq!(*post.guard.condition().borrow(), TierCondition::default());
    assert_eq!(post.guard.calls(), 100, "probes are not counted");
}

#[actix_rt::test]
async fn what_an_operator_holds_is_refused_for_their_reason_and_left_alone() {
    let post = Post::new();
    assert!(post.ask().await.is_ok());
    post.set(HANGS);
    let waiting = post.ask();
    let hold = async {
        sleep(Duration::from_millis(10)).await;
        post.guard.hold(Some("drill by an operator"));
    };
    let (outcome, ()) = futures::future::join(waiting, hold).await;
    assert!(outcome.is_err_and(|error| error.to_string() == "hot: unavailable: drill by an operator"));
    post.set(WELL);
    let before = post.moody.asked.load(Ordering::Relaxed);
    sleep(Duration::from_millis(200)).await;
    assert!(post.ask().await.is_err());
    assert_eq!(post.moody.asked.load(Ordering::Relaxed), before);
    let condition = post.guard.condition().borrow().clone();
    assert!(condition.trouble.is_none() && condition.refusal.is_some(), "the tier is not to blame: {condition:?}");
    post.guard.hold(None);
    assert!(post.ask().await.is_ok());
    assert_eq!(post.sink.wait_for_recovery(0).await, 1);
}
