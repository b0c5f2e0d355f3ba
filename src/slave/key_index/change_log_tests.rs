//! Histories of one key. Rows are numbers or letters.

use proptest::prelude::*;

use super::*;

/// The old row, if the change carries it, and the new one.
type Change = (Option<u32>, Option<u32>);

/// `as_csv`: an update is a removal and a row.
fn entries(changes: &[Change], as_csv: bool) -> Vec<LoggedChange<u32>> {
    let mut entries = Vec::new();
    for (&(old, new), arrival) in changes.iter().zip((0..).step_by(10)) {
        entries.extend(match (old, new) {
            (None, Some(_)) => None,
            (Some(old), Some(_)) if !as_csv => {
                Some(LoggedChange::new(Moment::at(arrival), ChangeKind::OldRow, old, true))
            }
            _ => Some(LoggedChange::new(
                Moment::at(arrival - 1),
                ChangeKind::Removal,
                old.unwrap_or(u32::MAX),
                old.is_some(),
            )),
        });
        entries.extend(new.map(|new| LoggedChange::new(Moment::at(arrival), ChangeKind::Row, new, true)));
    }
    entries
}

fn log_of(entries: impl IntoIterator<Item = LoggedChange<u32>>) -> ChangeLog<u32> {
    let mut log = ChangeLog::restore(Vec::new(), LogCut::NONE);
    entries.into_iter().for_each(|entry| log.add(entry));
    log.drop_replaced();
    log
}

fn exactly(row: Option<u32>) -> LogVerdict<u32> {
    LogVerdict { row, is_doubtful: false }
}

/// `-A` is a plain row, `AB` an update, `B-` a removal with the whole row, `--` one by key. A doubt is a question mark.
fn shown(changes: &str) -> String {
    let row = |letter: u8| (letter != b'-').then_some(u32::from(letter));
    let changes: Vec<Change> = changes.split(' ').map(|it| (row(it.as_bytes()[0]), row(it.as_bytes()[1]))).collect();
    let LogVerdict { row, is_doubtful } = log_of(entries(&changes, false)).verdict();
    format!("{}{}", row.and_then(char::from_u32).unwrap_or('-'), if is_doubtful { "?" } else { "" })
}

/// The changes that lead through these rows.
fn history(rows: &[u32], is_removed: bool) -> (Vec<Change>, Option<u32>) {
    let states: Vec<Option<u32>> = rows.iter().copied().map(Some).chain(is_removed.then_some(None)).collect();
    let olds = [None].into_iter().chain(states.iter().copied());
    (olds.zip(states.iter().copied()).collect(), states[states.len() - 1])
}

/// A history in random order, and its end.
fn shuffled(rows: impl Strategy<Value = Vec<u32>>) -> impl Strategy<Value = (Vec<Change>, Option<u32>)> {
    (rows, prop::bool::weighted(0.3)).prop_flat_map(|(rows, is_removed)| {
        let (changes, end) = history(&rows, is_removed);
        (Just(changes).prop_shuffle(), Just(end))
    })
}

fn distinct(count: std::ops::Range<u32>) -> impl Strategy<Value = Vec<u32>> {
    count.prop_map(|count| (0..count).collect())
}

proptest! {
    #[test]
    fn whole_changes_in_any_order_end_in_the_last_row_also_among_exports(
        (mut changes, end) in shuffled(distinct(1..33)),
        exports in prop::collection::vec(any::<prop::sample::Index>(), 0..3),
        as_csv: bool,
    ) {
        for at in exports.iter().filter(|_| end.is_some()) {
            changes.insert(at.index(changes.len() + 1), (None, end));
        }
        prop_assert_eq!(log_of(entries(&changes, as_csv)).verdict(), exactly(end));
    }

    #[test]
    fn so_do_changes_that_go_back_to_earlier_rows(
        (changes, end) in shuffled(prop::collection::vec(0u32..3, 1..12)),
        as_csv: bool,
    ) {
        prop_assert_eq!(log_of(entries(&changes, as_csv)).verdict().row, end);
    }

    #[test]
    fn exports_that_overtake_changes_leave_the_right_row_or_a_doubt_which_the_next_export_ends(
        delays in prop::collection::vec(0u32..60, 2..9),
        exports in prop::collection::vec(0u32..120, 1..4),
        as_csv: bool,
    ) {
        // A change happens at every tenth moment. An export counts as of its own, and none is older than the first row's arrival.
        let last = delays.len() as u32 - 1;
        let (changes, end) = history(&Vec::from_iter(0..=last), false);
        let mut all: Vec<_> = changes.into_iter().zip(0..).map(|(change, at)| (at * 10 + delays[at as usize], change)).collect();
        all.extend(exports.iter().map(|at| at + delays[0]).map(|at| (at, (None, Some(last.min(at / 10))))));
        all.sort_by_key(|(at, _)| *at);
        let mut changes: Vec<Change> = all.into_iter().map(|(_, change)| change).collect();
        let verdict = log_of(entries(&changes, as_csv)).verdict();
        prop_assert!(verdict.is_doubtful || verdict.row == end, "{changes:?}");
        changes.push((None, end));
        prop_assert_eq!(log_of(entries(&changes, as_csv)).verdict(), exactly(end), "{:?}", changes);
    }

    #[test]
    fn changes_in_order_end_in_the_latest_however_many_and_whatever_they_carry(
        steps in prop::collection::vec((prop::option::weighted(0.9, 0u32..3), prop::bool::weighted(0.7)), 1..300),
        as_csv: bool,
    ) {
        let olds = [None].into_iter().chain(steps.iter().map(|(row, _)| *row));
        let changes: Vec<Change> = olds.zip(&steps).map(|(old, (new, is_whole))| (old.filter(|_| *is_whole), *new)).collect();
        let log = log_of(entries(&changes, as_csv));
        prop_assert_eq!(log.verdict(), exactly(steps[steps.len() - 1].0));
        prop_assert!(log.entries().len() <= MOST_ENTRIES);
    }

    #[test]
    fn neighbours_may_swap_all_through_a_long_history(swaps in prop::collection::vec(any::<bool>(), 100..200)) {
        let (mut changes, end) = history(&Vec::from_iter(0..2 * swaps.len() as u32), false);
        changes.chunks_mut(2).zip(swaps).filter(|(_, is_swapped)| *is_swapped).for_each(|(two, _)| two.reverse());
        prop_assert_eq!(log_of(entries(&changes, false)).verdict(), exactly(end));
    }

    #[test]
    fn a_history_that_is_shuffled_beyond_the_log_is_right_or_in_doubt((changes, end) in shuffled(distinct(200..300))) {
        // A plain row at the end is the way out of every doubt.
        prop_assume!(changes[changes.len() - 1].0.is_some());
        let verdict = log_of(entries(&changes, false)).verdict();
        prop_assert!(verdict.is_doubtful || verdict.row == end);
    }

    #[test]
    fn the_order_of_counting_and_repetition_do_not_matter(
        changes in prop::collection::vec((prop::option::of(0u32..3), prop::option::of(0u32..3)), 1..12),
        again in prop::collection::vec(any::<prop::sample::Index>(), 0..20),
    ) {
        let entries = entries(&changes, false);
        let mixed = again.iter().map(|at| *at.get(&entries)).chain(entries.iter().rev().copied());
        prop_assert_eq!(log_of(mixed).verdict(), log_of(entries.clone()).verdict());
    }
}

#[test]
fn senders_that_rely_on_replacing_keep_their_results() {
    let histories = [
        ("-A AB -A", "A", "a plain row goes back"),
        ("-A AB AB", "B", "a retry"),
        ("-A X-", "-", "a removal with other values"),
        ("-A -- -A", "A", "a row after its removal"),
        ("-A XB", "B", "the old row differs from the export"),
        ("AB BA", "A", "the first row was never sent"),
        ("-X AB BA", "A", "nor was a later one"),
        ("XA -B B-", "-", "a replaced row does not come back"),
    ];
    for (changes, row, case) in histories {
        assert_eq!(shown(changes), row, "{case}");
    }
}

#[test]
fn what_may_mean_two_things_is_in_doubt_until_the_row_is_sent_as_it_is() {
    let retried = [("-A AB AB BA", "B?"), ("-A AB BC AB", "B?"), ("A- -B -A", "B?"), ("AB CD -C", "D?")];
    let overtaken = [("-A -C CD AB BC", "C?"), ("-A BC -E EF CD AB DE", "E?"), ("-A BC -F F- CD AB EF DE", "F?")];
    for (changes, row) in retried.into_iter().chain(overtaken) {
        assert_eq!((shown(changes), shown(&format!("{changes} -N"))), (row.to_owned(), "N".to_owned()), "{changes}");
    }
    assert_eq!([shown("-A CD BC"), shown("-A CD BC AB")], ["D?", "D"], "or the missing change");
    assert_eq!([shown("-A AB BC AB -A"), shown("-A AB BC AB -A -A")], ["B?", "A"], "the first may be a missing one");
}
