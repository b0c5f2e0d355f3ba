//! The demo shop's products, and the items and refunds of its orders, as CSV. Pure.
//!
//! Invariant: they follow from the order alone, so they replace themselves when sent again. An order's items add up to its amount.

use super::demo_history::DAY_MS;
use super::shop::{Cents, Order, Random, written_time};

/// Name, category and list price in cents; the cheapest first.
const PRODUCTS: [(&str, &str, u64); 20] = [
    ("Postcard", "Paper", 250),
    ("Herb seeds", "Garden", 400),
    ("Notebook", "Paper", 650),
    ("Wool socks", "Clothes", 900),
    ("Mug", "Kitchen", 1_200),
    ("Charging cable", "Electronics", 1_600),
    ("Calendar", "Paper", 2_100),
    ("Watering can", "Garden", 2_700),
    ("Scarf", "Clothes", 3_500),
    ("Teapot", "Kitchen", 4_500),
    ("Linen shirt", "Clothes", 5_900),
    ("Desk lamp", "Electronics", 7_500),
    ("Cast iron pan", "Kitchen", 9_500),
    ("Hammock", "Garden", 11_900),
    ("Rain jacket", "Clothes", 14_900),
    ("Headphones", "Electronics", 19_900),
    ("Knife set", "Kitchen", 24_900),
    ("Garden bench", "Garden", 31_900),
    ("Record player", "Electronics", 40_900),
    // It costs more than any order, so there is a product that never sells.
    ("Greenhouse", "Garden", 129_000),
];
const REASONS: [&str; 3] = ["damaged", "late", "wrong item"];
const PARTLY_REFUNDED: f64 = 0.05;

pub fn products() -> String {
    let mut csv = String::from("product_id,name,category,list_price\n");
    for (id, (name, category, price)) in (1..).zip(PRODUCTS) {
        csv.push_str(&format!("{id},{name},{category},{}\n", Cents(price)));
    }
    csv
}

#[derive(Debug, Default)]
pub struct OrderDetails {
    items: String,
    refunds: String,
}

impl OrderDetails {
    /// Some orders of the past have got a part of their money back by `now_ms`.
    pub fn add_past(&mut self, order: &Order, paid_ms: i64, now_ms: i64) {
        self.add_items(order);
        let mut random = Random(!order.order_id);
        let at_ms = paid_ms + random.below(5 * DAY_MS as u64) as i64;
        if random.fraction() < PARTLY_REFUNDED && at_ms < now_ms {
            let reason = REASONS[(random.fraction().powi(2) * REASONS.len() as f64) as usize];
            self.add_refund(order, reason, Cents(order.amount.0 / (2 + random.below(3))), at_ms);
        }
    }

    /// The order has just got its status.
    pub fn add_live(&mut self, order: &Order, now_ms: i64) {
        match order.status {
            "paid" => self.add_items(order),
            "refunded" => self.add_refund(order, "cancelled", order.amount, now_ms),
            _ => {}
        }
    }

    /// The tables that have rows here, each with its CSV.
    pub fn into_tables(self) -> impl Iterator<Item = (&'static str, String)> {
        let tables = [
            ("order_items", "order_id,line,product_id,quantity,amount", self.items),
            ("refunds", "refund_id,merchant_id,order_id,reason,amount,refunded_at", self.refunds),
        ];
        let with_rows = tables.into_iter().filter(|(_, _, rows)| !rows.is_empty());
        with_rows.map(|(table, header, rows)| (table, format!("{header}\n{rows}")))
    }

    fn add_items(&mut self, order: &Order) {
        let (mut random, mut rest) = (Random(order.order_id), order.amount.0);
        let mut mostly_one = || 1 + (random.fraction().powi(4) * 3.0) as u64;
        let lines = mostly_one();
        for line in 1..=lines {
            let (amount, quantity) = (if line == lines { rest } else { rest * 2 / 3 }, mostly_one());
            rest -= amount;
            // What is paid below the list price is a discount.
            let product = 1 + PRODUCTS.partition_point(|(_, _, price)| price * quantity < amount);
            self.items.push_str(&format!("{},{line},{product},{quantity},{}\n", order.order_id, Cents(amount)));
        }
    }

    fn add_refund(&mut self, order: &Order, reason: &str, amount: Cents, at_ms: i64) {
        let (Order { order_id, merchant_id, .. }, at) = (order, written_time(at_ms).unwrap_or_default());
        self.refunds.push_str(&format!("{order_id},{merchant_id},{order_id},{reason},{amount},{at}\n"));
    }
}
