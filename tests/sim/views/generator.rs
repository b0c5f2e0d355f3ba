//! Makes the SQL of views over the marketplace.
//!
//! Invariant: each query gives `seller`, `sold_at`, `k` and `amount`, so they nest. Ties in a window's order change no result.

use crate::random::Random;

pub struct SqlGenerator<'a> {
    pub random: &'a mut Random,
    /// Only tables of the database are read, so the view has commits.
    pub has_one_source: bool,
    /// Joins, groups and windows may leave the seller out.
    pub may_mix_sellers: bool,
}

impl SqlGenerator<'_> {
    pub fn view(&mut self) -> String {
        let depth = self.random.below(3);
        let query = self.query(depth);
        match self.random.percent(15) {
            true => format!("with c as ({query}) {}", self.join("c", "c")),
            false => query,
        }
    }

    fn one_of(&mut self, texts: &[&'static str]) -> &'static str {
        texts[self.random.below(texts.len())]
    }

    fn mixes(&mut self) -> bool {
        self.may_mix_sellers && self.random.percent(50)
    }

    fn query(&mut self, depth: usize) -> String {
        if depth == 0 {
            return self.of_tables();
        }
        let [one, other] = [depth - 1, 0].map(|depth| format!("({})", self.query(depth)));
        match self.random.below(6) {
            0 => format!("select * from {one} a {} select * from {other} b", self.one_of(&["union all", "union"])),
            1 => self.group(&one),
            2 => self.window(&one),
            3 => self.join(&one, &other),
            4 => self.join(&other, &one),
            _ => format!("select {} * from {one} t where amount % 3 <> 0", self.one_of(&["", "distinct"])),
        }
    }

    fn of_tables(&mut self) -> String {
        match self.random.below(if self.has_one_source { 1 } else { 5 }) {
            3 => "select seller, refunded_at as sold_at, order_id as k, -amount as amount from refunds".into(),
            4 => "select p.seller, r.refunded_at as sold_at, p.id as k, p.price + coalesce(r.amount, 0) as amount \
                  from products p left join refunds r on r.seller = p.seller and r.amount > p.price"
                .into(),
            _ => self.of_items(),
        }
    }

    fn of_items(&mut self) -> String {
        let [to_orders, to_products, to_buyers] = [(); 3].map(|()| self.one_of(&["join", "left join"]));
        let amount = self.one_of(&["i.qty * p.price", "coalesce(i.qty, 7)", "cast(i.note as int) + p.price"]);
        let on = self.one_of(&["", "", "and o.paid > 0", "and o.buyer <> i.qty"]);
        let filter = self.one_of(&[
            "",
            "",
            "where o.paid > 0",
            "where o.id is null or i.qty > 1",
            "where cast(i.note as int) < 8",
            "where i.qty in (select buyer from orders)",
        ]);
        let (key, buyers) = match self.has_one_source || self.random.percent(50) {
            true => (self.one_of(&["o.buyer", "i.order_id", "i.qty"]), String::new()),
            false => ("b.region", format!("{to_buyers} buyers b on b.id = o.buyer")),
        };
        format!(
            "select p.seller, o.paid_at as sold_at, {key} as k, {amount} as amount from items i \
             {to_orders} orders o on o.id = i.order_id {on} {to_products} products p on p.id = i.product_id {buyers} {filter}"
        )
    }

    fn group(&mut self, from: &str) -> String {
        let amount = self.one_of(&["sum(amount)", "count(*)", "max(amount)", "count(distinct amount)"]);
        let having = self.one_of(&["", "", "having count(*) > 1"]);
        let (seller, keys) = if self.mixes() { ("min(seller) as seller", "k") } else { ("seller", "seller, k") };
        format!(
            "select {seller}, min(sold_at) as sold_at, k, cast({amount} as int) as amount from {from} t group by {keys} {having}"
        )
    }

    fn window(&mut self, from: &str) -> String {
        let keys = if self.mixes() { "k" } else { self.one_of(&["seller, k", "seller"]) };
        let amount = self.one_of(&["rank()", "sum(amount)", "count(*)"]);
        let first = format!("qualify rank() over (partition by {keys} order by sold_at) = 1");
        format!(
            "select seller, first_at as sold_at, k, ranked as amount from (select seller, k, \
             min(sold_at) over (partition by {keys}) as first_at, \
             cast({amount} over (partition by {keys} order by sold_at) as int) as ranked from {from} t {}) w",
            if self.random.percent(30) { &first } else { "" }
        )
    }

    fn join(&mut self, left: &str, right: &str) -> String {
        let (join, on) = (self.one_of(&["join", "left join"]), self.one_of(&["", "and b.amount > a.amount"]));
        let seller = if self.mixes() { "" } else { "and b.seller = a.seller" };
        format!(
            "select a.seller, a.sold_at, a.k, a.amount + coalesce(b.amount, 0) as amount \
             from {left} a {join} {right} b on b.k = a.k {seller} {on}"
        )
    }
}
