//! A partition is saved under the rules of 2025b, and restored under today's. Vancouver's clocks were not set back in November 2026.

use holdfast_model::doubt::Doubt;
use holdfast_model::id::SourceId;
use holdfast_model::window::Calendar;
use holdfast_model::zone_rules::ZoneRules;

use super::*;
use crate::archive::Archive;
use crate::partition::snapshot::{self, ChunkPosition, SinkCheckpoints};
use crate::partition::watermarks::Watermarks;
use crate::sample::{self, Change};
use crate::state::{OffsetCoverage, ReplayContext};

const VANCOUVER: &str = "America/Vancouver";
/// 2026-12-25T07:30Z: the 24th by the earlier rules, and the 25th by today's.
const CHRISTMAS_US: i64 = 1_798_183_800_000_000;
const CHRISTMAS: Day = 20_812;
const JULY_US: i64 = CHRISTMAS_US - 170 * 86_400_000_000;

fn catalog(calendar: Calendar, metric: &str) -> Catalog {
    catalog_reading_in("UTC", calendar, metric)
}

fn catalog_reading_in(zone: &str, calendar: Calendar, metric: &str) -> Catalog {
    let table = toml::from_str(&format!("{}datetime_zone = '{zone}'", sample::TABLE)).expect("a table");
    Catalog::new(&[table], &[toml::from_str(metric).expect("a metric")], calendar).expect("checked definitions")
}

fn earlier(metric: &str) -> Catalog {
    catalog(Calendar::by_rules(VANCOUVER, ZoneRules::of_first_version(VANCOUVER).expect("a zone").clone()), metric)
}

fn present(metric: &str) -> Catalog {
    catalog(Calendar::new(VANCOUVER).expect("a zone"), metric)
}

fn counted(catalog: &Catalog, times_us: &[i64]) -> AggregateState {
    let change = |at_us: &i64| Change { at_us: Some(*at_us), channel: 4, ..Change::simple(1, 250) };
    let batch =
        sample::batch(catalog, &SourceId::push("orders", 1), 0, &times_us.iter().map(change).collect::<Vec<_>>());
    let replay = ReplayContext {
        at_ms: 0,
        is_replay: false,
        is_counted: false,
        offsets: OffsetCoverage::None,
        is_inherited: false,
    };
    let mut state = AggregateState::new(catalog);
    state.count(catalog, (&batch, None), replay).expect("it is sound");
    state
}

fn restored(state: &AggregateState, (before, after): (&Catalog, &Catalog)) -> AggregateState {
    let (checkpoints, watermarks) = (Ok(SinkCheckpoints::default()), Watermarks::new(before));
    let bytes = snapshot::encode(before, (1, ChunkPosition::default()), checkpoints, &watermarks, state);
    snapshot::decode(after, &bytes).expect("it is whole").3
}

fn days(state: &AggregateState) -> BTreeSet<Day> {
    state.fold.blocks().map(|block| block.day).collect()
}

fn gaps(state: &AggregateState, catalog: &Catalog) -> Vec<Doubt> {
    state.fold.zones.missing(catalog.metric_table("gmv_day").expect("it is defined"), catalog)
}

#[test]
fn i1_a_metric_is_counted_again_only_if_new_rules_change_days_that_it_has() {
    let (before, after) = (earlier(sample::METRIC), present(sample::METRIC));
    let winter = counted(&before, &[JULY_US, CHRISTMAS_US]);
    assert_eq!(days(&winter), [CHRISTMAS - 170, CHRISTMAS - 1].into());
    let mended = restored(&winter, (&before, &after));
    assert_eq!((days(&mended), gaps(&mended, &after)), ([CHRISTMAS - 170, CHRISTMAS].into(), vec![]));
    assert!(mended.is_rewritten, "sinks have the 24th");
    assert!(!restored(&mended, (&after, &after)).is_rewritten, "once is enough");
    assert!(!restored(&counted(&before, &[JULY_US]), (&before, &after)).is_rewritten, "only later days change");
}

#[test]
fn i9_without_all_rows_a_metric_keeps_its_results_and_names_the_days_that_are_cut_otherwise() {
    let (before, after) = (earlier(sample::METRIC), present(sample::METRIC));
    let mut state = counted(&before, &[JULY_US, CHRISTMAS_US]);
    state.archive = Archive::beginning(CHRISTMAS + 1);
    let mut kept = restored(&restored(&state, (&before, &after)), (&after, &after));
    assert!(days(&kept).contains(&(CHRISTMAS - 170)));
    let stated: Vec<_> = gaps(&kept, &after).iter().filter_map(|gap| gap.hours_ms).collect();
    let day = |ms: i64| after.calendar().day_of(ms * 1_000);
    // From 31 October on.
    assert_eq!(stated.iter().map(|(from, to)| (day(*from), day(*to))).collect::<Vec<_>>(), [(20_757, CHRISTMAS + 1)]);
    kept.compute_again(&after, after.metric_tables()[0].id);
    assert_eq!(gaps(&kept, &after), []);
}

#[test]
fn i1_days_whose_times_may_have_come_without_a_zone_are_not_exact_until_the_metric_is_defined_again() {
    let dropped = present(&sample::METRIC.replace("'paid'", "'placed'"));
    let [before, after] = [earlier(sample::METRIC), present(sample::METRIC)];
    let [before, after] =
        [before, after].map(|it| catalog_reading_in(VANCOUVER, it.calendar().clone(), sample::METRIC));
    assert_eq!(gaps(&restored(&counted(&before, &[JULY_US]), (&before, &after)), &after), []);
    let state = restored(&restored(&counted(&before, &[CHRISTMAS_US]), (&before, &after)), (&after, &after));
    assert_eq!(days(&state), [CHRISTMAS].into());
    assert!(matches!(&gaps(&state, &after)[..], [gap] if gap.reason().contains("sent without a zone")));
    let of_rows = Doubt { table: "orders".into(), ..gaps(&state, &after)[0].clone() };
    assert!(state.fold.zones.misread_rows("orders", &after).contains(&of_rows));
    let state = restored(&restored(&state, (&after, &dropped)), (&dropped, &after));
    assert_eq!((days(&state), gaps(&state, &after)), ([CHRISTMAS].into(), vec![]));
}

#[test]
fn a_metric_that_reads_the_clocks_of_another_column_is_counted_again_whatever_days_it_has() {
    for (condition, is_recounted) in [("hour(paid_at) < 24", false), ("hour(cast(channel as timestamp)) is null", true)]
    {
        let metric = sample::METRIC.replace("status = 'paid'", condition);
        let (before, after) = (earlier(&metric), present(&metric));
        assert_eq!(
            restored(&counted(&before, &[JULY_US]), (&before, &after)).is_rewritten,
            is_recounted,
            "{condition}"
        );
    }
}

#[test]
fn results_of_releases_that_noted_no_rules_are_taken_for_those_of_2025b() {
    let by_rows = format!("{}zone_by = 'channel'", sample::METRIC);
    let berlin = |metric| catalog(Calendar::new("Europe/Berlin").expect("a zone"), metric);
    for (catalog, is_recounted) in
        [(present(sample::METRIC), true), (berlin(sample::METRIC), false), (berlin(&by_rows), true)]
    {
        let mut state = counted(&catalog, &[CHRISTMAS_US]);
        assert_eq!(state.follow_rules(&catalog, &EarlierRules::new(None, &catalog), &[], CHRISTMAS), is_recounted);
        assert_eq!(days(&state), [CHRISTMAS].into());
    }
}
