//! Why a measure changed between two spans: the few groups that account for the difference, and a rest. Pure.
//!
//! Groups that changed unlike the others come first. If they leave much unexplained, the largest contributors follow.
//!
//! Invariant: causes and rest add up to the change exactly, and so do mix and rate in each. Floating point only chooses the
//! groups; every number that is told is computed from the integers.

use crate::causes_search::{Group, ObservedCell, Search};

/// Amounts have SCALE digits after the point.
pub const SCALE: u32 = 12;
const MAX_CAUSES: usize = 5;
/// A cause is worth telling from this part of the whole change on, or of the largest cause's.
const WORTH_TELLING: f64 = 0.1;
/// A rest below this part of the same needs no more causes.
const SMALL_REST: f64 = 0.25;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amounts {
    pub numerator: i128,
    /// 0 for sums.
    pub denominator: i128,
}

/// One combination of the columns' values. Each combination occurs once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cell {
    /// Each column's value as a number from 0 on.
    pub values: Vec<u32>,
    pub before: Amounts,
    pub after: Amounts,
    /// How many rows of data are behind it before and after. Only a hint of the noise: a metric's row stands for many.
    pub rows: [u64; 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Sum,
    Ratio,
}

/// All numbers are whole units of 10^-digits, rounded half away from zero. The rest takes up what rounding leaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    pub before: i128,
    pub after: i128,
    /// The most telling first. Each excludes the cells of those before it.
    pub causes: Vec<Cause>,
    pub rest: Effect,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause {
    /// Column and value; one or two.
    pub groups: Vec<(usize, u32)>,
    /// The group's own sum or ratio. None where it has no ratio.
    pub before: Option<i128>,
    pub after: Option<i128>,
    pub effect: Effect,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Effect {
    pub change: i128,
    /// For ratios. Mix: the group's share of the denominator changed, and its ratio is above or below the overall one.
    /// Rate: its own ratio changed. Each is weighted with the mean of both spans, so swapping the spans only turns signs.
    pub mix_and_rate: Option<(i128, i128)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unexplained {
    /// A span's denominator is 0.
    NoRatio,
    TooLarge,
}

/// Before and after.
type Spans = [Amounts; 2];

/// `digits` is at most 8.
pub fn explain(cells: &[Cell], kind: Kind, digits: u32) -> Result<Explanation, Unexplained> {
    let mut left: Vec<&Cell> = cells.iter().filter(|cell| [cell.before, cell.after] != Spans::default()).collect();
    // The order of the cells must not decide ties.
    left.sort_by(|one, other| one.values.cmp(&other.values));
    let whole = Whole { totals: total(&left)?, kind, digits: digits.min(SCALE) };
    let [Some(before), Some(after)] = whole.values(whole.totals)? else { return Err(Unexplained::NoRatio) };
    let chosen = choose(&left, &whole);
    let (mut causes, mut rest) = (Vec::new(), minus(after, before)?);
    for groups in chosen {
        let (inside, outside): (Vec<&Cell>, _) = left.iter().partition(|cell| is_in(&groups, cell));
        let part = total(&inside)?;
        let effect = whole.effect(part)?;
        if effect.change != 0 {
            let [before, after] = whole.values(part)?;
            causes.push(Cause { groups, before, after, effect });
            (left, rest) = (outside, minus(rest, effect.change)?);
        }
    }
    Ok(Explanation { before, after, causes, rest: whole.split(total(&left)?, rest)? })
}

fn is_in(group: &Group, cell: &Cell) -> bool {
    group.iter().all(|(column, value)| cell.values.get(*column) == Some(value))
}

fn choose(cells: &[&Cell], whole: &Whole) -> Vec<Group> {
    let observed: Vec<ObservedCell> = cells.iter().map(|cell| whole.observe(cell)).collect();
    let search = Search::new(&observed);
    let change: f64 = observed.iter().map(|cell| cell.effect).sum();
    let mut unusual = match whole.kind {
        Kind::Sum => search.unusual_amounts(|cell| cell.numerators, MAX_CAUSES),
        Kind::Ratio => {
            [search.unusual_ratios(MAX_CAUSES), search.unusual_amounts(|cell| cell.denominators, MAX_CAUSES)].concat()
        }
    };
    unusual.sort_by(|one, other| other.weight.total_cmp(&one.weight));
    let mut is_left = vec![true; cells.len()];
    let (mut chosen, mut rest, mut largest) = (Vec::new(), change, change.abs());
    for group in unusual.into_iter().map(|found| found.group) {
        let inside: Vec<usize> = (0..cells.len()).filter(|at| is_left[*at] && is_in(&group, cells[*at])).collect();
        let effect: f64 = inside.iter().map(|at| observed[*at].effect).sum();
        if chosen.len() < MAX_CAUSES && effect.abs() > WORTH_TELLING * largest {
            inside.iter().for_each(|at| is_left[*at] = false);
            (rest, largest) = (rest - effect, largest.max(effect.abs()));
            chosen.push(group);
        }
    }
    let mut contributors = search.contributors(&is_left);
    while chosen.len() < MAX_CAUSES && rest.abs() > SMALL_REST * largest {
        // In a shop of many small groups the largest is still the best answer.
        let least = if chosen.is_empty() { 0.0 } else { WORTH_TELLING * largest };
        let Some(next) = contributors.iter().position(|(_, effect)| effect * rest.signum() > least) else { break };
        let (group, effect) = contributors.remove(next);
        (rest, largest) = (rest - effect, largest.max(effect.abs()));
        chosen.push(group);
    }
    chosen
}

/// What the parts are measured against.
struct Whole {
    totals: Spans,
    kind: Kind,
    digits: u32,
}

impl Whole {
    fn observe<'a>(&self, cell: &'a Cell) -> ObservedCell<'a> {
        let floats = |[before, after]: Spans| {
            ([before.numerator as f64, after.numerator as f64], [before.denominator as f64, after.denominator as f64])
        };
        let (numerators, denominators) = floats([cell.before, cell.after]);
        let effect = match self.kind {
            Kind::Sum => numerators[1] - numerators[0],
            Kind::Ratio => {
                let (above, below) = floats(self.totals);
                let overall = (above[0] / below[0] + above[1] / below[1]) / 2.0;
                let pull = |span: usize| (numerators[span] - overall * denominators[span]) / below[span];
                pull(1) - pull(0)
            }
        };
        let rows = (cell.rows[0] as f64 + cell.rows[1] as f64).max(1.0);
        ObservedCell { values: &cell.values, numerators, denominators, rows, effect }
    }

    /// A part's own sums or ratios.
    fn values(&self, part: Spans) -> Result<[Option<i128>; 2], Unexplained> {
        let value = |amounts: Amounts| match self.kind {
            Kind::Sum => self.rounded(amounts.numerator).map(Some),
            Kind::Ratio if amounts.denominator == 0 => Ok(None),
            Kind::Ratio => scaled(amounts.numerator, 10i128.pow(self.digits), amounts.denominator).map(Some),
        };
        Ok([value(part[0])?, value(part[1])?])
    }

    fn effect(&self, part: Spans) -> Result<Effect, Unexplained> {
        if self.kind == Kind::Sum {
            return self.split(part, minus(self.rounded(part[1].numerator)?, self.rounded(part[0].numerator)?)?);
        }
        let overall = mean_ratio(self.totals)?;
        // How far the part pulls a span's ratio away from the overall one.
        let pull = |span: usize| {
            let (part, all) = (part[span], self.totals[span].denominator);
            minus(scaled(part.numerator, 10i128.pow(SCALE), all)?, scaled(overall, part.denominator, all)?)
        };
        self.split(part, self.rounded(minus(pull(1)?, pull(0)?)?)?)
    }

    /// Divides a part's change into mix and rate.
    fn split(&self, part: Spans, change: i128) -> Result<Effect, Unexplained> {
        if self.kind == Kind::Sum {
            return Ok(Effect { change, mix_and_rate: None });
        }
        // A group that appears or vanishes has no ratio to compare with.
        let mix = if part.contains(&Amounts::default()) && part.iter().any(|it| it.denominator != 0) {
            change
        } else {
            let lead = minus(mean_ratio(part)?, mean_ratio(self.totals)?)?;
            let weighted = |span: usize| scaled(lead, part[span].denominator, self.totals[span].denominator);
            self.rounded(minus(weighted(1)?, weighted(0)?)?)?
        };
        Ok(Effect { change, mix_and_rate: Some((mix, minus(change, mix)?)) })
    }

    fn rounded(&self, amount: i128) -> Result<i128, Unexplained> {
        scaled(amount, 1, 10i128.pow(SCALE - self.digits))
    }
}

/// Of the spans that have a ratio, with SCALE digits.
fn mean_ratio(part: Spans) -> Result<i128, Unexplained> {
    let spans = || part.iter().filter(|amounts| amounts.denominator != 0);
    spans().try_fold(0, |mean, amounts| {
        plus(mean, scaled(amounts.numerator, 10i128.pow(SCALE) / spans().count() as i128, amounts.denominator)?)
    })
}

fn total(cells: &[&Cell]) -> Result<Spans, Unexplained> {
    let add = |sum: Amounts, more: Amounts| {
        let numerator = plus(sum.numerator, more.numerator)?;
        Ok(Amounts { numerator, denominator: plus(sum.denominator, more.denominator)? })
    };
    cells.iter().try_fold(Spans::default(), |sum, cell| Ok([add(sum[0], cell.before)?, add(sum[1], cell.after)?]))
}

fn plus(one: i128, other: i128) -> Result<i128, Unexplained> {
    one.checked_add(other).ok_or(Unexplained::TooLarge)
}

fn minus(one: i128, other: i128) -> Result<i128, Unexplained> {
    one.checked_sub(other).ok_or(Unexplained::TooLarge)
}

/// `amount * factor / divisor`, rounded half away from zero. The product may exceed 128 bits. The divisor is not 0.
fn scaled(amount: i128, factor: i128, divisor: i128) -> Result<i128, Unexplained> {
    let is_negative = (amount < 0) ^ (factor < 0) ^ (divisor < 0);
    let [amount, factor, divisor] = [amount, factor, divisor].map(i128::unsigned_abs);
    let (mut quotient, mut remainder) = (0u128, 0u128);
    // Long multiplication by the factor's bits. Remainders are below 2^127, so the sum of two fits.
    for bit in (0..u128::BITS - factor.leading_zeros()).rev() {
        let added = if factor >> bit & 1 == 1 { amount } else { 0 };
        for (whole, part) in [(quotient, remainder), (added / divisor, added % divisor)] {
            quotient = quotient.saturating_add(whole).saturating_add((remainder + part) / divisor);
            remainder = (remainder + part) % divisor;
        }
    }
    let rounded = quotient.saturating_add(u128::from(2 * remainder >= divisor));
    let rounded = i128::try_from(rounded).map_err(|_| Unexplained::TooLarge)?;
    Ok(if is_negative { -rounded } else { rounded })
}

#[cfg(test)]
#[path = "causes_shops_tests.rs"]
mod shops;
#[cfg(test)]
#[path = "causes_tests.rs"]
mod tests;
