//! `<holdfast-dashboard>` as sellers use it, on a real `holdfast up`.

use serde_json::json;

use crate::browser::Browser;
use crate::shop::{IN_CURRENCIES, Shop, example_site};
use crate::stories::assert_clean;

const DASHBOARD: &str = r#"
[measure]
revenue = { value = "gmv.gmv", label = { en = "Revenue", zh = "销售额" } }
orders = { value = "gmv.orders", label = "<img src=x> {amount}" }
aov = { value = "revenue / orders", label = "Basket" }
[[dashboard]]
name = "shop"
title = { en = "Your sales", zh = "经营概况" }
tiles = [
  { figures = ["revenue", "orders", "aov"] }, { series = "revenue" }, { breakdown = "revenue", by = "channel" },
  { rows = "orders", columns = ["paid_at", "channel", "amount"] },
]
"#;

const BOARD: &str = "document.querySelector('holdfast-dashboard')";
const ROOT: &str = "document.querySelector('holdfast-dashboard')?.shadowRoot";

/// Without the marks that isolate a label's direction.
fn text_of(selector: &str) -> String {
    let all = format!("[...{ROOT}?.querySelectorAll({}) ?? []]", json!(selector));
    format!("{all}.map((it) => it.textContent).join('|').replace(/[\\u2068\\u2069]/g, '')")
}

fn shows(browser: &mut Browser, selector: &str, text: &str) {
    browser.until(&format!("{}.includes({})", text_of(selector), json!(text)));
}

fn has_focus(browser: &mut Browser, selector: &str) {
    browser.until(&format!("{ROOT}.activeElement?.matches({}) === true", json!(selector)));
}

#[test]
fn another_site_embeds_it_live_and_its_tokens_are_renewed() {
    let (port, config) = example_site();
    let (shop, mut browser) = (Shop::start(&[&config, DASHBOARD].concat()), Browser::start());
    let (_backend, site) = shop.site(port, 3);
    browser.size(1280, 900);
    browser.open(&site);
    shows(&mut browser, ".value", "173.00|4|43.25");
    shows(&mut browser, ".groups .name", "<script>alert(1)</script>|web|=1+1");
    shows(&mut browser, ".figure h3", "<img src=x> {amount}");
    assert_eq!(browser.value(&format!("{ROOT}.querySelector('script, img')")), json!(null));
    let colour = format!("getComputedStyle({ROOT}.querySelector('.swatch')).backgroundColor");
    assert_eq!(browser.value(&colour), "rgb(194, 65, 12)");
    assert!(!browser.complaints.concat().contains("Content Security Policy"), "{:?}", browser.complaints);

    // The element and the page's own client have each outlived a token.
    browser.until("performance.getEntriesByName(location.origin + '/token').length >= 5");
    shop.sell(&[(7, 1, "app", 9, 0), (7, 2, "app", 800, 0)]);
    shows(&mut browser, ".value", "182.00|5|");
    browser.until("document.getElementById('today').textContent === 'Orders in the app today: 1.'");
    browser.picture("dashboard-embedded");

    // Another merchant: the site's policy keeps the first node out of reach, and the first token is refused.
    let tokens = json!(["refused", shop.token("--sub other --key 2 --dashboard shop")]);
    let servers = format!("http://localhost:{port} {}", shop.url);
    // The token comes last. Each change connects anew, and a connection to the earlier server could use up both tokens.
    browser.value(&format!("{BOARD}.setAttribute('server', {})", json!(servers)));
    let renew = "async () => tokens.length > 1 ? tokens.shift() : tokens[0]";
    let shown = browser.value(&format!("window.tokens = {tokens}; {BOARD}.token = {renew}; {}", text_of(".value")));
    assert_eq!(shown, "");
    shows(&mut browser, ".value", "7,800.00|2|");
    drop(shop);
    shows(&mut browser, "[role=status]", "The connection is lost. Reconnecting … You are seeing the figures as of");
    shows(&mut browser, ".figure .badge", "Not updating");
}

#[test]
fn a_seller_asks_why_and_reads_the_chart_by_keyboard() {
    let (shop, mut browser) = (Shop::start(DASHBOARD), Browser::start());
    browser.size(1280, 900);
    let token = shop.token("--sub shop --key 1 --dashboard shop");
    browser.open(&format!("{}/dashboard?span=7d&lang=en#token={token}", shop.url));
    shows(&mut browser, ".figure .better", "Up 146%: better than before");
    shows(&mut browser, ".figure .worse", "Down 18%: worse than before");
    browser.until(&format!("{ROOT}.querySelector('.tiles[aria-busy=false]') !== null"));
    // Past the seven spans, two menus and the first figure's file, to its change.
    (0..11).for_each(|_| browser.key("Tab"));
    browser.key("Enter");
    shows(&mut browser, ".details bdi", "123.00|50.00");
    ["Tab", "Enter"].into_iter().for_each(|key| browser.key(key));
    shows(&mut browser, "dialog .headline", "Up 73.00");
    shows(&mut browser, ".cause th", "Channel: <script>alert(1)</script>");
    let cents = format!("{}.split('|').map((it) => Math.round(100 * it))", text_of(".statement .number"));
    let adds_up = format!("((all) => all.pop() === all.reduce((a, b) => a + b))({cents})");
    assert_eq!(browser.value(&adds_up), true);
    browser.key("Escape");
    has_focus(&mut browser, ".why");
    // Each figure has its file, its change and its question.
    (0..6).for_each(|_| browser.key("Tab"));
    browser.key("Enter");
    shows(&mut browser, "dialog .headline", "Down 9.00");
    assert_eq!(browser.value(&adds_up), true);
    browser.key("Escape");
    has_focus(&mut browser, ".why");

    browser.value(&format!("{ROOT}.querySelector('.plot').focus()"));
    ["End", "ArrowLeft", "ArrowLeft", "ArrowLeft"].into_iter().for_each(|key| browser.key(key));
    shows(&mut browser, ".tip", "123.00");
    shop.sell(&[(5, 1, "web", 1_000, 0)]);
    shows(&mut browser, ".value", "1,123.00");
    has_focus(&mut browser, ".plot[aria-valuetext$='123.00']");
    assert_eq!(browser.value(&text_of("[role=status]")), "");
    browser.value(&format!("{ROOT}.querySelector('.tools .square').click()"));
    shows(&mut browser, ".listed td", "1,000.00 so far");

    // An unknown day is no zero, and the reason has none of the operator's words.
    shop.sell(&[(6, 1, "broken", 1, 5)]);
    shows(&mut browser, "[role=status]", "are missing from these figures.");
    shows(&mut browser, ".listed td", "Not known");
    shows(&mut browser, ".figure", "No comparisonIncomplete");
    assert_eq!(browser.value(&format!("/partition|slave|computed/.test({ROOT}.innerHTML)")), false);
    assert_clean(&browser, &shop.url);
}

#[test]
fn it_speaks_the_sellers_language_and_keeps_currencies_and_digits() {
    let takings =
        "[[dashboard]]\nname = 'takings'\ntiles = [{ figures = ['takings.total'] }, { series = 'takings.total' }]\n";
    let (shop, mut browser) = (Shop::start(&[IN_CURRENCIES, DASHBOARD, takings].concat()), Browser::start());
    shop.pay(&["1,JPY,5000", "2,USD,12345678901234567.89"]);
    browser.size(390, 800);
    browser.open(&format!("{}/dashboard?lang=zh-CN#token={}", shop.url, shop.token("--sub shop --key 1 --scope rows")));
    shows(&mut browser, "h3", "销售额趋势");
    shows(&mut browser, ".spans option", "近30天");
    assert_eq!(browser.value("document.documentElement.scrollWidth"), 390);
    let menu = format!("{ROOT}.querySelector('.title select')");
    browser.until(&format!("{menu} !== null"));
    browser.value(&format!("Object.assign({menu}, {{ value: 'takings' }}).dispatchEvent(new Event('change'))"));
    shows(&mut browser, ".value", "US$12,345,678,901,234,567.89");
    shows(&mut browser, ".value", "JP¥5,000");
    assert_eq!(browser.value("location.search"), "?lang=zh-CN&name=takings");

    // The page's policy allows no other source of words than its own host.
    let words =
        json!({ "span.days": { "one": "{count} dzień", "few": "{count} dni", "many": "{count} dni!", "other": "?" } });
    browser.value(&format!(
        "const real = fetch; fetch = async (url, options) => url === '/pl.json' ? Response.json({words}) : real(url, options);
         {BOARD}.lang = 'pl'; {BOARD}.setAttribute('words', '/pl.json')"
    ));
    shows(&mut browser, ".spans option", "Today|Yesterday|7 dni!|30 dni!");
    shows(&mut browser, ".value", "567,89");
    assert_clean(&browser, &shop.url);
}
