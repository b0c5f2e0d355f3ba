//! Children whose text key only the database's collation takes for their parent's.
//!
//! Invariant: an exact answer equals the database's own join.

use crate::captured_shop::{CapturedShop, LONG};
use crate::services::database::Kind;
use crate::services::eventually;

const TABLES: &str = r#"
[[table]]
name = "brands"
key = ["code"]
partition_by = "shop"
columns = { code = "text", shop = "int" }

[[table]]
name = "items"
key = ["id"]
parent = { table = "brands", column = "brand" }
partition_by = "shop"
columns = { id = "int", brand = "text", shop = { type = "int", inherited = true } }
"#;
const OURS: &str = "select sum(id * shop) from items";

#[track_caller]
fn assert_agrees(shop: &CapturedShop) {
    let wanted = shop.in_database("select sum(id * shop) from shop.items join shop.brands on code = brand");
    assert_eq!(shop.server.client.settled_number(OURS), wanted);
}

fn collate(shop: &CapturedShop, collation: &str) {
    shop.database.sql(&format!(
        "use shop; alter table brands modify code varchar(20) collate {collation}; \
         alter table items modify brand varchar(20) collate {collation}"
    ));
}

#[test]
fn parents_match_by_the_databases_collation_and_an_unknown_one_leaves_a_doubt() {
    let Some(shop) = CapturedShop::start(Kind::MariaDb, "save = '50ms'", |config| config) else { return };
    shop.database.sql(
        "set names utf8mb4; use shop; \
         create table brands (code varchar(20) primary key, shop int) collate utf8mb4_general_ci; \
         create table items (id int primary key, brand varchar(20)) collate utf8mb4_general_ci; \
         insert into brands values ('café', 1), ('Noel', 2); \
         insert into items values (1, 'café'), (10, 'cafe'), (100, 'Noël'), (1000, 'pina')",
    );
    let tables = r#""shop.orders", "shop.brands", "shop.items""#;
    shop.edit_and_apply(&(shop.config.replace(r#""shop.orders""#, tables) + TABLES));
    assert_agrees(&shop);

    shop.server.terminate(LONG);
    let shop = CapturedShop { server: shop.sandbox.start(), ..shop };
    shop.database.sql(
        "set names utf8mb4; use shop; insert into brands values ('piña', 3); insert into items values (10000, 'CAFÉ '); \
         update brands set shop = 4 where code = 'noel'; delete from items where id = 10",
    );
    assert_agrees(&shop);

    collate(&shop, "utf8mb4_bin");
    assert_agrees(&shop);

    collate(&shop, "utf8mb4_polish_ci");
    eventually("the doubt", LONG, || shop.server.client.query(OURS).body.to_string().contains("invalid-values"));
    shop.database.sql("update shop.items join shop.brands on code = brand set brand = code");
    assert_agrees(&shop);
}
