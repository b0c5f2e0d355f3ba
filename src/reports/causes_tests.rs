use super::shops::{EVENTS, Event, Random, shop};
use super::*;

const ONE: i128 = 10i128.pow(SCALE);

fn ratio(values: &[u32], before: (i128, i128), after: (i128, i128)) -> Cell {
    let amounts = |(above, below)| Amounts { numerator: above * ONE, denominator: below * ONE };
    Cell { values: values.to_vec(), before: amounts(before), after: amounts(after), rows: [1, 1] }
}

fn sum(values: &[u32], before: i128, after: i128) -> Cell {
    ratio(values, (before, 0), (after, 0))
}

/// Three columns of 4, 5 and 3 values, with cells of several sizes. `percent` is what is left of a cell.
fn grid(percent: impl Fn([u32; 3]) -> i128) -> Vec<Cell> {
    let cell = |number: u32| {
        let values = [number % 4, number / 4 % 5, number / 20];
        let size = i128::from((values[0] + 1) * (values[1] + 2));
        sum(&values, 100 * size, percent(values) * size)
    };
    (0..60).map(cell).collect()
}

fn named(explanation: &Explanation) -> Vec<Vec<(usize, u32)>> {
    explanation.causes.iter().map(|cause| cause.groups.clone()).collect()
}

/// The explanation, if it keeps all promises.
fn checked(cells: &[Cell], kind: Kind, digits: u32) -> Result<Explanation, Unexplained> {
    let found = explain(cells, kind, digits)?;
    let effects = || found.causes.iter().map(|cause| cause.effect).chain([found.rest]);
    assert_eq!(effects().fold(found.before, |sum, effect| sum.wrapping_add(effect.change)), found.after);
    for effect in effects() {
        assert_eq!(effect.mix_and_rate.map(|(mix, rate)| mix + rate), (kind == Kind::Ratio).then_some(effect.change));
    }
    assert!(found.causes.len() <= 5);
    let mut left: Vec<&Cell> = cells.iter().collect();
    for cause in &found.causes {
        let (inside, outside): (Vec<&Cell>, _) = left.iter().partition(|cell| is_in(&cause.groups, cell));
        assert!(!inside.is_empty() && cause.effect.change != 0 && matches!(cause.groups.len(), 1 | 2));
        if kind == Kind::Sum {
            let unit = 10i128.pow(SCALE - digits);
            let before = inside.iter().fold(0, |sum: i128, cell| sum.wrapping_add(cell.before.numerator));
            assert_eq!(cause.before, Some(before / unit + before % unit * 2 / unit));
            assert_eq!(cause.after, cause.before.map(|before| before + cause.effect.change));
        }
        left = outside;
    }
    Ok(found)
}

fn explained(cells: &[Cell], kind: Kind) -> Explanation {
    checked(cells, kind, 2).expect("an explanation")
}

#[test]
fn the_planted_cause_comes_first_in_95_percent_of_200_shops() {
    let is_found = |number: &usize| {
        let (kind, is_pair) = ([Kind::Sum, Kind::Ratio][number % 2], number / 2 % 2 == 1);
        // The search's constants were chosen with seeds below 1,000.
        let planted = shop(1_000_000 + *number as u64, kind, EVENTS[number / 4 % 5], is_pair);
        planted.comes_first(&explained(&planted.cells, kind))
    };
    let found = (0..200).filter(is_found).count();
    assert!(found >= 190, "{found} of 200");
}

#[test]
fn chance_alone_seldom_makes_a_pair_a_cause() {
    let has_pair = |seed: &u64| {
        let kind = [Kind::Sum, Kind::Ratio][*seed as usize % 2];
        named(&explained(&shop(*seed, kind, Event::Nothing, false).cells, kind)).iter().any(|it| it.len() == 2)
    };
    let pairs = (2_000_000..2_000_020).filter(has_pair).count();
    assert!(pairs <= 3, "{pairs} of 20");
}

#[test]
fn a_value_that_says_it_all_is_named_alone() {
    let found = explained(&grid(|values| if values[1] == 3 { 50 } else { 100 }), Kind::Sum);
    let effect = Effect { change: -750_000, mix_and_rate: None };
    assert_eq!(found.causes, [Cause { groups: vec![(1, 3)], before: Some(1_500_000), after: Some(750_000), effect }]);
    assert_eq!(found.rest.change, 0);
}

#[test]
fn a_pair_is_named_if_the_rest_of_its_values_did_not_change() {
    let found = explained(&grid(|values| if values[0] == 2 && values[2] == 1 { 0 } else { 100 }), Kind::Sum);
    assert_eq!(named(&found), [[(0, 2), (2, 1)]]);
}

#[test]
fn a_group_against_the_trend_comes_before_larger_ones_that_follow_it() {
    let found = explained(&grid(|values| if values[0] == 0 { 70 } else { 120 }), Kind::Sum);
    assert_eq!(found.causes[0].groups, [(0, 0)]);
    assert!(found.causes[1].effect.change > -found.causes[0].effect.change);
}

#[test]
fn causes_that_cancel_out_are_both_named_and_share_no_cell() {
    let percent = |values: [u32; 3]| match values {
        [3, _, _] => 50,
        [_, _, 0] => 200,
        _ => 100,
    };
    let found = explained(&grid(percent), Kind::Sum);
    assert_eq!(named(&found), [[(0, 3)], [(2, 0)]]);
    assert_eq!((found.before, found.rest.change), (found.after, 0));
}

#[test]
fn if_all_grew_alike_the_largest_contributors_are_named() {
    assert_eq!(named(&explained(&grid(|_| 110), Kind::Sum)), [[(0, 3)], [(0, 2)], [(0, 1)]]);
}

#[test]
fn nothing_is_named_without_a_change_or_a_choice() {
    assert_eq!(explained(&grid(|_| 100), Kind::Sum).causes, []);
    assert_eq!(explained(&[], Kind::Sum).rest.change, 0);
    for only in [sum(&[0, 0], 5, 9), sum(&[], 5, 9)] {
        let found = explained(&[only], Kind::Sum);
        assert_eq!((found.causes.len(), found.rest.change), (0, 400));
    }
    // The other value of the first column has no amounts.
    let cells = [sum(&[0, 0], 5, 9), sum(&[0, 1], 5, 5), sum(&[1, 0], 0, 0)];
    assert_eq!(named(&explained(&cells, Kind::Sum)), [[(1, 0)]]);
}

#[test]
fn a_shop_without_earlier_sales_gets_its_largest_groups() {
    let cells = [sum(&[0], 0, 30), sum(&[1], 0, 65), sum(&[2], 0, 5)];
    assert_eq!(named(&explained(&cells, Kind::Sum)), [[(0, 1)], [(0, 0)]]);
}

#[test]
fn a_sum_that_turns_negative_is_a_cause() {
    let found = explained(&grid(|values| if values[1] == 0 { -100 } else { 100 }), Kind::Sum);
    assert_eq!((named(&found), found.causes[0].after), (vec![vec![(1, 0)]], Some(-600_000)));
}

#[test]
fn dearer_orders_are_rate_and_more_dear_orders_are_mix() {
    let with = |after| {
        let mut cells: Vec<Cell> = (1..10).map(|value| ratio(&[value], (100, 10), (100, 10))).collect();
        cells.push(ratio(&[0], (500, 10), after));
        explained(&cells, Kind::Ratio)
    };
    let dearer = with((800, 10));
    let effect = Effect { change: 300, mix_and_rate: Some((0, 300)) };
    assert_eq!(dearer.causes, [Cause { groups: vec![(0, 0)], before: Some(5000), after: Some(8000), effect }]);
    // From 10 % to 25 % of the orders, at 50 where the overall ratio is 14 and then 20.
    let more = with((1500, 30));
    assert_eq!((more.causes[0].effect.mix_and_rate, more.rest.mix_and_rate), (Some((495, 0)), Some((105, 0))));
    let gone = with((0, 0));
    assert_eq!((gone.causes[0].after, gone.causes[0].effect.mix_and_rate), (None, Some((-380, 0))));
}

#[test]
fn more_cheap_orders_lower_the_ratio() {
    let cells = [ratio(&[0], (900, 45), (900, 45)), ratio(&[1], (900, 45), (900, 45)), ratio(&[2], (0, 0), (20, 10))];
    let first = &explained(&cells, Kind::Ratio).causes[0];
    assert_eq!((&first.groups[..], first.before, first.after), (&[(0, 2)][..], None, Some(200)));
    assert_eq!(first.effect.mix_and_rate, Some((-171, 0)));
}

#[test]
fn a_refund_rate_that_rises_in_one_group_is_found() {
    for seed in 0..10 {
        let mut random = Random(seed);
        let cell = |number: u32| {
            let (values, orders) = ([number % 10, number / 10 % 10, number / 100], 1 + random.below(30));
            let mut refunds =
                |percent| ((0..orders).filter(|_| random.below(100) < percent).count() as i128, orders as i128);
            let cell = ratio(&values, refunds(3), refunds(if values[1] == 7 { 15 } else { 3 }));
            Cell { rows: [orders as u64; 2], ..cell }
        };
        let found = checked(&(0..400).map(cell).collect::<Vec<_>>(), Kind::Ratio, 4).expect("an explanation");
        assert_eq!(found.causes[0].groups, [(1, 7)], "seed {seed}");
    }
}

#[test]
fn swapping_the_spans_turns_the_signs_and_the_order_of_cells_changes_nothing() {
    let mut cells = shop(1, Kind::Ratio, Event::Price, true).cells;
    let forward = explained(&cells, Kind::Ratio);
    cells.reverse();
    assert_eq!(explained(&cells, Kind::Ratio), forward);
    cells.iter_mut().for_each(|cell| std::mem::swap(&mut cell.before, &mut cell.after));
    let backward = explained(&cells, Kind::Ratio).causes[0].effect.mix_and_rate;
    assert_eq!(backward.map(|(mix, rate)| (-mix, -rate)), forward.causes[0].effect.mix_and_rate);
}

#[test]
fn halves_are_rounded_away_from_zero() {
    let cells = [ratio(&[0], (-1, 8), (1, 8))];
    assert_eq!(checked(&cells, Kind::Ratio, 2).map(|it| (it.before, it.after)), Ok((-13, 13)));
    assert_eq!(scaled(i128::MAX, i128::MAX, i128::MAX), Ok(i128::MAX));
    assert_eq!(scaled(10i128.pow(38), -(10i128.pow(30)), 6 * 10i128.pow(37)), Ok(-(5 * 10i128.pow(30) / 3 + 1)));
    assert_eq!(scaled(i128::MAX, 3, 2), Err(Unexplained::TooLarge));
}

#[test]
fn what_has_no_ratio_or_does_not_fit_is_refused() {
    assert_eq!(explain(&[ratio(&[0], (5, 0), (5, 1))], Kind::Ratio, 2), Err(Unexplained::NoRatio));
    assert_eq!(explain(&[], Kind::Ratio, 2), Err(Unexplained::NoRatio));
    let huge = |value| sum(&[value], 1, i128::MAX / ONE);
    assert_eq!(explained(&[huge(0)], Kind::Sum).after, i128::MAX / ONE * 100);
    assert_eq!(explain(&[huge(0), huge(1)], Kind::Sum, 2), Err(Unexplained::TooLarge));
}

#[test]
fn the_parts_add_up_for_amounts_of_any_sign_and_size() {
    let mut answered = 0;
    for seed in 0..2000 {
        let mut random = Random(seed);
        let (kind, digits) = ([Kind::Sum, Kind::Ratio][random.below(2)], random.below(9) as u32);
        let (count, bits) = (1 + random.below(24) as u32, 1 + random.below(128));
        let mut amount = || match random.below(4) {
            0 => 0,
            _ => (i128::from(random.next() as i64) << 64 | i128::from(random.next())) >> (128 - bits),
        };
        let mut amounts = || Amounts { numerator: amount(), denominator: amount() * i128::from(kind == Kind::Ratio) };
        let cell = |number: u32| {
            let rows = [0, u64::MAX * u64::from(seed % 7 == 0)];
            Cell { values: vec![number % 3, u32::MAX - number / 3], before: amounts(), after: amounts(), rows }
        };
        answered += usize::from(checked(&(0..count).map(cell).collect::<Vec<_>>(), kind, digits).is_ok());
    }
    assert!(answered > 1900, "{answered}");
}
