//! What the name of a column or a table suggests. Pure.
//!
//! Invariant: a rank is only a guess; the lower one is the likelier. Case, spaces and underscores do not matter.

use holdfast_model::column_name::words;

/// What follows a word in the name of a column that identifies it. An id lasts longer than a name.
const IDS: &str = "id uuid no nr num number nummer code key ref 号 编号";
const MERCHANTS: &str = "merchant shop store seller vendor tenant restaurant outlet branch organization organisation org company \
    business site partner account händler haendler filiale laden boutique magasin tienda loja 商户 商家 店铺 门店 卖家 店舗";
/// What splits rows where there is no merchant, and does not change in a row's life.
const DIVISIONS: &str = "region country market channel platform city land 地区 渠道";
const BUYERS: &str = "customer buyer user client member kunde kunden 买家 用户 客户";
const ROWS: &str = "lineitem orderitem orderline line transaction payment order sale invoice receipt booking event bestellung bestell \
    订单 row";
const AMOUNTS: &str = "grandtotal ordertotal totalamount totalprice totalpricetaxincl linetotal lineprice rowtotal total amount revenue sales gmv turnover subtotal summe \
    gesamt betrag umsatz montant importe 金额 合计";
/// An amount's name may end so.
const WITH_TAX: &str = "withtax incltax inctax inclvat";
/// Unlike other merchants, such as a company or a site, these are never anything else.
const SELLERS: &str = "seller vendor merchant partner 商户 商家 卖家";
/// Parts of names: of other amounts, and of what is no sale though it is called an amount or a total.
const AMOUNT_PARTS: &str = "amount total revenue betrag 金额";
const NO_AMOUNT_PARTS: &str =
    "tax vat discount count refund cancel ship fee qty quantity item weight cost due adjust promo commission 退款 优惠";
const QUANTITIES: &str =
    "quantity qty qtyordered quantityordered orderqty productquantity productqty itemquantity units menge anzahl 数量";
const PRICES: &str =
    "unitprice price itemprice pricecents unitpricecents priceeach productprice preis einzelpreis 单价";
const TIME_WORDS: &str = "at on time date datetime ts timestamp day created datum zeit am";
const TIME_PARTS: &str = "order bestell 下单 placed creat dateadd 创建 sold sale purchase paid pay bezahlt 付款";
const LATER_TIME_PARTS: &str = "updat modif chang delet cancel ship deliver expir birth refund due approv 更新 发货";
const CODE_WORDS: &str = "zip postal postcode zipcode plz phone sku";
const SECRET_WORDS: &str = "password passwd pwd secret token salt cvv cvc iban ssn otp";
const SECRET_PARTS: &str =
    "apikey securekey privatekey accesskey activationkey orderkey protectcode userpass cardnumber ccnumber 密码 密钥";
/// Words of personal columns: of any type, and of texts only, unlike `email_sent`.
const PERSONAL_WORDS: &str = "phone telephone ip dob birth birthday birthdate gender zip zipcode postcode postal latitude longitude lat lng passport cpf";
const PERSONAL_TEXT_WORDS: &str =
    "mail mobile tel fax addr street note notes comment message cc login forwarded contact recipient";
const PERSONAL_TEXT_PARTS: &str = "email address firstname lastname middlename fullname surname nickname username useragent taxvat \
    vatnumber 姓名 电话 手机 地址 邮箱";
const ADDRESSEES: &str = "billing shipping ship bill delivery receiver holder owner given family";
/// Of tables, in the singular.
const SALES_TABLES: &str = "order sale salesorder orderheader bestellung bestellungen pedido commande payment transaction invoice booking purchase";
const ORDER_TABLES: &str = "order salesorder orderheader bestellung bestellungen pedido commande";
const LINES_TABLES: &str = "item line detail position positionen";
const UNSOLD_TABLES: &str = "refund return creditmemo slip cart quote shipment tax";
const PEOPLE_TABLES: &str =
    "staff employee clerk user member person people contact customer buyer client kunden address";

pub fn squashed(name: &str) -> String {
    words(name).concat()
}

pub fn place(list: &str, name: &str) -> Option<usize> {
    list.split(' ').position(|known| known == name)
}

pub fn part(list: &str, name: &str) -> Option<usize> {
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
    let name = WITH_TAX.split(' ').find_map(|end| name.strip_suffix(end)).unwrap_or(&name);
    let by_part = || part(AMOUNT_PARTS, name).filter(|_| part(NO_AMOUNT_PARTS, name).is_none());
    place(AMOUNTS, name).or_else(|| Some(100 + by_part()?))
}

pub fn quantity(name: &str) -> Option<usize> {
    let words = words(name);
    let is_of_thing = || matches!(&words[..], [thing, last] if place("listing line unit", thing).is_some() && place("quantity qty", last).is_some());
    place(QUANTITIES, &squashed(name)).or_else(|| is_of_thing().then_some(100))
}

pub fn is_seller(name: &str) -> bool {
    identifying(&format!("{SELLERS} shop store"), name).is_some()
}

/// Of a table or a column: does it suggest that there are several sellers?
pub fn mentions_seller(name: &str) -> bool {
    nouns(name).iter().any(|word| place(SELLERS, word).is_some())
}

pub fn is_discount(name: &str) -> bool {
    let name = squashed(name);
    part("discount promotion coupon rabatt 优惠 折扣", &name).is_some()
        && part("before after undiscounted", &name).is_none()
        && !name.ends_with("id")
}

/// In either order.
pub fn are_net_and_gross(one: &str, other: &str) -> bool {
    let as_gross = |name: &str| squashed(name).replace("net", "gross");
    one != other && as_gross(one) == as_gross(other)
}

/// Of a time.
pub fn is_payment(name: &str) -> bool {
    part("paid pay bezahlt 付款 支付", &squashed(name)).is_some()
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
    let has = |list: &str| words(name).iter().any(|word| place(list, word).is_some());
    let is_other = || has("currency ccy") && !has("rate value amount total price precision decimals is");
    identifying("currency ordercurrency curr cur währung waehrung devise moneda moeda 币种 货币", name)
        .or_else(|| is_other().then_some(10_000))
}

/// Is it a text, even where a file has only digits?
pub fn is_code(name: &str) -> bool {
    words(name).iter().any(|word| place(CODE_WORDS, word).is_some()) && !is_money(name)
}

/// Does it surely name a thing? A `merchant_key` or a `reset_code` may open one instead.
pub fn is_identifier(name: &str) -> bool {
    let words = words(name);
    let has_id = words.iter().any(|word| place(IDS, word).is_some() && word != "key" && word != "code");
    let is_known = is_code(name) || merchant(name).or(division(name)).or(row_id(name, "")).is_some();
    (has_id || is_known) && words.last().is_some_and(|word| word != "key")
}

pub fn is_secret(name: &str) -> bool {
    words(name).iter().any(|word| place(SECRET_WORDS, word).is_some()) || part(SECRET_PARTS, &squashed(name)).is_some()
}

/// Does it tell who somebody is, or how to reach them? An id does not.
pub fn is_personal(table: &str, name: &str, is_text: bool) -> bool {
    let words = words(name);
    let has = |list: &str| words.iter().any(|word| place(list, word.trim_end_matches(char::is_numeric)).is_some());
    let is_name = has("name") && (has(BUYERS) || has(ADDRESSEES) || people_table(table).is_some());
    let is_personal_text = is_name || has(PERSONAL_TEXT_WORDS) || part(PERSONAL_TEXT_PARTS, &words.concat()).is_some();
    !has("id type status method") && (has(PERSONAL_WORDS) || is_text && is_personal_text)
}

pub fn is_utc(name: &str) -> bool {
    words(name).iter().any(|word| word == "utc" || word == "gmt")
}

pub fn is_modification(name: &str) -> bool {
    part("upd modif chang delet 更新", &squashed(name)).is_some()
}

pub fn is_completion(name: &str) -> bool {
    part("complet placed checkout", &squashed(name)).is_some()
}

/// Of a column that tells orders from other rows in their table, such as refunds.
pub fn is_row_type(name: &str) -> bool {
    place("type ordertype transactiontype", &squashed(name)).is_some()
}

pub fn is_id(name: &str) -> bool {
    words(name).iter().any(|word| word == "id")
}

/// The words of a name, each in the singular.
pub fn nouns(name: &str) -> Vec<String> {
    let singular = |word: String| {
        let endings = [
            ("ies", "y"),
            ("sses", "ss"),
            ("tuses", "tus"),
            ("ches", "ch"),
            ("xes", "x"),
            ("ss", "ss"),
            ("tus", "tus"),
            ("s", ""),
        ];
        endings.iter().find_map(|(plural, one)| Some(format!("{}{one}", word.strip_suffix(plural)?))).unwrap_or(word)
    };
    words(name).into_iter().map(singular).collect()
}

/// The nouns of what `order_id`, `id_order` or `orderNumber` refers to.
pub fn referred_thing(name: &str) -> Option<Vec<String>> {
    let thing = match nouns(name).as_slice() {
        [thing @ .., last] if place(IDS, last).is_some() => thing.to_vec(),
        [first, thing @ ..] if first == "id" || first == "fk" => thing.to_vec(),
        [only] => vec![only.strip_suffix("id")?.to_owned()],
        _ => Vec::new(),
    };
    (!thing.is_empty()).then_some(thing)
}

/// The one of these texts that has the merchants' names, if the table's key is their id: `name` in `sellers`, for `seller_id`.
pub fn merchant_name<'a>(
    merchant: &str,
    table: &str,
    key: &str,
    texts: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let thing = referred_thing(merchant)?;
    let is_id = squashed(key) == squashed(merchant) || squashed(key) == "id" && is_id(merchant);
    let wanted = format!("name {0}name displayname storename shopname companyname title", thing.concat());
    let (_, name) = texts.filter_map(|it| Some((place(&wanted, &squashed(it))?, it))).min()?;
    (is_id && nouns(table).ends_with(&thing)).then_some(name)
}

/// Of a table, whatever its prefix: an order ranks before its payments.
pub fn sales_kind(name: &str) -> Option<usize> {
    let nouns = nouns(name);
    (0..nouns.len()).rev().find_map(|prefix| place(SALES_TABLES, &nouns[prefix..].concat()))
}

/// Of a table. One with a prefix, such as `wp_orders`, is less likely.
pub fn sales_table(name: &str) -> Option<usize> {
    let nouns = nouns(name);
    place(SALES_TABLES, &nouns.concat()).or_else(|| Some(100 * (1 + sales_kind(name)?) + nouns.len()))
}

/// Of orders themselves, and not of their payments or invoices.
pub fn is_orders_table(name: &str) -> bool {
    nouns(name).last().is_some_and(|last| place(ORDER_TABLES, last).is_some())
}

pub fn is_lines_table(name: &str) -> bool {
    nouns(name).last().is_some_and(|last| LINES_TABLES.split(' ').any(|it| last.ends_with(it)))
}

/// Of items that are not those of the sale.
pub fn is_unsold_table(name: &str) -> bool {
    nouns(name).iter().any(|noun| place(UNSOLD_TABLES, noun).is_some())
}

/// Those who sell rank before those who buy.
pub fn people_table(name: &str) -> Option<usize> {
    place(PEOPLE_TABLES, nouns(name).iter().rfind(|noun| place("entity lookup profile info", noun).is_none())?)
}
