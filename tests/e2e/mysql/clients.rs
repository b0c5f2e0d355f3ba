//! Real clients, and what was recorded of others.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use serde_json::json;

use super::{Shop, TOKEN, config};
use crate::merchants::{claims, signed};
use crate::sandbox::{Sandbox, run_bounded};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

static CLIENTS: LazyLock<PathBuf> = LazyLock::new(|| {
    let installed =
        run_bounded(Command::new(Path::new(ROOT).join("tests/e2e/mysql/install-clients")), Duration::from_secs(1_200));
    assert_eq!(installed.code(), 0, "{}", installed.stderr());
    String::from_utf8_lossy(&installed.output.stdout).trim().into()
});

/// What it prints; and its errors, if it fails.
fn run(port: u16, password: &str, command: &str) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("exec {command}")]).current_dir(&*CLIENTS).env("ROOT", ROOT);
    shell.env("MYSQL_TCP_PORT", port.to_string()).env("MYSQL_PWD", password);
    let ended = run_bounded(shell, Duration::from_secs(120));
    String::from_utf8_lossy(&ended.output.stdout).into_owned()
        + &if ended.code() == 0 { String::new() } else { ended.stderr() }
}

const MARIADB: &str = "mariadb --no-defaults -h 127.0.0.1 -P $MYSQL_TCP_PORT --skip-column-names --raw shop";
const JDBC: &str = "java -XX:TieredStopAtLevel=1 -cp '.:*' JdbcClient";

#[test]
fn real_clients_connect_list_prepare_and_query() {
    LazyLock::force(&CLIENTS);
    let shop = Shop::with_orders("");
    let order = "select concat_ws(' ', paid_at::text, channel, amount) from orders where order_id = 1";
    let in_utc = "time_zone=%27%2B00:00%27";
    let commands = [
        format!("{MARIADB} -e \"show tables; {order}\""),
        "python/bin/python \"$ROOT/tests/e2e/mysql/client.py\"".into(),
        format!("./go-client '{in_utc}'"),
        format!("./go-client '{in_utc}&interpolateParams=true'"),
        "node client.mjs execute".into(),
        "node client.mjs query".into(),
        format!("{JDBC} mysql ''"),
        format!("{JDBC} mysql 'useServerPrepStmts=true&emulateUnsupportedPstmts=false&useCursorFetch=true'"),
        format!("{JDBC} mariadb useServerPrepStmts=true"),
    ];
    let expected = "gmv_day\ngmv_hour\norders\nsales\n2026-12-20T10:30:00.125Z it's a \\ 12.50\n";
    let printed = commands.iter().map(|command| (command, run(shop.port, TOKEN, command)));
    let wrong: Vec<_> =
        printed.filter(|(_, printed)| printed != expected).map(|(command, it)| format!("{command}\n{it}")).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn tokens_and_signed_tokens_are_passwords_over_tls() {
    LazyLock::force(&CLIENTS);
    let sandbox = Sandbox::new(&config("[http]\ntls = { certificate = 'node.pem', key = 'key.pem' }"));
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    for (file, pem) in [("node.pem", made.cert.pem()), ("key.pem", made.signing_key.serialize_pem())] {
        std::fs::write(sandbox.path(file), pem).expect("the folder is there");
    }
    let command = format!(
        "{MARIADB} --ssl-verify-server-cert --ssl-ca='{}' -e 'status; show tables'",
        sandbox.path("node.pem").display()
    );
    let shop = Shop::start(sandbox);
    for password in [TOKEN, &signed(&claims("chain", "query", json!(Vec::from_iter(0..500))))] {
        let printed = run(shop.port, password, &command);
        assert!(printed.contains("Cipher in use is TLS") && printed.contains("gmv_hour"), "{printed}");
    }
    assert!(run(shop.port, "wrong", &command).contains("ERROR 1045"));
}

/// Each with the error that MySQL gave, if it refused it.
fn recorded(text: &str) -> Vec<(String, Option<&str>)> {
    let (mut statements, mut statement, mut lines) = (Vec::new(), String::new(), text.lines().peekable());
    while let Some(line) = lines.next() {
        if !line.trim_start().starts_with("--") {
            statement.extend([line, "\n"]);
        }
        if statement.ends_with(";\n") {
            let refusal = lines.peek().and_then(|next| next.strip_prefix("-- the server refused: ")?.get(..4));
            statements.push((std::mem::take(&mut statement), refusal));
        }
    }
    statements
}

/// The `.sql` files of `statements`, or of the folder that was given to `replay`.
fn recordings() -> Vec<PathBuf> {
    let own = Path::new(ROOT).join("tests/e2e/mysql/statements");
    let folder = std::env::var_os("HOLDFAST_STATEMENTS").map_or(own, PathBuf::from);
    let entries = std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut files: Vec<_> = entries.map(|entry| entry.expect("the folder can be read").path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "sql"));
    assert!(!files.is_empty(), "{} has no .sql file", folder.display());
    files
}

#[test]
fn every_recorded_statement_is_answered() {
    let files = recordings();
    let (shop, mut count, mut wrong) = (Shop::with_orders(""), 0, Vec::new());
    for file in files {
        let text = std::fs::read_to_string(&file).expect("a text");
        let statements = recorded(&text);
        assert!(!statements.is_empty(), "{} has no line that ends with a semicolon", file.display());
        let mut session = shop.session(TOKEN);
        for (sql, refusal) in statements {
            let sql = match sql.starts_with("KILL") {
                true => format!("KILL QUERY {}", session.connection.id()),
                false => sql.replace("sleep(", "sleep(0.00"),
            };
            let values = ["42", "2026-01-02 03:04:05.678", "1.50", "it's a \\", "2"].map(Into::into);
            let values = values[..sql.matches('?').count()].to_vec();
            let as_text = values.is_empty().then(|| session.ask(&sql));
            // A name that is too long for MySQL is just unknown here.
            let expected = refusal.map(|code| code.replace("1059", "1146"));
            for answer in as_text.into_iter().chain([session.execute(&sql, values)]) {
                if answer.strip_prefix("error").map(|rest| &rest[1..5]) != expected.as_deref() {
                    wrong.push(format!("{sql:.100}: {answer:.500}"));
                }
            }
            count += 1;
        }
    }
    wrong.dedup();
    assert!(wrong.is_empty(), "of {count}:\n{}", wrong.join("\n"));
    println!("{count} statements were answered");
}
