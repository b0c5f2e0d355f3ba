//! What is proposed for schemas in the styles of common shops.
//!
//! Invariant: each proposal is also checked as a configuration.

use clap::Parser;
use holdfast_capture::cascade::foreign_key::ReferentialAction;
use holdfast_capture::rows::column_conversion::DeclaredColumn;
use holdfast_config::{ConfigFile, Layers, Loaded};

use super::declared::declared;
use super::line_totals::LineEvidence;
use super::proposal::ColumnChoices;
use super::sales_query::SalesQuery;
use super::schema::{DeclaredReference, ShopSchema};
use super::shop::ShopProposal;
use super::{text, unsure};

/// Tables end with `;`, and are a name and columns. A column is `[*]name[?][:type[=value,…]][>parent]`: `*` is the key, `?` allows null, and
/// `>` declares a foreign key.
fn schema(text: &str) -> ShopSchema {
    let (mut tables, mut keys) = (Vec::new(), Vec::new());
    for (child, table) in text.split_terminator(';').enumerate() {
        let words: Vec<&str> = table.split_whitespace().collect();
        let (mut columns, mut key, mut values) = (Vec::new(), Vec::new(), Vec::new());
        for word in &words[1..] {
            let (word, parent) = word.split_once('>').unwrap_or((word, ""));
            let (word, seen) = word.split_once('=').unwrap_or((word, ""));
            let (word, kind) = word.split_once(':').unwrap_or((word, "int"));
            let name = word.trim_matches(['*', '?']).to_owned();
            let short = [("s", "varchar(40)"), ("t", "datetime"), ("m", "decimal(10,2)")];
            let sql_type = short.iter().find(|it| it.0 == kind).map_or(kind, |it| it.1).to_owned();
            key.extend(word.starts_with('*').then(|| name.clone()));
            keys.extend((!parent.is_empty()).then(|| (child, name.clone(), parent)));
            values.push(seen.split_terminator(',').map(String::from));
            columns.push((
                DeclaredColumn { name, sql_type, charset: Some("utf8mb4".into()), rules: None },
                word.ends_with('?'),
            ));
        }
        tables.push(declared(words[0], &columns, key));
        tables[child].columns.iter_mut().zip(values).for_each(|(column, seen)| column.values.extend(seen));
    }
    let reference = |(child, name, parent): (usize, String, &str)| {
        let parent = tables.iter().position(|it| it.name == parent).expect("it is in the schema");
        let columns = vec![(name.clone(), tables[parent].key()[0].clone())];
        DeclaredReference {
            name,
            child,
            parent: Some(parent),
            columns,
            on_delete: ReferentialAction::Restrict,
            acts: false,
        }
    };
    let references = keys.into_iter().map(reference).collect();
    ShopSchema::new(tables, references)
}

#[derive(Parser)]
struct Flags {
    #[arg(long)]
    table: Vec<String>,
    #[command(flatten)]
    choices: ColumnChoices,
}

/// The summary of the sales, the remarks, the query and the configuration; or the error.
fn proposed(tables: &str, flags: &[&str]) -> String {
    let (schema, flags) = (schema(tables), Flags::parse_from([&["init"], flags].concat()));
    let named: Vec<usize> =
        flags.table.iter().filter_map(|name| schema.tables.iter().position(|it| it.name == *name)).collect();
    let (tables, remarks): (Vec<_>, _) = match ShopProposal::new(&schema, &named, &flags.choices) {
        Ok(shop) => (shop.tables.into_iter().map(|(_, table)| table).collect(), shop.remarks),
        Err(error) => return format!("error: {error}"),
    };
    let names: Vec<String> = tables.iter().map(|table| format!("shop.{}", table.name)).collect();
    let source = format!("[[source]]\nname = 'db'\nkind = 'mysql'\nurl = 'mysql://me@db'\ntables = {names:?}\n");
    let text = text::configuration("shop", "Europe/Berlin", &source, &tables, None);
    if let Err(error) = Loaded::new(Layers::new(Some(ConfigFile { file: "a.toml".into(), text: text.clone() }), [])) {
        panic!("{error}\n{text}");
    }
    let query = text::revenue_query(&tables[0]).unwrap_or_default();
    [text::summary(&tables[0]), tables[0].remarks.join("\n"), remarks.join("\n"), query, text].join("\n")
}

/// A part that begins with `!` must be absent.
#[track_caller]
fn check(tables: &str, flags: &[&str], parts: &[&str]) {
    let said = proposed(tables, flags);
    for part in parts {
        assert!(part.strip_prefix('!').map_or(said.contains(part), |part| !said.contains(part)), "{part}\n{said}");
    }
}

const MARKETPLACE: &str = "customers *id email:s; sellers *seller_id city:s; products *id status:s created_at:t;
    orders *id customer_id?>customers status?:s=canceled,delivered,unavailable,refund_failed approved_at?:t purchased_at?:t currency:text;
    order_items *order_id>orders *n product_id>products seller_id?>sellers shipping_limit_date:t price:m freight:m;
    rates *currency:s *day:date rate:m;";

#[test]
fn items_with_the_seller_inherit_time_status_and_currency_however_they_are_asked_for() {
    let lists = ["--table=rates", "--table=orders", "--table=order_items"];
    for flags in [&[][..], &["--merchant=seller_id"], &lists[2..], &lists] {
        check(
            MARKETPLACE,
            flags,
            &[
                "table order_items,",
                "time      purchased_at  (from orders; guessed",
                "'orders.approved_at'",
                "sum(price) as price by seller_id, status, currency",
                "group by window_start, seller_id, currency",
                "where = \"seller_id is not null\"",
                "price = \"decimal(18,2)\"",
                "(status is null or status in ('refund_failed') or not (status ilike '%cancel%'",
                "or status in ('unavailable')))",
                "!shop.customers",
                "!products.status",
                "!rates_day",
            ],
        );
    }
    check(
        MARKETPLACE,
        &[],
        &[
            "tables = [\"shop.order_items\", \"shop.orders\"]",
            "--table takes others: 'sellers', 'customers', 'products', 'rates'",
        ],
    );
}

const GATEWAY: &str = "sellers *id name:s hmac_key:s gateway:s; sessions *id:s seller_id>sellers payload:s created_at:t;
    products *product_key:s category:s; customers *id note:s;
    orders *id seller_id>sellers customer_id>customers status:s total:m rate:decimal(40,20) deleted_at?:t created_at:t updated_at:t;
    order_items *id order_id>orders product_key:s>products quantity row_total:m;
    refunds *id order_id>orders seller_id amount:m note:s refunded_at:t";

/// The configuration's tables, each with its columns.
fn taken(text: &str) -> String {
    let config: toml::Table = text[text.find("# Written by").expect(text)..].parse().unwrap();
    let table = |table: &toml::Value| {
        let mut columns: Vec<&str> = table["columns"].as_table().unwrap().keys().map(String::as_str).collect();
        columns.sort_unstable();
        format!("{}: {}", table["name"].as_str().unwrap(), columns.join(" "))
    };
    config["table"].as_array().unwrap().iter().map(table).collect::<Vec<_>>().join("; ")
}

#[test]
fn only_the_tables_and_columns_that_the_dashboard_needs_are_taken() {
    let needed = "orders: created_at deleted_at id seller_id status total; sellers: id name";
    assert_eq!(taken(&proposed(GATEWAY, &[])), needed);
    assert_eq!(taken(&proposed(GATEWAY, &["--where=rate > 1"])), needed.replace("deleted_at id", "id rate"));
    let of_items = GATEWAY.replace("status:s total:m", "status:s");
    assert_eq!(
        taken(&proposed(&of_items.replace("amount:m", ""), &["--amount=quantity * row_total", "--where="])),
        "order_items: created_at id order_id quantity row_total seller_id status; orders: created_at id seller_id status; \
         sellers: id name"
    );
    check(&of_items, &["--where="], &["table order_items,", "[measure.order_lines]", "!orders_day"]);
    check(&of_items, &["--table=order_items"], &["orders_day", "\nupdated_at ="]);
}

#[test]
fn what_is_left_out_is_offered_and_each_offer_works() {
    let offers = [
        "'customer_id', 'rate', 'updated_at'  (not needed)",
        "related tables are left out: 'order_items', 'refunds', 'products'",
        "--table orders --table sellers --table order_items",
        "!# hmac_key =",
    ];
    check(GATEWAY, &[], &offers);
    let kept = taken(&proposed(GATEWAY, &["--keep=rate,products.category,note"]));
    for table in [
        "id rate seller_id",
        "products: category product_key",
        "refunds: amount id note order_id refunded_at seller_id",
    ] {
        assert!(kept.contains(table) && !kept.contains("customers"), "{kept}");
    }
    check(GATEWAY, &["--keep=customers.note"], &["error: --keep: 'customers': it holds personal data; --table"]);

    let said = proposed(GATEWAY, &[]).replace("# gateway =", "gateway =");
    let text = said[said.find("# Written by").unwrap()..].to_owned();
    assert!(taken(&text).ends_with("sellers: gateway id name"));
    Loaded::new(Layers::new(Some(ConfigFile { file: "a.toml".into(), text }), [])).unwrap_or_else(|it| panic!("{it}"));
}

#[test]
fn named_tables_are_whole_but_for_their_secrets() {
    let flags = ["--table=orders", "--table=sellers", "--table=order_items"];
    assert_eq!(
        taken(&proposed(GATEWAY, &flags)),
        "orders: created_at customer_id deleted_at id rate seller_id status total updated_at; sellers: gateway id name; \
         order_items: created_at deleted_at id order_id product_key quantity row_total seller_id status"
    );
    check(GATEWAY, &[&flags[..], &["--keep=hmac_key"]].concat(), &["\nhmac_key =", "names = \"sellers.name\""]);
}

#[test]
fn flags_name_the_columns_of_parents() {
    check(
        MARKETPLACE,
        &[
            "--time=orders.approved_at",
            "--where=orders.status <> 'it''s' and orders.id > 5",
            "--amount=price + freight",
        ],
        &[
            "time      approved_at  (from orders; as --time",
            "where = \"status <> 'it''s' and id > 5\"",
            "sum(price + freight)",
        ],
    );
    check(MARKETPLACE, &["--where="], &["counts    all rows", "!ilike", "by seller_id, status, currency"]);
    check(
        MARKETPLACE,
        &["--merchant=sellers.city", "--time=purchased_at"],
        &["error: --time", "one parent", "[[view]]"],
    );
    check(MARKETPLACE, &["--merchant=nobody"], &["error:", "no column 'nobody'"]);
    check(MARKETPLACE, &["--keep=nothing"], &["error: --keep"]);
}

#[test]
fn an_amount_whose_currency_is_out_of_reach_is_not_added_up() {
    check(
        MARKETPLACE,
        &["--merchant=sellers.city"],
        &["!sum(", "might mix currencies", "cancelled orders may count", "the time of a sale"],
    );
    let paid = "orders *id shop_id total:m created_at:t; payments *id order_id amount:m currency:s paid_at:t";
    check(paid, &[], &["sum(amount) as amount by shop_id, currency", "--table orders: no sum", "!sum(total)"]);
    check(MARKETPLACE, &["--merchant=sellers.city", "--currency="], &["sum(price)"]);
    check(
        "shops *id currency:s; orders *id shop_id total:m created_at:t",
        &[],
        &["its own shops.currency", "!inherited"],
    );
    check(
        "price_lists *id currency:s; orders *id shop_id price_list_id total:m created_at:t",
        &[],
        &["by shop_id, currency"],
    );
    check(
        "orders *id shop_id total:m currency:s status:s created_at:t; refunds *id order_id>orders shop_id amount:m refunded_at:t",
        &["--keep=refunds.amount"],
        &["group_by = [\"currency\"]", "time = \"refunded_at\""],
    );
}

#[test]
fn the_store_of_what_was_sold_goes_before_the_stores_of_people() {
    let rentals = "store *store_id manager_id>staff; customer *customer_id store_id>store create_date:t;
        staff *staff_id store_id>store password:s salary:m; inventory *inventory_id store_id>store last_update:t;
        rental *rental_id rental_date:t inventory_id>inventory staff_id>staff;
        payment *payment_id customer_id>customer staff_id>staff rental_id?>rental amount:m payment_date:t;";
    check(
        rentals,
        &[],
        &[
            "store_id  (from rental > inventory;",
            "such as 'staff.store_id', 'customer.store_id')",
            "time      payment_date",
            "without inventory.store_id are left out",
            "!shop.staff",
            "!inventory_day",
        ],
    );
    check(rentals, &["--merchant=staff.store_id"], &["store_id  (from staff;", "!\nsalary =", "!password ="]);
}

#[test]
fn a_single_shop_without_foreign_keys_is_split_by_currency() {
    let woo = "wp_wc_orders *id status?:s currency?:s type?:s=shop_order,shop_order_refund tax_amount?:m total_amount?:m customer_id?
            billing_email?:s date_created_gmt?:t date_updated_gmt?:t ip_address?:s;
        wp_wc_order_addresses *id order_id company?:s; wp_wc_order_stats *order_id date_created:t total_sales:double customer_id;";
    check(
        woo,
        &[],
        &["table wp_wc_orders,", "by currency, status, type", "!billing_email =", "!ip_address =", "!is not null"],
    );
    check(woo, &["--keep=wp_wc_orders.billing_email"], &["billing_email =", "!ip_address ="]);
    let with_sellers = format!("{woo} wp_market_orders *id order_id seller_id order_total:m");
    check(
        &with_sellers,
        &[],
        &["sum(order_total) as order_total by seller_id, status, currency", "guessed from names and types"],
    );
    assert_eq!(proposed(&with_sellers, &[]).matches("datetime_zone = \"UTC\"").count(), 2);
}

#[test]
fn a_schema_like_magentos_has_a_currency_for_each_amount() {
    let magento = "store *store_id name:s; customer_entity *entity_id store_id?>store; quote *entity_id store_id grand_total:m created_at:t;
        sales_order *entity_id state?:s status?:s protect_code?:s store_id?>store customer_id?>customer_entity base_grand_total?:m grand_total?:m
            customer_dob?:t email_sent? base_currency_code?:s order_currency_code?:s customer_lastname?:s remote_ip?:s created_at:t;
        sales_order_item *item_id order_id>sales_order store_id? created_at:t qty_ordered:m price:m row_total:m;
        sales_order_address *entity_id parent_id>sales_order; sales_invoice *entity_id order_id>sales_order store_id grand_total:m created_at:t;";
    check(
        magento,
        &[],
        &[
            "table sales_order,",
            "sum(grand_total)",
            "currency  order_currency_code  (",
            "state ilike",
            "# email_sent =",
            "--table sales_order_item would give sum(row_total)",
            "!protect_code =",
            "!dob =",
            "!lastname =",
            "!remote_ip =",
            "!shop.sales_order_address",
        ],
    );
    check(magento, &["--amount=base_grand_total"], &["currency  order_currency_code, base_currency_code"]);
}

#[test]
fn a_schema_like_prestashops_has_numbers_for_statuses() {
    let presta = "ps_shop *id_shop deleted; ps_supply_order *id_supply_order id_shop total_te:m date_add:t;
        ps_orders *id_order id_shop_group id_shop id_currency current_state secure_key:s total_discounts:m total_paid:m invoice_date:t
            delivery_date:t valid date_add:t date_upd:t;
        ps_order_invoice *id_order_invoice id_order date_add:t;
        ps_order_detail *id_order_detail id_order id_order_invoice? id_shop product_quantity product_price:m total_price_tax_incl:m;";
    let right = [
        "by id_shop, id_currency, current_state",
        "time      date_add",
        "where = \"coalesce(valid, 1) <> 0\"",
        "!secure_key =",
    ];
    check(presta, &[], &[&right[..], &["table ps_orders,", "sum(total_paid)"]].concat());
    check(presta, &["--table=ps_order_detail"], &[&right[..], &["parent    ps_orders"]].concat());
    check(&presta.replace(" valid", ""), &[], &["all rows  (no value of current_state looks cancelled"]);
}

#[test]
fn in_a_schema_like_sprees_orders_begin_as_carts() {
    let spree = "spree_orders *id item_total:m total:m state?:s=cart,complete,resumed completed_at?:t created_at:t canceled_at?:t currency?:s store_id?;
        spree_variants *id vendor_id? deleted_at?:t cost_currency?:s;
        spree_line_items *id variant_id? order_id? quantity price:m created_at:t currency?:s adjustment_total:m promo_total:m;";
    check(spree, &[], &["sum(total)", "time      completed_at", "state in ('cart')", "!canceled_at is null"]);
    check(
        spree,
        &["--table=spree_line_items"],
        &["sum(quantity * price)", "time      completed_at", "store_id  (from spree_orders"],
    );
    check(
        spree,
        &["--merchant=vendor_id"],
        &["vendor_id  (from spree_variants", "cancelled orders may count", "!deleted_at is null"],
    );
}

#[test]
fn a_schema_like_prismas_gets_plain_names() {
    let prisma = "User *id:s name:s; Store *id:s; Product *id:s sellerId:s price:m createdAt:t;
        Order *id:s soldBy:s>Store userId:s>User status:enum('PAID','CANCELLED') createdAt:t deletedAt?:t;
        OrderItem *id:s orderId:s>Order productId:s>Product quantity unitPrice:m createdAt:t;";
    check(
        prisma,
        &[],
        &[
            "table order_item,",
            "from order_item_day",
            "sold_by  (from Order",
            "not (status in ('CANCELLED')) and (deleted_at is null or deleted_at < '1971-01-01' or",
            "order_created_at = { type = \"timestamp\", inherited = true, from = \"created_at\" }",
        ],
    );
    check(
        &prisma.replace("soldBy:s>Store", ""),
        &[],
        &["cannot inherit Product.sellerId", "group by window_start order"],
    );
}

#[test]
fn a_link_is_guessed_only_where_name_type_and_key_agree() {
    let items = "a_items *id order_id shop_id price:m;";
    for (orders, is_linked) in [
        ("a_orders *id created_at", true),
        ("orders *shop_id *id created_at:t", true),
        ("orders *year *id created_at:t", false),
        ("orders *id:s created_at:t", false),
        ("b_orders *id created_at:t", false),
        ("a_x_orders *id created_at:t; a_y_orders *id created_at:t", false),
    ] {
        let part = if is_linked { "created_at = { type = \"timestamp\", inherited" } else { "no column has dates" };
        check(&format!("{items} {orders}"), &["--table=a_items"], &[part]);
    }
}

#[test]
fn similar_names_do_not_mislead() {
    let tables = "customers *id company:s; purchase_orders *id vendor_id total:m created_at:t;
        orders *id customer_id>customers total:m created_at:t email_status:s=failed city?:s state:s;";
    check(tables, &[], &["table orders,", "merchant  customer_id", "counts    all rows"]);
}

#[test]
fn the_dashboard_has_revenue_items_statuses_and_sellers_by_their_names() {
    let parts = [
        "column = \"currency\"",
        "!\namounts =",
        "[measure.revenue]\nvalue = \"order_items.price\"\nlabel = { en = \"Revenue\", zh = \"销售额\" }",
        "{ figures = [\"revenue\", \"items\", \"average_item\"] }",
        "{ breakdown = \"revenue\", by = \"status\" }",
        "{ ranking = \"revenue\", by = \"seller_id\", limit = 10 }",
        "!by = \"currency\"",
    ];
    check(MARKETPLACE, &[], &[&parts[..], &["!names ="]].concat());
    check(&MARKETPLACE.replace("city:s", "name:s"), &[], &[&parts[..], &["names = \"sellers.name\""]].concat());
    let shops = "shops *id title:s; orders *id shop_id>shops total:m created_at:t";
    check(
        shops,
        &[],
        &["names = \"shops.title\"", "value = \"revenue / orders\"", "!\ncolumn =", "format = \"money\"", "!breakdown"],
    );
}

#[test]
fn the_dashboard_says_what_it_does_not_know_of_amounts() {
    let orders = |amount: &str| format!("orders *id shop_id {amount} currency:s created_at:t");
    check(
        &orders("total:double tax:m"),
        &["--keep=tax"],
        &["amounts = [\"tax\", \"total\"]", "The amounts are doubles"],
    );
    check(&orders("total"), &[], &["amounts = [\"total\"]", "value = \"orders.total\"", "If they are cents"]);
    check(&orders("total_cents"), &[], &["minor_units = [\"total_cents\"]", "value = \"orders.total_cents\""]);
    check(&orders("total_cents"), &["--currency=", "--keep=currency"], &["value = \"orders.total_cents / 100\""]);
    check(&orders("price_cents nights"), &["--amount=price_cents * nights"], &["amounts = [\"price_cents\"]"]);
    check(&orders("price:m quantity:m"), &["--amount=price * quantity"], &["factors = [\"quantity\"]"]);
    check(&orders("total:m"), &["--currency=", "--keep=currency"], &["amounts = []", "[measure.revenue]"]);
    let uncounted = ["No revenue is shown: no sum, which might mix", "{ series = \"items\" }", "![measure.revenue]"];
    check(MARKETPLACE, &["--merchant=sellers.city"], &uncounted);
    let own = "shops *id currency:s; orders *id shop_id total:m created_at:t";
    check(own, &[], &["column = \"shop_id\"", "Each has its own currency", "!ranking"]);
}

#[test]
fn more_measures_and_dashboards_can_be_appended_in_either_style() {
    let said = proposed(MARKETPLACE, &[]);
    let written = &said[said.find("# Written by").unwrap()..];
    let dashboard = "[[dashboard]]\nname = 'mine'\ntiles = [{ series = 'twice' }]";
    for more in [
        "[measure]\ntwice = { value = 'revenue * 2' }\n[dimension]\ncurrency = { label = 'Unit' }",
        "[measure.twice]\nvalue = 'revenue * 2'\n[dimension.currency]\nlabel = 'Unit'",
    ] {
        let file = ConfigFile { file: "a.toml".into(), text: format!("{written}{more}\n{dashboard}") };
        let loaded = Loaded::new(Layers::new(Some(file), [])).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!((loaded.config.measures.len(), loaded.config.dashboards.len()), (4, 2));
    }
}

#[test]
fn an_amount_is_unsure_if_it_has_a_gross_twin_or_its_rows_speak_against_it() {
    let reasons = |columns: &str, add_evidence: fn(&mut SalesQuery)| {
        let schema = schema(&format!("orders *id seller_id created_at:t {columns}"));
        let choices = ColumnChoices::default();
        let mut query = SalesQuery::new(&schema, &[], &choices, true).expect("it has sales");
        add_evidence(&mut query);
        unsure::find(&schema, Some(&query), &choices, false).into_iter().map(|it| it.reason).collect::<String>()
    };
    assert_eq!(reasons("total:m", |_| ()), "");
    assert!(reasons("total_net_amount:m total_gross_amount:m", |_| ()).contains("is added up, and not total_"));
    assert!(reasons("total:m", |query| query.lacks_amounts = true).contains("total is null or zero"));
    let differs = |query: &mut SalesQuery| {
        query.lines = Some(LineEvidence::Differ { orders: 2, compared: 9, total: "carts.total".into() });
    };
    assert!(reasons("total:m", differs).contains("does not add up to carts.total in 2 of the last 9"));
}
