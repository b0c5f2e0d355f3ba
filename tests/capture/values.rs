//! Values are those that the server shows, from a snapshot as from the log, whatever its sessions inherit.

use holdfast::capture::rows::column_conversion::decoded;

use crate::services::database::Kind;
use crate::setup::{Setup, start_if_installed};

#[test]
fn every_letter_of_every_character_set_is_the_one_that_the_server_sends() {
    for kind in [Kind::MariaDb, Kind::Mysql8] {
        let Some(server) = kind.start_if_installed(&[]) else { continue };
        let bytes: Vec<String> = (0..=255).map(|byte| format!("(x'{byte:02x}')")).collect();
        server.sql(&format!(
            "use shop; create table b (b varbinary(1)); insert into b values {}; create table codes (code varbinary(3)); \
             insert into codes select b from b union all select concat(l.b, r.b) from b l, b r where l.b > x'80' \
             union all select concat(x'8f', l.b, r.b) from b l, b r where l.b > x'a0' and r.b > x'a0'",
            bytes.join(", ")
        ));
        let (mut wrong, mut compared) = (String::new(), 0);
        let sets = server.sql("select character_set_name, maxlen from information_schema.character_sets order by 1");
        let sets = sets.lines().filter_map(|line| line.split_once('\t'));
        for (charset, longest) in sets.filter(|(charset, _)| decoded(b"", charset).is_some()) {
            let text = format!("convert(code using {charset})");
            let letters = server.sql(&format!(
                "set sql_mode = ''; select hex(code), hex(convert({text} using utf32)) from shop.codes \
                 where length(code) <= {longest} and char_length({text}) = 1 and hex({text}) = hex(code) order by 1"
            ));
            for (code, letter) in letters.lines().filter_map(|line| line.split_once('\t')) {
                let letter = u32::from_str_radix(letter, 16).ok().and_then(char::from_u32);
                let Some(letter) = letter.filter(|letter| !"?\u{fffd}".contains(*letter)) else { continue };
                let bytes = u32::from_str_radix(code, 16).expect("digits").to_be_bytes();
                compared += 1;
                if decoded(&bytes[4 - code.len() / 2..], charset) != Some(letter.to_string()) {
                    wrong += &format!("{charset} {code}={:X}\n", u32::from(letter));
                }
            }
        }
        assert!(wrong.is_empty() && compared > 100_000, "{kind:?}, of {compared}:\n{wrong}");
    }
}

#[actix_rt::test]
async fn a_delete_cancels_the_row_of_a_snapshot_in_any_column_and_session() {
    let Some(server) = start_if_installed(&["--init-connect=set names utf8, sql_select_limit = 1"]) else { return };
    let table =
        "name = 't'\nkey = ['id']\ncolumns = { id = 'int', a = 'text', b = 'text', c = 'text', d = 'decimal(12,2)' }";
    let create = "create table shop.t (id int primary key, a varchar(999) compressed, b char(9) charset sjis, \
                  c text compressed, d decimal(65,30)) charset utf8mb4";
    let mut setup = Setup::new(server, table, create);
    let select = "select concat_ws('|', id, a, b, c, cast(d as decimal(12,2)), '-') from shop.t";
    setup.server.sql(
        "insert into shop.t values (1, repeat('🍕', 300), '10〜12', 'short', 200000000.5), \
         (2, '', '−', repeat('é', 999), -0.01), (3, 'a', 'ｱ', '', 0)",
    );
    let capture = setup.start_at(setup.server.url_of("holdfast", "shop").replace("holdfast@", "holdfast:holdfast@"));
    setup.equals(select).await;
    setup.server.sql("update shop.t set id = id + 10");
    setup.equals(select).await;
    assert!(setup.counted().await.1.iter().all(|applied| applied.len() == 1), "the table was read again");
    capture.stop().await;
}
