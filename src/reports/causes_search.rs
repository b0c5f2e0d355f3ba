//! Finds the groups that changed unlike the others: single values, and pairs of two columns' values. Pure.
//!
//! Each group is tried as the one that has a trend of its own. Its score is the likelihood that this gains, in units of the
//! noise between cells, less a penalty for the number of groups like it. So a pair wins only if the rest of its values
//! behaves like everything else. The winner's cells are set aside, and the search repeats.
//!
//! Invariant: the same cells in the same order give the same groups.

use std::collections::HashMap;

/// Smaller parts of all amounts are not tried.
const SMALLEST_SHARE: f64 = 0.002;
/// The score from which a group is unusual. Scores are on the scale of chi-squared.
const UNUSUAL: f64 = 10.0;
/// A pair is harder to read than a value.
const PAIR_PENALTY: f64 = 4.0;
/// How far the logarithm of a general trend usually is from 0. It tells "A fell" from "all but A rose".
const USUAL_TREND: f64 = 0.15;
/// A value's own amount per row counts half when it has so many rows.
const FEW_ROWS: f64 = 3.0;

/// Column and value; one or two.
pub type Group = Vec<(usize, u32)>;

/// A cell in floating point. Arrays are before and after.
pub struct ObservedCell<'a> {
    pub values: &'a [u32],
    pub numerators: [f64; 2],
    pub denominators: [f64; 2],
    /// Of both spans; at least 1.
    pub rows: f64,
    /// Its part of the measure's change.
    pub effect: f64,
}

#[derive(Clone)]
pub struct Unusual {
    pub group: Group,
    /// How far its part of the measure's change is from what its size suggests.
    pub weight: f64,
}

/// The groups of one column, or of two.
struct Grouping {
    columns: Vec<usize>,
    /// By cell. Groups that are not tried have the number `members.len()`.
    groups: Vec<u32>,
    /// By group: one of its cells.
    members: Vec<usize>,
}

pub struct Search<'a> {
    cells: &'a [ObservedCell<'a>],
    /// By cell: its part of all amounts.
    shares: Vec<f64>,
    /// One for each column that has several values.
    singles: Vec<Grouping>,
    /// Those groups of values and pairs that are large enough.
    tried: Vec<Grouping>,
}

/// Sums over cells, in typical rows: the amounts before and after, and for ratios what they are divided by.
#[derive(Clone, Copy, Default)]
struct Tally {
    cells: usize,
    amounts: [f64; 2],
    bases: [f64; 2],
}

#[derive(Clone, Copy, PartialEq)]
enum Test {
    /// Is the later span's part of the amounts another one in the group? A quasi-binomial test.
    Amounts,
    /// Did the group's ratio move by another step? A difference of differences.
    Ratios,
}

impl Grouping {
    fn of_column(cells: &[ObservedCell], column: usize) -> Self {
        let (mut numbers, mut members) = (HashMap::new(), Vec::new());
        let number = |cell: usize| {
            *numbers.entry(cells[cell].values[column]).or_insert_with(|| {
                members.push(cell);
                members.len() as u32 - 1
            })
        };
        let groups = (0..cells.len()).map(number).collect();
        Self { columns: vec![column], groups, members }
    }

    /// Every combination, also the empty ones. Both have only large groups, so these are a million at most.
    fn paired_with(&self, other: &Self) -> Self {
        let (height, width) = (self.members.len() as u32, other.members.len() as u32);
        let number = |(row, column): (&u32, &u32)| {
            if *row < height && *column < width { row * width + column } else { height * width }
        };
        let groups: Vec<u32> = self.groups.iter().zip(&other.groups).map(number).collect();
        let mut members = vec![0; (height * width) as usize + 1];
        groups.iter().enumerate().for_each(|(cell, group)| members[*group as usize] = cell);
        members.pop();
        Self { columns: [&self.columns[..], &other.columns].concat(), groups, members }
    }

    /// By group, and last for the cells in none.
    fn sums(&self, amounts: impl Iterator<Item = f64>) -> Vec<f64> {
        let mut sums = vec![0.0; self.members.len() + 1];
        self.groups.iter().zip(amounts).for_each(|(group, amount)| sums[*group as usize] += amount);
        sums
    }

    fn only_large(&self, shares: &[f64]) -> Self {
        let sums = self.sums(shares.iter().copied());
        let large: Vec<usize> = (0..self.members.len()).filter(|group| sums[*group] >= SMALLEST_SHARE).collect();
        let mut numbers = vec![large.len() as u32; self.members.len() + 1];
        large.iter().zip(0..).for_each(|(group, number)| numbers[*group] = number);
        Self {
            columns: self.columns.clone(),
            groups: self.groups.iter().map(|group| numbers[*group as usize]).collect(),
            members: large.iter().map(|group| self.members[*group]).collect(),
        }
    }
}

impl<'a> Search<'a> {
    pub fn new(cells: &'a [ObservedCell<'a>]) -> Self {
        let columns = cells.iter().map(|cell| cell.values.len()).min().unwrap_or(0);
        let single = |column| Grouping::of_column(cells, column);
        let singles: Vec<Grouping> = (0..columns).map(single).filter(|it| it.members.len() > 1).collect();
        let mut shares = vec![0.0f64; cells.len()];
        for side in [|cell: &ObservedCell| size(cell.numerators), |cell: &ObservedCell| size(cell.denominators)] {
            let all = cells.iter().map(side).sum::<f64>().max(1.0);
            shares.iter_mut().zip(cells).for_each(|(share, cell)| *share = share.max(side(cell) / all));
        }
        let mut tried: Vec<Grouping> = singles.iter().map(|single| single.only_large(&shares)).collect();
        for second in 1..singles.len() {
            for first in 0..second {
                tried.push(tried[first].paired_with(&tried[second]).only_large(&shares));
            }
        }
        Self { cells, shares, singles, tried }
    }

    /// Groups whose amounts grew or shrank unlike the others'.
    pub fn unusual_amounts(&self, side: fn(&ObservedCell) -> [f64; 2], most: usize) -> Vec<Unusual> {
        let tally = |[before, after]: [f64; 2]| {
            // A negative amount counts for the other span, which keeps the difference.
            let amounts = [before.max(0.0) - after.min(0.0), after.max(0.0) - before.min(0.0)];
            Tally { cells: usize::from(size(amounts) > 0.0), amounts, bases: [0.0; 2] }
        };
        self.unusual(Test::Amounts, self.in_typical_rows(side).into_iter().map(tally).collect(), most)
    }

    /// Groups whose ratio moved unlike the others'.
    pub fn unusual_ratios(&self, most: usize) -> Vec<Unusual> {
        let (amounts, bases) = (self.in_typical_rows(|it| it.numerators), self.in_typical_rows(|it| it.denominators));
        let tally = |(amounts, bases): (_, [f64; 2])| Tally { cells: 1, amounts, bases: bases.map(f64::abs) };
        self.unusual(Test::Ratios, amounts.into_iter().zip(bases).map(tally).collect(), most)
    }

    /// The values of one column with their effects in the cells that are left, the largest first.
    pub fn contributors(&self, is_left: &[bool]) -> Vec<(Group, f64)> {
        let left = |amount: f64, is_left: &bool| if *is_left { amount } else { 0.0 };
        let mut best: Option<(f64, &Grouping, Vec<f64>)> = None;
        for single in &self.singles {
            let effects = single.sums(self.cells.iter().zip(is_left).map(|(cell, is_left)| left(cell.effect, is_left)));
            let shares = single.sums(self.shares.iter().zip(is_left).map(|(share, is_left)| left(*share, is_left)));
            let (all, direction) = (shares.iter().sum::<f64>(), effects.iter().sum::<f64>().signum());
            // That nearly everything made nearly all of the change tells nothing.
            let telling = effects.iter().zip(&shares).map(|(effect, share)| effect * direction * (all - share));
            let telling = telling.fold(0.0, f64::max);
            if best.as_ref().is_none_or(|best| telling > best.0) {
                best = Some((telling, single, effects));
            }
        }
        let Some((_, single, effects)) = best else { return Vec::new() };
        let mut groups: Vec<usize> = (0..single.members.len()).collect();
        groups.sort_by(|one, other| effects[*other].abs().total_cmp(&effects[*one].abs()));
        groups.into_iter().map(|group| (self.name(single, group), effects[group])).collect()
    }

    fn name(&self, grouping: &Grouping, group: usize) -> Group {
        grouping.columns.iter().map(|column| (*column, self.cells[grouping.members[group]].values[*column])).collect()
    }

    /// Each cell's amounts, divided by what a row with its values usually has. Else a few dear sales would look like a
    /// trend. The usual amount is a product of one factor for each value, fitted to both spans together.
    fn in_typical_rows(&self, side: fn(&ObservedCell) -> [f64; 2]) -> Vec<[f64; 2]> {
        let sizes: Vec<f64> = self.cells.iter().map(|cell| size(side(cell))).collect();
        let mean = sizes.iter().sum::<f64>().max(1.0) / self.cells.iter().map(|cell| cell.rows).sum::<f64>();
        let mut usual = vec![mean; sizes.len()];
        let mut coarse_first: Vec<&Grouping> = self.singles.iter().collect();
        coarse_first.sort_by_key(|single| single.members.len());
        for single in coarse_first {
            let found = single.sums(sizes.iter().zip(&usual).map(|(size, usual)| size / usual));
            let rows = single.sums(self.cells.iter().map(|cell| cell.rows));
            for (usual, group) in usual.iter_mut().zip(&single.groups) {
                *usual *= (found[*group as usize] + FEW_ROWS) / (rows[*group as usize] + FEW_ROWS);
            }
        }
        self.cells.iter().zip(usual).map(|(cell, usual)| side(cell).map(|amount| amount / usual)).collect()
    }

    fn unusual(&self, test: Test, mut tallies: Vec<Tally>, most: usize) -> Vec<Unusual> {
        let mut found = Vec::new();
        let trend = self.cells.iter().map(|cell| cell.effect).sum::<f64>() / self.shares.iter().sum::<f64>();
        while found.len() < most {
            let Some((grouping, group)) = self.most_unusual(test, &tallies) else { break };
            let mut weight = 0.0;
            for (cell, _) in grouping.groups.iter().enumerate().filter(|(_, it)| **it as usize == group) {
                if std::mem::take(&mut tallies[cell]).cells > 0 {
                    weight += self.cells[cell].effect - trend * self.shares[cell];
                }
            }
            found.push(Unusual { group: self.name(grouping, group), weight: weight.abs() });
        }
        found
    }

    fn most_unusual(&self, test: Test, tallies: &[Tally]) -> Option<(&Grouping, usize)> {
        let all = tallies.iter().fold(Tally::default(), |all, tally| all.with(tally, 1.0));
        let mut candidates = Vec::new();
        for grouping in &self.tried {
            let mut sums = vec![Tally::default(); grouping.members.len() + 1];
            for (group, tally) in grouping.groups.iter().zip(tallies) {
                sums[*group as usize] = sums[*group as usize].with(tally, 1.0);
            }
            sums.pop();
            for (group, inside) in sums.into_iter().enumerate().filter(|(_, it)| it.cells > 0 && it.cells < all.cells) {
                let sides = [inside, all.with(&inside, -1.0)];
                candidates.push((test.gain(sides), grouping, group, sides));
            }
        }
        candidates.retain(|candidate| candidate.0.is_finite());
        // What the best fit leaves is noise.
        let (_, grouping, group, sides) = candidates.iter().max_by(|one, other| one.0.total_cmp(&other.0))?;
        let side = |its: &u32| &sides[usize::from(*its as usize != *group)];
        let noise = test.noise(tallies.iter().zip(grouping.groups.iter().map(side)), &all)?;
        let mut best = (UNUSUAL, None);
        for (gain, grouping, group, [_, outside]) in candidates {
            let pair = if grouping.columns.len() > 1 { PAIR_PENALTY } else { 0.0 };
            let penalty = pair + 2.0 * (grouping.members.len() as f64).ln();
            let score = gain / noise - penalty - test.oddness(&outside) + test.oddness(&all);
            // Of groups with the same cells the first stays, which is the single value.
            if score > best.0 * (1.0 + 1e-9) {
                best = (score, Some((grouping, group)));
            }
        }
        best.1
    }
}

fn size([before, after]: [f64; 2]) -> f64 {
    before.abs() + after.abs()
}

impl Tally {
    fn with(self, other: &Self, sign: f64) -> Self {
        let add = |one: [f64; 2], other: [f64; 2]| [one[0] + sign * other[0], one[1] + sign * other[1]];
        let cells = if sign > 0.0 { self.cells + other.cells } else { self.cells - other.cells };
        Self { cells, amounts: add(self.amounts, other.amounts), bases: add(self.bases, other.bases) }
    }

    fn ratio(&self, span: usize) -> f64 {
        self.amounts[span] / self.bases[span]
    }

    fn log_likelihood(&self) -> f64 {
        let all = size(self.amounts);
        self.amounts.iter().filter(|amount| **amount > 0.0).map(|amount| amount * (amount / all).ln()).sum()
    }
}

impl Test {
    /// Twice the log-likelihood that two trends gain over one, if the noise is 1.
    fn gain(self, [inside, outside]: [Tally; 2]) -> f64 {
        match self {
            Self::Amounts => {
                2.0 * (inside.log_likelihood() + outside.log_likelihood() - inside.with(&outside, 1.0).log_likelihood())
            }
            Self::Ratios => {
                let step = |side: &Tally| side.ratio(1) - side.ratio(0);
                let variance: f64 = inside.bases.iter().chain(&outside.bases).map(|base| 1.0 / base.abs()).sum();
                (step(&inside) - step(&outside)).powi(2) / variance
            }
        }
    }

    /// The variance of a typical row, from how cells differ from their side. None if they are too few to tell.
    fn noise<'a>(self, cells: impl Iterator<Item = (&'a Tally, &'a Tally)>, all: &Tally) -> Option<f64> {
        let (mut squares, mut expected) = (0.0, 0.0);
        for (cell, side) in cells.filter(|(cell, _)| cell.cells > 0) {
            match self {
                Self::Amounts => {
                    let (later, size) = (side.amounts[1] / size(side.amounts), size(cell.amounts));
                    squares += (cell.amounts[1] - later * size).powi(2);
                    expected += later * (1.0 - later) * size * (1.0 - size / self::size(side.amounts));
                }
                Self::Ratios => {
                    for span in 0..2 {
                        squares += (cell.amounts[span] - side.ratio(span) * cell.bases[span]).powi(2);
                        expected += cell.bases[span] * (1.0 - cell.bases[span] / side.bases[span]);
                    }
                }
            }
        }
        // Without any noise, errors of rounding must not look like a trend.
        (all.cells > 2).then(|| (squares / expected).max(1e-9 * size(all.amounts)))
    }

    /// A penalty for taking this as the general trend. It is bounded, since a shop may well double.
    fn oddness(self, general: &Tally) -> f64 {
        let factor = match self {
            Self::Amounts => general.amounts[1] / general.amounts[0],
            Self::Ratios => general.ratio(1) / general.ratio(0),
        };
        (4.0 * (factor.abs().ln() / USUAL_TREND).powi(2).ln_1p()).min(30.0)
    }
}
