//! Layers and their errors, from the text of a file to what the user reads.

use super::*;
use crate::Loaded;

fn source(text: &str) -> Option<ConfigFile> {
    Some(ConfigFile { file: "shop/cluster.toml".into(), text: text.to_owned() })
}

fn load(text: &str, variables: &[(&str, &str)]) -> Result<Loaded, String> {
    let variables = variables.iter().map(|(name, text)| (name.into(), text.into()));
    Loaded::new(Layers::new(source(text), variables)).map_err(|error| error.to_string())
}

fn error(text: &str) -> String {
    load(text, &[]).expect_err(text)
}

#[test]
fn the_shipped_file_alone_is_a_valid_configuration() {
    let loaded = Loaded::new(Layers::new(None, [])).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(loaded.config.cluster.partitions, 64);
    assert_eq!(loaded.config.metrics.len(), 1);
}

#[test]
fn a_file_replaces_keys_and_a_variable_replaces_the_file() {
    let text = "[cluster]\npartitions = 8\nname = 'mine'\n";
    let loaded = load(text, &[("HOLDFAST_CLUSTER__PARTITIONS", "16"), ("HOLDFAST_SERVER", "x")]).expect("valid");
    assert_eq!(loaded.config.cluster.partitions, 16);
    assert_eq!(loaded.config.cluster.name, "mine");
    assert_eq!(loaded.config.cluster.timezone, "UTC");
}

#[test]
fn own_tables_drop_the_shipped_metrics_and_own_metrics_keep_the_shipped_tables() {
    let table = "[[table]]\nname='t'\nkey=['k']\npartition_by='k'\ntime='at'\ncolumns={k='int',at='timestamp'}\n";
    let loaded = load(table, &[]).expect("valid");
    assert_eq!((loaded.config.tables.len(), loaded.config.metrics.len()), (1, 0));
    let metric = "[[metric]]\nname='m'\ntable='orders'\nselect=['count(*) as n']\nwindows=['day']\n";
    let loaded = load(metric, &[]).expect("valid");
    assert_eq!((loaded.config.tables.len(), loaded.config.metrics.len()), (1, 1));
}

#[test]
fn an_unknown_key_is_an_error_with_line_column_and_caret() {
    let found = error("[cluster]\nname = \"a\"\n  partitons = 64\n");
    assert!(found.starts_with("shop/cluster.toml:3:3: unknown key `partitons`"), "{found}");
    assert!(found.ends_with("  |\n3 |   partitons = 64\n  |   ^^^^^^^^^"), "{found}");
    let found = error("[nonsense]\nx = 1\n");
    assert!(found.starts_with("shop/cluster.toml:1:2: unknown key `nonsense`"), "{found}");
}

#[test]
fn a_value_of_the_wrong_type_or_unit_points_at_the_value() {
    let found = error("[cluster]\npartitions = \"many\"\n");
    assert!(found.starts_with("shop/cluster.toml:2:14: cluster.partitions: invalid type"), "{found}");
    let found = error("http.keep_alive = \"75\"\n");
    assert!(found.starts_with("shop/cluster.toml:1:19: http.keep_alive: "), "{found}");
    assert!(found.contains("ms, s, m, h, d"), "{found}");
    let found = error("[tiers.kv]\nkind = \"memcached\"\n");
    assert!(found.contains("2:8: tiers.kv.kind: there is no kind 'memcached'; kinds are embedded, kafka"), "{found}");
    let found = error("[cluster]\ntimezone = \"Mars/Olympus\"\n");
    assert!(found.contains("2:12: cluster.timezone: "), "{found}");
}

#[test]
fn a_tiers_kind_must_fit_and_needs_the_services_address() {
    for (text, part) in [
        ("[tiers.kv]\nkind = \"redis\"\n", "2:8: tiers.kv.kind: kind = \"redis\" also needs urls = [\"redis://host"),
        ("[tiers.kv]\nkind = \"kafka\"\n", "2:8: tiers.kv.kind: 'kafka' is not for kv, which can be embedded or redis"),
        ("[tiers.mq]\nbrokers = [\"a:1\"]\n", "2:11: tiers.mq.brokers: is for kind = \"kafka\""),
        ("[tiers.mq]\nkind = \"kafka\"\nbrokers = [\"a\"]\n", "3:11: tiers.mq.brokers: each is \"host:port\""),
        ("[tiers.cold]\nindex = \"http://a:9200\"\n", "2:9: tiers.cold.index: is for kind = \"hbase\""),
        ("[tiers.hot]\nkind = \"mysql\"\n", "2:8: tiers.hot.kind: kind = \"mysql\" also needs url"),
        (
            "[capture]\nbatch_bytes = \"90MiB\"\n[tiers.mq]\nkind = \"kafka\"\nbrokers = [\"a:1\"]\n",
            "2:15: capture.batch_bytes: at most \"80MiB\"",
        ),
        ("[tiers.mq]\nkind = 's3'\n", "2:8: tiers.mq.kind: history would be lost with a machine"),
        ("[tiers.mq]\nurl = 's3://a/b'\n", "2:7: tiers.mq.url: is for kind = \"s3\""),
        ("[tiers.hot]\nkind = 'mysql'\nurls = ['mysql://u@a/d', 'mysql://u@a/d']\n", "names a database twice"),
        ("[slave]\nremember_requests_most = 9\n", "2:26: slave.remember_requests_most: at least 20000"),
    ] {
        let found = error(text);
        assert!(found.contains(part), "{found}");
    }
}

#[test]
fn a_source_needs_a_known_table_that_no_other_source_fills() {
    let source = "[[source]]\nname = \"db\"\nkind = \"mysql\"\nurl = \"mysql://a@b\"\ntables = [\"shop.orders\"]\n";
    for (text, part) in [
        (source.replace("shop.orders", "shop.orderz"), "5:10: source[1].tables: there is no [[table]] named 'orderz'"),
        (source.replace("\"db\"", "\"push\""), "2:8: source[1].name: 'push' is the source of rows"),
        (format!("{source}{source}"), "7:8: source[2].name: two sources are named 'db'"),
        (
            format!("{source}{}", source.replace("db", "other")),
            "10:10: source[2].tables: the rows of 'orders' come from db",
        ),
        (source.replace("mysql\"\nurl", "oracle\"\nurl"), "3:8: source[1].kind: "),
    ] {
        let found = error(&text);
        assert!(found.contains(part), "{found}");
    }
}

#[test]
fn invalid_toml_is_reported_at_its_position() {
    let found = error("[cluster]\nname = \"a\n");
    assert!(found.starts_with("shop/cluster.toml:2:"), "{found}");
}

#[test]
fn a_missing_key_points_at_the_table_that_lacks_it() {
    let found = error("[cluster]\nname = 'a'\n\n[[table]]\nname = 't'\nkey = ['k']\n");
    assert!(found.starts_with("shop/cluster.toml:4:"), "{found}");
    assert!(found.contains("is missing"), "{found}");
}

#[test]
fn a_wrong_definition_points_at_its_own_line() {
    let table = "[[table]]\nname='t'\nkey=['nope']\npartition_by='k'\ntime='at'\ncolumns={k='int',at='timestamp'}\n";
    let found = error(table);
    assert!(found.starts_with("shop/cluster.toml:3:5: "), "{found}");
    let metric = "[[metric]]\nname='m'\ntable='orders'\nwhere = \"status = 'paid' and amout > 3\"\n\
                  select=['count(*) as n']\nwindows=['day']\n";
    let found = error(metric);
    assert!(found.starts_with("shop/cluster.toml:4:30: "), "{found}");
    let metric = "[[metric]]\nname='m'\ntable='nowhere'\nselect=['count(*) as n']\nwindows=['day']\n";
    assert!(error(metric).starts_with("shop/cluster.toml:3:7: "), "{}", error(metric));
}

#[test]
fn an_error_in_an_environment_variable_names_it() {
    let found = load("", &[("HOLDFAST_CLUSTER__PARTITIONS", "many")]).expect_err("invalid");
    assert!(found.contains("HOLDFAST_CLUSTER__PARTITIONS"), "{found}");
    let found = load("", &[("HOLDFAST_CLUSTER__PARTITONS", "8")]).expect_err("invalid");
    assert!(found.contains("HOLDFAST_CLUSTER__PARTITONS: unknown key"), "{found}");
}

#[test]
fn the_cluster_version_is_a_known_one_and_may_differ_between_nodes() {
    let plain = load("", &[]).expect("valid").config.cluster;
    for held in [load("[cluster]\nversion = 5", &[]), load("", &[("HOLDFAST_CLUSTER__VERSION", "5")])] {
        let held = held.expect("valid").config.cluster;
        assert_eq!((held.version.map(|it| it.0), held.agreed()), (Some(5), plain.agreed()));
    }
    assert!(load("[cluster]\nversion = 99", &[]).expect_err("unknown").contains("not 99"));
}

#[test]
fn an_empty_token_is_refused() {
    let tokens = "[http]\ntokens = [{name='a', token=' ', scopes=['admin']}]\n";
    assert!(load(tokens, &[]).expect_err("nobody could use it").to_string().contains("the token is empty"));
}

#[test]
fn listening_beyond_loopback_without_tokens_is_refused_at_its_line() {
    let found = error("[http]\nlisten = \"0.0.0.0:7070\"\n");
    assert!(found.starts_with("shop/cluster.toml:2:10: "), "{found}");
    let tokens = "[http]\nlisten = \"0.0.0.0:7070\"\ntokens = [{name='a', token={env='A'}, scopes=['admin']}]\n";
    assert!(load(tokens, &[]).is_ok());
}

#[test]
fn a_bound_token_needs_tables_partitioned_by_the_same_column() {
    let token =
        |key: &str| format!("[http]\ntokens = [{{name='a', token={{env='A'}}, scopes=['query'], key={key}}}]\n");
    assert!(load(&token("42"), &[]).is_ok());
    assert!(error(&token("'42'")).contains("merchant_id has another type"));
    let reviews = "[[table]]\nname = 'reviews'\nkey = ['id']\npartition_by = 'buyer_id'\ntime = 'at'\n\
        columns = { id = 'int', buyer_id = 'int', at = 'timestamp' }\n\
        [[table]]\nname = 'visits'\nkey = ['id']\npartition_by = 'merchant_id'\ntime = 'at'\n\
        columns = { id = 'int', merchant_id = 'int', at = 'timestamp' }\n\
        [[metric]]\nname = 'visits'\ntable = 'visits'\nselect = ['count(*) as visits']\nwindows = ['day']\n";
    let found = error(&(token("42") + reviews));
    assert!(found.contains("partitioned by buyer_id and by merchant_id"), "{found}");
}

#[test]
fn a_secret_is_never_shown() {
    let tokens = "[http]\ntokens = [{name='a', token='verysecret', scopes=['admin']}]\n";
    let loaded = load(tokens, &[]).expect("valid");
    let shown = toml::to_string(&loaded.config).expect("a config is TOML") + &format!("{:?}", loaded.config);
    assert!(!shown.contains("verysecret"), "{shown}");
}

/// The values of all sections, by their dotted keys.
fn flat(table: Table) -> std::collections::BTreeMap<String, Value> {
    let entries = |(key, value)| match value {
        Value::Table(inner) => flat(inner).into_iter().map(|(rest, value)| (format!("{key}.{rest}"), value)).collect(),
        value => vec![(key, value)],
    };
    table.into_iter().flat_map(entries).collect()
}

#[test]
fn few_keys_are_shown_first_and_none_has_two_defaults() {
    let [common, tuning] = SHIPPED.map(|(_, text)| flat(text.parse().expect("TOML")));
    assert!(common.len() <= 40, "{}", common.len());
    assert_eq!(common.keys().find(|key| tuning.contains_key(*key)), None);
}

#[test]
fn the_defaults_that_shrink_with_the_budget_are_the_marked_ones() {
    let changed = |budget: &str| {
        let merged = Layers::new(source(&format!("node.memory = '{budget}'")), []).merge().expect("valid");
        let (mut merged, shipped) = (flat(merged), flat(defaults()));
        merged
            .retain(|key, value| shipped[key] != *value && !["node.memory", "slave.results_memory"].contains(&&**key));
        Vec::from_iter(merged.into_keys())
    };
    let marked: Vec<_> = SHIPPED[1].1.lines().filter(|line| line.starts_with('[') || line.contains(" # † ")).collect();
    assert_eq!(changed("512MiB"), Vec::from_iter(flat(marked.join("\n").parse().expect("TOML")).into_keys()));
    assert_eq!(changed("16GiB"), [""; 0]);
}

#[test]
fn i6_queries_are_refused_at_the_budget_unless_a_limit_is_set_above_its_share() {
    let most = |text: &str| {
        let config = load(&format!("node.memory = '1GiB'\n{text}"), &[]).expect(text).config;
        config.query_pool().expect("there is a budget").most_bytes
    };
    assert_eq!([most(""), most("query.work_memory = '8MiB'")], [Some(1 << 30); 2]);
    assert_eq!([most("query.work_memory = '1GiB'"), most("slave.results_memory = '1GiB'")], [None; 2]);
}

#[test]
fn limits_follow_the_budget_or_the_machine_unless_they_are_set() {
    let mib = |text: &str| {
        let config = Loaded::new(Layers::new(source(text), []).on_machine(Some(1_000 << 20))).expect(text).config;
        [config.node.memory, config.results_memory(), config.query.scan_limit].map(|size| size.0 >> 20)
    };
    assert_eq!(mib(""), [900, 326, 112]);
    assert_eq!(mib("node.memory = '0B'\nslave.results_memory = '0B'"), [900, 326, 112]);
    assert_eq!(mib("node.memory = '1800MiB'"), [1_800, 832, 225]);
    assert_eq!(mib("query.scan_limit = '256MiB'\nslave.results_memory = '7MiB'"), [900, 7, 256]);
    load("[tiers.mq]\nkind = 'kafka'\nbrokers = ['a:1']", &[("HOLDFAST_NODE__MEMORY", "512MiB")])
        .expect("a batch fits");
    for wrong in ["'1MiB'", "'much'", "5"] {
        let found = error(&format!("[node]\nmemory = {wrong}"));
        assert!(found.starts_with("shop/cluster.toml:2:10: node.memory: "), "{found}");
    }
}
