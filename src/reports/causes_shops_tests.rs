//! Generated shops with one planted cause.
//!
//! A shop has 1,000 to 10,000 orders a span, which come as a Poisson process. Its columns are channel (2 to 4 values),
//! state (8 to 27), category (5 to 15) and, in half of the shops, product (50 to 500, each of one category). Sizes follow
//! Zipf's law, and prices are log-normal. All orders have a trend of -15 to +20 %, all prices one of -3 to +5 %, and each
//! channel, state and category drifts by about 3 % on its own.
//!
//! The cause is one value or a pair, with at most half of the orders. It is material: its expected effect is at least 3 %
//! of the measure, and five standard deviations of what chance does to that group's effect.

use std::collections::BTreeMap;

use super::{Amounts, Cell, Explanation, Kind, SCALE};

const CHANNEL: usize = 0;
const STATE: usize = 1;
const CATEGORY: usize = 2;
const PRODUCT: usize = 3;
/// The standard deviation of the logarithm of one product's order values.
const SPREAD: f64 = 0.4;

/// SplitMix64.
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub fn below(&mut self, end: usize) -> usize {
        (self.next() % end as u64) as usize
    }

    fn between(&mut self, low: f64, high: f64) -> f64 {
        low + (high - low) * ((self.next() >> 11) as f64 + 0.5) / (1u64 << 53) as f64
    }

    fn log_normal(&mut self, spread: f64) -> f64 {
        let radius = (-2.0 * self.between(0.0, 1.0).ln()).sqrt();
        (spread * radius * self.between(0.0, std::f64::consts::TAU).cos()).exp()
    }

    fn zipf(&mut self, fewest: usize, most: usize) -> Vec<f64> {
        let (count, skew) = (fewest + self.below(most - fewest + 1), self.between(0.7, 1.3));
        let weights: Vec<f64> = (1..=count).map(|rank| (rank as f64).powf(-skew)).collect();
        let total: f64 = weights.iter().sum();
        weights.iter().map(|weight| weight / total).collect()
    }

    fn pick(&mut self, shares: &[f64]) -> usize {
        let mut left = self.between(0.0, 1.0);
        for (index, share) in shares.iter().enumerate() {
            left -= share;
            if left < 0.0 {
                return index;
            }
        }
        0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    Nothing,
    Drop,
    Rise,
    Vanished,
    New,
    Price,
}

pub const EVENTS: [Event; 5] = [Event::Drop, Event::Rise, Event::Vanished, Event::New, Event::Price];

struct Shop {
    orders: f64,
    columns: usize,
    channels: Vec<f64>,
    states: Vec<f64>,
    products: Vec<f64>,
    /// By product.
    categories: Vec<usize>,
    prices: Vec<f64>,
}

/// What happens to a group: factors of its orders in both spans, and of its later prices.
struct Plant {
    groups: Vec<(usize, u32)>,
    orders: [f64; 2],
    price: f64,
}

pub struct Planted {
    pub cells: Vec<Cell>,
    pub groups: Vec<(usize, u32)>,
}

fn is_in(groups: &[(usize, u32)], values: &[u32]) -> bool {
    groups.iter().all(|(column, value)| values[*column] == *value)
}

impl Planted {
    /// Whether the first cause has just the planted cells. A category's only product is as good as the category.
    pub fn comes_first(&self, explanation: &Explanation) -> bool {
        explanation.causes.first().is_some_and(|first| {
            self.cells.iter().all(|cell| is_in(&first.groups, &cell.values) == is_in(&self.groups, &cell.values))
        })
    }
}

/// The measure is revenue for sums, and the average order value for ratios.
pub fn shop(seed: u64, kind: Kind, event: Event, is_pair: bool) -> Planted {
    let mut random = Random(seed);
    loop {
        let shop = Shop::new(&mut random);
        for _ in 0..50 {
            let plant = shop.plant(&mut random, event, is_pair);
            if event == Event::Nothing || shop.is_material(&plant, kind) {
                return Planted { cells: shop.sell(&mut random, &plant, kind), groups: plant.groups };
            }
        }
    }
}

impl Shop {
    fn new(random: &mut Random) -> Self {
        let (sizes, products) = (random.zipf(5, 15), random.zipf(50, 500));
        let levels: Vec<f64> = sizes.iter().map(|_| 40.0 * random.log_normal(0.6)).collect();
        let categories: Vec<usize> = products.iter().map(|_| random.pick(&sizes)).collect();
        Self {
            orders: 10f64.powf(random.between(3.0, 4.0)),
            columns: 3 + random.below(2),
            channels: random.zipf(2, 4),
            states: random.zipf(8, 27),
            prices: categories.iter().map(|category| levels[*category] * random.log_normal(0.5)).collect(),
            products,
            categories,
        }
    }

    fn order(&self, random: &mut Random) -> [u32; 4] {
        let product = random.pick(&self.products);
        [random.pick(&self.channels), random.pick(&self.states), self.categories[product], product].map(|it| it as u32)
    }

    fn plant(&self, random: &mut Random, event: Event, is_pair: bool) -> Plant {
        let mut columns = vec![random.below(self.columns)];
        while is_pair && columns.len() < 2 {
            let other = random.below(self.columns);
            // A product with its category is no pair.
            if other != columns[0] && other.min(columns[0]) < CATEGORY {
                columns.push(other);
            }
        }
        let order = self.order(random);
        let (orders, price) = match event {
            Event::Nothing => ([1.0, 1.0], 1.0),
            Event::Drop => ([1.0, random.between(0.2, 0.6)], 1.0),
            Event::Rise => ([1.0, random.between(1.6, 3.0)], 1.0),
            Event::Vanished => ([1.0, 0.0], 1.0),
            Event::New => ([0.0, 1.0], 1.0),
            Event::Price => ([1.0, 1.0], random.between(1.25, 2.0).powi([1, -1][random.below(2)])),
        };
        Plant { groups: columns.into_iter().map(|column| (column, order[column])).collect(), orders, price }
    }

    fn is_material(&self, plant: &Plant, kind: Kind) -> bool {
        let bias = (SPREAD * SPREAD / 2.0).exp();
        let average: f64 = self.products.iter().zip(&self.prices).map(|(share, price)| share * price * bias).sum();
        // An order moves an average by as much as it differs from it.
        let neutral = if kind == Kind::Ratio { average } else { 0.0 };
        let (mut share, mut effect, mut variance) = (0.0, 0.0, 0.0);
        for (product, price) in self.prices.iter().enumerate() {
            let part = |&(column, value): &(usize, u32)| match column {
                CHANNEL => self.channels[value as usize],
                STATE => self.states[value as usize],
                CATEGORY => f64::from(self.categories[product] == value as usize),
                _ => f64::from(product == value as usize),
            };
            let part = self.products[product] * plant.groups.iter().map(part).product::<f64>();
            share += part;
            for (sign, factor, mean) in
                [(-1.0, plant.orders[0], price * bias), (1.0, plant.orders[1], price * bias * plant.price)]
            {
                let orders = self.orders * part * factor;
                effect += sign * orders * (mean - neutral);
                variance += orders * ((mean - neutral).powi(2) + mean * mean * (SPREAD * SPREAD).exp_m1());
            }
        }
        share <= 0.5 && effect.abs() >= (0.03 * self.orders * average).max(5.0 * variance.sqrt())
    }

    fn sell(&self, random: &mut Random, plant: &Plant, kind: Kind) -> Vec<Cell> {
        let trends = [(1.0, 1.0), (random.between(0.85, 1.2), random.between(0.97, 1.05))];
        let drifts = [(); PRODUCT].map(|()| [(); 27].map(|()| random.log_normal(0.03)));
        let mut cells: BTreeMap<[u32; 4], Cell> = BTreeMap::new();
        for (span, (trend, inflation)) in trends.into_iter().enumerate() {
            // Too many orders come, and each stays with the chance that gives its group the right rate.
            let most = 1.25 * plant.orders[span].max(1.0);
            let mut time = 0.0;
            while time < self.orders * trend * most {
                time -= random.between(0.0, 1.0).ln();
                let mut order = self.order(random);
                let (factor, price) = if is_in(&plant.groups, &order) {
                    (plant.orders[span], [1.0, plant.price][span])
                } else {
                    (1.0, 1.0)
                };
                let drift: f64 = drifts.iter().zip(order).map(|(drifts, value)| drifts[value as usize]).product();
                if random.between(0.0, most) > factor * [1.0, drift][span] {
                    continue;
                }
                let price = self.prices[order[PRODUCT] as usize] * price * inflation * random.log_normal(SPREAD);
                order[self.columns..].fill(0);
                let (before, after) = (Amounts::default(), Amounts::default());
                let empty = || Cell { values: order[..self.columns].to_vec(), before, after, rows: [0; 2] };
                let cell = cells.entry(order).or_insert_with(empty);
                cell.rows[span] += 1;
                let amounts = if span == 0 { &mut cell.before } else { &mut cell.after };
                amounts.numerator += (price * 100.0).round() as i128 * 10i128.pow(SCALE - 2);
                amounts.denominator += i128::from(kind == Kind::Ratio) * 10i128.pow(SCALE);
            }
        }
        cells.into_values().collect()
    }
}
