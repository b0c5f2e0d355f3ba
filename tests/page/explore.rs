//! `/explore` as merchants and analysts use it, on a real `holdfast up`.

use std::process::Command;

use serde_json::json;

use crate::browser::Browser;
use crate::shop::{HOLDFAST, IN_CURRENCIES, Shop, example_site, start};
use crate::stories::assert_clean;

const SETTLED: &str = "document.getElementById('main')?.ariaBusy === 'false'";

fn shows(browser: &mut Browser, selector: &str, text: &str) {
    browser.until(&format!(
        "document.querySelector({})?.textContent.includes({}) === true",
        json!(selector),
        json!(text)
    ));
}

fn click(browser: &mut Browser, selector: &str, text: &str) {
    let found = format!(
        "[...document.querySelectorAll({})].find((it) => it.textContent.includes({}))",
        json!(selector),
        json!(text)
    );
    browser.until(&format!("((button) => (button?.click(), button !== undefined))({found})"));
}

/// Picks the group of a ranking's line.
fn pick(browser: &mut Browser, ranking: &str, text: &str) {
    let found = format!(
        "[...document.querySelectorAll('{ranking} li')].find((it) => it.textContent.includes({}))",
        json!(text)
    );
    browser.until(&format!("((line) => (line?.querySelector('button').click(), line !== undefined))({found})"));
}

/// The total of the value in the chart.
const TOTAL: &str = "#figures [aria-pressed=true]";

#[test]
fn an_analyst_logs_in_filters_compares_drills_down_and_shares() {
    let (shop, mut browser) = (Shop::start(""), Browser::start());
    browser.size(1280, 900);
    browser.open(&format!("{}/explore?window=day", shop.url));
    browser.until("location.pathname === '/login' && document.readyState === 'complete'");
    let log_in = |browser: &mut Browser, token: &str| {
        browser
            .value(&format!("document.getElementById('token').value = {}; document.forms[0].submit()", json!(token)));
    };
    log_in(&mut browser, "wrong");
    shows(&mut browser, ".refused", "not valid for this cluster");
    browser.picture("login");
    log_in(&mut browser, &shop.token("--sub analyst --scope rows --all-keys"));
    shows(&mut browser, TOTAL, "7,123.00");
    assert_eq!(browser.value("document.cookie"), "");
    // The browser has complained of the two answers with 401.
    browser.complaints.clear();

    pick(&mut browser, "#leaders", "123.00");
    shows(&mut browser, TOTAL, "gmv123.00146%Up 146%");
    shows(&mut browser, "#figures", "basket41.00");
    shows(&mut browser, "#breakdown", "<script>alert(1)</script>100.00=1+120.00");
    click(&mut browser, "#breakdown button", "it's");
    shows(&mut browser, TOTAL, "gmv3.00");
    click(&mut browser, "#filters button", "it's");
    browser.until(SETTLED);
    browser.value("document.querySelector('#chart .plot').focus()");
    ["End", "ArrowLeft", "ArrowLeft", "ArrowLeft"].into_iter().for_each(|key| browser.key(key));
    shows(&mut browser, "#chart .tip", "123.00");
    browser.key("Enter");
    shows(&mut browser, "#rows-answer", "3 rows");
    shows(&mut browser, "#rows-answer", "<script>alert(1)</script>");

    let shared = browser.value("location.href");
    browser.open(shared.as_str().expect("an address"));
    shows(&mut browser, "#rows-answer", "3 rows");
    shows(&mut browser, TOTAL, "gmv123.00");
    browser.value("URL.createObjectURL = (file) => (file.text().then((text) => window.saved = text), '#'); HTMLAnchorElement.prototype.click = () => {}");
    click(&mut browser, "#rows-download", "CSV");
    browser.until("window.saved?.includes(\",'=1+1,\") === true");
    click(&mut browser, "#sql-form button", "Run");
    shows(&mut browser, "#sql-answer", "123.00");
    browser.value("document.getElementById('sql').value = 'select max(channel), sum(gmv) * 2 from gmv_day'");
    click(&mut browser, "#sql-form button", "Run");
    shows(&mut browser, "#sql-answer", "web346.00");

    shop.sell(&[(5, 1, "web", 1_000, 0)]);
    shows(&mut browser, TOTAL, "gmv1,123.00");
    browser.size(390, 800);
    browser.until("document.documentElement.scrollWidth <= 390");
    assert_clean(&browser, &shop.url);
}

#[test]
fn an_operator_picks_a_seller_and_sees_measures_and_what_is_none() {
    let texts = "[[metric]]\nname = 'names'\ntable = 'orders'\nselect = ['max(channel) as last']\nwindows = ['day']\n";
    let (shop, mut browser) = (Shop::start(texts), Browser::start());
    let token = shop.token("--sub boss --scope rows --all-keys");
    browser.size(1280, 900);
    browser.open(&format!("{}/explore?metric=gmv#token={token}", shop.url));
    shows(&mut browser, TOTAL, "gmv7,123.00");
    browser.value("document.getElementById('seller-input').click()");
    click(&mut browser, "#sellers li", "173.00");
    shows(&mut browser, TOTAL, "gmv123.00");
    assert_eq!(browser.value("new URLSearchParams(location.search).get('key')"), "1");
    // Three rows of the metric have them, so only a measure can count them.
    click(&mut browser, "#figures button", "buyers");
    shows(&mut browser, TOTAL, "buyers3");

    // More hours than a request takes.
    browser.open(&format!("{}/explore?metric=gmv&span=30d&window=hour&key=1#token={token}", shop.url));
    shows(&mut browser, TOTAL, "gmv173.00");
    browser.until("document.querySelectorAll('#chart .bars > div').length === 720");
    browser.open(&format!("{}/explore?metric=names#token={token}", shop.url));
    shows(&mut browser, TOTAL, "lastsecret channel");
    shows(&mut browser, "#chart", "it's");
    assert_clean(&browser, &shop.url);
}

#[test]
fn a_merchant_sees_its_own_rows_of_a_view_and_their_sums() {
    let views = r#"
[[view]]
name = "doubled"
owner = "merchant_id"
sql = "select merchant_id, a.paid_at, a.channel, a.amount + b.amount as twice from orders a join orders b using (merchant_id, order_id)"
[[view]]
name = "everybody"
sql = "select sum(amount) as total from orders"
"#;
    let (shop, mut browser) = (Shop::start(views), Browser::start());
    let choose = |browser: &mut Browser, id: &str, value: &str| {
        let menu = format!("document.getElementById('{id}')");
        browser.value(&format!("{menu}.value = '{value}'; {menu}.dispatchEvent(new Event('change'))"));
    };
    browser.size(1280, 900);
    browser.open(&format!("{}/explore#token={}", shop.url, shop.token("--sub boss --scope rows --all-keys")));
    shows(&mut browser, TOTAL, "gmv7,123.00");
    choose(&mut browser, "view", "everybody");
    shows(&mut browser, "#view-answer", "7173.00");

    let token = shop.token("--sub shop --scope rows --key 1");
    browser.open(&format!("{}/explore?view=doubled#token={token}", shop.url));
    shows(&mut browser, "#view-answer", "3 rows");
    shows(&mut browser, "#view-answer", "<script>alert(1)</script>200.00");
    assert_eq!(browser.value("/everybody|secret channel/.test(document.body.textContent)"), false);
    choose(&mut browser, "view-by", "merchant_id");
    choose(&mut browser, "view-sum", "twice");
    shows(&mut browser, "#view-answer", "246.00");
    click(&mut browser, "#spans button", "30 days");
    shows(&mut browser, "#view-answer", "346.00");
    browser.picture("explore-view");
    browser.size(390, 800);
    browser.until("document.documentElement.scrollWidth <= 390");
    assert_clean(&browser, &shop.url);
}

#[test]
fn the_chart_says_what_is_missing_where_and_what_stands_in() {
    let (shop, mut browser) = (Shop::start(""), Browser::start());
    browser.size(1280, 900);
    browser.open(&format!("{}/explore#token={}", shop.url, shop.token("--sub shop --key 1")));
    shows(&mut browser, TOTAL, "gmv123.00");
    shows(&mut browser, "#verdict", "✓ Exact");
    assert_eq!(browser.value("location.hash + document.body.textContent.includes('secret channel')"), "false");
    for tier in ["mq", "kv", "hot", "cache", "cold"] {
        shop.run(&["tier", tier, "degraded"], "");
        shows(&mut browser, "#reasons", &format!("{tier} is degraded"));
        shows(&mut browser, TOTAL, "gmv123.00");
        shop.run(&["tier", tier, "auto"], "");
        browser.until("document.getElementById('reasons').textContent === ''");
    }
    // Is the chart hatched five days ago, and on the days around it?
    let is_marked =
        "[0.5 / 7, 1.5 / 7, 2.5 / 7, 5.5 / 7].map((at) => [...document.querySelectorAll('#chart .plot .band')].some((band) => {
        const plot = band.closest('.plot').getBoundingClientRect(), own = band.getBoundingClientRect();
        return own.height > 0 && own.left < plot.left + at * plot.width && plot.left + at * plot.width < own.right;
    }))";
    browser.open(&format!("{}/explore?compare=no&window=day#token={}", shop.url, shop.token("--sub shop --key 1")));
    shop.sell(&[(6, 1, "broken", 1, 5)]);
    shows(&mut browser, "#reasons .missing", "cannot be computed over some rows");
    shows(&mut browser, TOTAL, "Not exact");
    browser.until(&format!("String({is_marked}) === 'false,true,false,false'"));
    assert_clean(&browser, &shop.url);
    browser.picture("explore-missing");
    drop(shop);
    shows(&mut browser, "#reasons .old", "the server does not answer");
    browser.picture("explore-lost");
}

#[test]
fn the_status_page_shows_alerts_and_how_many_cold_queries_would_survive() {
    let alert = |name: &str, query: &str| format!("[[alert]]\nname = '{name}'\nquery = \"{query}\"\ninterval = '1s'\n");
    let config = [
        "[slave]\ncold_interval = '1s'\n".to_owned(),
        alert("big-day", "select merchant_id from gmv_day where gmv > 1000"),
        alert("refunds", "select merchant_id from gmv_day where gmv < 0"),
        alert(
            "slow-day",
            "select merchant_id from gmv_day where window_start = current_date + interval '1 day' and gmv < 5",
        ),
    ];
    let (shop, mut browser) = (Shop::start(&config.concat()), Browser::start());
    browser.size(1280, 1300);
    browser.open(&format!("{}/login", shop.url));
    let token = shop.token("--sub boss --scope admin --all-keys");
    browser.value(&format!(
        "document.querySelector('input[type=password]').value = '{token}'; document.forms[0].submit()"
    ));
    browser.until("location.pathname !== '/login'");
    browser.open(&shop.url);
    shows(&mut browser, "#alerts", "1 firing, 1 unknown, 1 clear");
    shows(&mut browser, "#alerts", "big-day✖ firing1sFor key 2.");
    shows(&mut browser, "#alerts", "its last window ends at");
    // The box asks for all days, which cold has after a moment.
    browser.until("(run(), listAhead(), /% of today’s \\d+ cold queries would survive/.test(ahead.textContent))");
    browser.value("ahead.open = true");
    browser.picture("alerts");
    browser.size(390, 1600);
    browser.until("document.documentElement.scrollWidth <= 390");
    browser.picture("alerts-phone");
    assert_clean(&browser, &shop.url);
}

/// Prints how long after the page its chart is there. `HOLDFAST_PAGE_LOADS=21` makes a benchmark of it.
#[test]
fn a_chart_is_drawn_at_each_load_of_the_demo() {
    let folder = tempfile::tempdir().expect("a folder");
    let (_server, url) =
        start(Command::new(HOLDFAST).args(["up", "--demo", "--http", "127.0.0.1:0"]).current_dir(&folder));
    let url = format!("{}/explore", url.rsplit_once('/').expect("the dashboard's address").0);
    let mut browser = Browser::start();
    let note = "new MutationObserver(() => { if (document.querySelector('#chart .plot')) requestAnimationFrame(() => window.drawn ??= performance.now()) })\
                .observe(document, { subtree: true, childList: true })";
    browser.call("Page.addScriptToEvaluateOnNewDocument", json!({ "source": note }));
    let loads = std::env::var("HOLDFAST_PAGE_LOADS").map_or(1, |loads| loads.parse().expect("a number"));
    if loads > 1 {
        // The demo loads its history, and writes it to cold.
        std::thread::sleep(std::time::Duration::from_secs(20));
    }
    let load = |_| {
        browser.open(&url);
        browser.until("window.drawn > 0");
        browser.value("drawn - performance.getEntriesByType('navigation')[0].responseEnd").as_f64().expect("a time")
    };
    let mut times: Vec<f64> = (0..loads).map(load).collect();
    let first = times[0];
    times.sort_by(f64::total_cmp);
    println!(
        "the chart, ms after the page: median {:.0} ({:.0} to {:.0}); a new browser's first {first:.0}",
        times[loads / 2],
        times[0],
        times[loads - 1]
    );
}

#[test]
fn another_site_embeds_its_merchants_chart_in_a_frame() {
    let (port, config) = example_site();
    let (shop, mut browser) = (Shop::start(&config), Browser::start());
    shop.sell(&[(7, 1, "app", 9, 0), (7, 2, "app", 800, 0)]);
    let (_backend, site) = shop.site(port, 600);
    browser.size(1280, 1000);
    // A document of that site whose text is a token.
    browser.open(&format!("{site}token"));
    let embed = "const [token, frame] = [document.body.textContent, document.body.appendChild(document.createElement('iframe'))];
        onmessage = ({ data, origin }) => {
            if (data.holdfast === 'height') frame.style.height = `${data.pixels}px`;
            if (data.holdfast === 'token-needed') frame.contentWindow.postMessage({ holdfast: 'token', token }, origin);
        };";
    browser.value(&format!("{embed} frame.width = 1200; frame.src = '{}/explore?embed&span=30d'", shop.url));
    browser.until("parseInt(document.querySelector('iframe').style.height) > 500");
    let frame = browser.call("Page.getFrameTree", json!({}))["frameTree"]["childFrames"][0]["frame"]["id"].clone();
    browser.enter(&frame);
    shows(&mut browser, TOTAL, "gmv182.00");
    assert_eq!(
        browser.value("['top', 'leaders', 'key-field'].every((id) => document.getElementById(id).hidden)"),
        true
    );
    browser.picture("explore-embedded");
}

#[test]
fn currencies_are_added_up_only_on_request_and_with_a_warning() {
    let (shop, mut browser) = (Shop::start(IN_CURRENCIES), Browser::start());
    shop.pay(&["1,JPY,5000", "2,USD,12.50"]);
    browser.open(&format!("{}/explore?metric=takings#token={}", shop.url, shop.token("--sub shop --key 1")));
    shows(&mut browser, "#filters", "currency: JPY");
    shows(&mut browser, TOTAL, "total¥5,000");
    shows(&mut browser, "#verdict", "✓ Exact");
    click(&mut browser, "#filters button", "JPY");
    shows(&mut browser, TOTAL, "total5,012.50▲ Mixed currencies");
    shows(&mut browser, "#verdict", "▲ Mixed currencies");
    shows(&mut browser, "#reasons", "group by the currency");
}
