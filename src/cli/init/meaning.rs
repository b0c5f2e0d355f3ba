//! What the name of a column or a table suggests. Pure.
//!
//! Invariant: a rank is only a guess; the lower one is the likelier. Case, spaces and underscores do not matter.

use super::names::words;

/// What follows a word in the name of a column that identifies it. An id lasts longer than a name.
const IDS: &str = "id uuid no nr num number nummer code key ref 号 编号";
const MERCHANTS: &str = "merchant shop store seller vendor tenant restaurant outlet branch organization organisation org company \
    business site partner account händler haendler filiale laden boutique magasin tienda loja 商户 商家 店铺 门店 卖家 店舗";
/// What splits rows where there is no merchant, and does not change in a row's life.
const DIVISIONS: &str = "region country market channel platform city land 地区 渠道";
const BUYERS: &str = "customer buyer user client member kunde kunden 买家 用户 客户";
const ROWS: &str = "lineitem orderitem orderline line transaction payment order sale invoice receipt booking event bestellung bestell \
    订单 row";
const AMOUNTS: &str = "grandtotal ordertotal totalamount totalprice linetotal total amount revenue sales gmv turnover subtotal summe \
    gesamt betrag umsatz montant importe 金额 合计";
/// Parts of names: of other amounts, and of what is no sale though it is called an amount or a total.
const AMOUNT_PARTS: &str = "amount total revenue betrag 金额";
const NO_AMOUNT_PARTS: &str =
    "tax vat discount count refund cancel ship fee qty quantity item weight cost due 退款 优惠";
const QUANTITIES: &str = "quantity qty units menge anzahl 数量";
const PRICES: &str = "unitprice price itemprice pricecents preis einzelpreis 单价";
const TIME_WORDS: &str = "at on time date datetime ts timestamp day created datum zeit am";
const TIME_PARTS: &str = "order bestell 下单 placed creat 创建 sold sale purchase paid pay bezahlt 付款";
const LATER_TIME_PARTS: &str = "updat modif chang delet cancel ship deliver expir birth refund due 更新 发货";
const CODE_WORDS: &str = "zip postal postcode zipcode plz phone sku";
const SECRET_WORDS: &str = "password passwd pwd secret token salt cvv cvc iban ssn";
const SALES_TABLES: &str = "orders order sales salesorder payments transactions invoices bookings purchases";

fn squashed(name: &str) -> String {
    words(name).concat()
}

fn place(list: &str, name: &str) -> Option<usize> {
    list.split(' ').position(|known| known == name)
}

fn part(list: &str, name: &str) -> Option<usize> {
    list.split(' ').position(|known| name.contains(known))
}

/// Of a name that identifies one of these things: `shop_id`, `id_shop`, `Shop`, `Shop name`.
fn identifying(things: &str, name: &str) -> Option<usize> {
    let name = squashed(name);
    let way = |thing: &str| match name.strip_prefix(thing) {
        Some("") => Some(20),
        Some("name" | "名称") => Some(21),
        Some(rest) => place(IDS, rest),
        None => matches!(name.strip_suffix(thing), Some("id" | "fk")).then_some(0),
    };
    things.split(' ').enumerate().find_map(|(rank, thing)| Some(rank * 100 + way(thing)?))
}

pub fn merchant(name: &str) -> Option<usize> {
    identifying(MERCHANTS, name)
}

/// Of a column that can stand in for a merchant.
pub fn division(name: &str) -> Option<usize> {
    identifying(&format!("{DIVISIONS} {BUYERS}"), name)
}

/// Of a column that names the rows themselves, and not what they refer to.
pub fn row_id(name: &str, table: &str) -> Option<usize> {
    let own = squashed(table);
    let things = format!("{} {ROWS}", own.strip_suffix('s').unwrap_or(&own));
    let is_name = squashed(name).ends_with("name");
    place("id uuid", &squashed(name)).or_else(|| Some(identifying(&things, name).filter(|_| !is_name)? + 2))
}

/// Of a column with times: when the sale was, rather than what happened to it later.
pub fn time(name: &str) -> usize {
    let name = squashed(name);
    if part(LATER_TIME_PARTS, &name).is_some() { LATER_TIME } else { part(TIME_PARTS, &name).unwrap_or(LATER_TIME - 1) }
}

pub const LATER_TIME: usize = 100;

/// Would numbers under this name be times?
pub fn is_time(name: &str) -> bool {
    let words = words(name);
    words.last().is_some_and(|word| place(TIME_WORDS, word).is_some() || part("时间 日期 datum", word).is_some())
        || words.first().is_some_and(|word| word == "date")
}

pub fn amount(name: &str) -> Option<usize> {
    let name = squashed(name);
    let by_part = || part(AMOUNT_PARTS, &name).filter(|_| part(NO_AMOUNT_PARTS, &name).is_none());
    place(AMOUNTS, &name).or_else(|| Some(100 + by_part()?))
}

pub fn quantity(name: &str) -> Option<usize> {
    place(QUANTITIES, &squashed(name))
}

pub fn price(name: &str) -> Option<usize> {
    place(PRICES, &squashed(name))
}

pub fn is_money(name: &str) -> bool {
    amount(name).or(price(name)).is_some()
}

pub fn status(name: &str) -> Option<usize> {
    let name = squashed(name);
    (name.ends_with("status") || name.ends_with("状态")).then_some(name.len())
}

pub fn currency(name: &str) -> Option<usize> {
    identifying("currency ordercurrency währung waehrung 币种", name)
}

/// Is it a text, even where a file has only digits?
pub fn is_code(name: &str) -> bool {
    words(name).iter().any(|word| place(CODE_WORDS, word).is_some()) && !is_money(name)
}

pub fn is_secret(name: &str) -> bool {
    words(name).iter().any(|word| place(SECRET_WORDS, word).is_some())
}

/// Of a table, perhaps with a prefix: `wp_orders`.
pub fn sales_table(name: &str) -> Option<usize> {
    place(SALES_TABLES, &squashed(name)).or_else(|| Some(100 + place(SALES_TABLES, words(name).last()?)?))
}
