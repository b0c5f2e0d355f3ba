//! PostgreSQL's traps, through the binary. The cases are in `tests/checks/postgres`.

use crate::generators::passes_on_postgres;

fn traps_pass(kind: &str, names: &[&str]) {
    passes_on_postgres(kind, "postgres.traps", names, " passed, 0 failed");
}

#[test]
fn i1_the_main_traps_make_no_answer_wrong_and_do_the_database_no_harm() {
    let server = ["harm.", "lost_logs.", "no_harm", "yields", "rewritten", "tls"];
    let tables = [
        "every_type",
        "unreadable_row_that_is_purged",
        "only_what_uses_its_column",
        "not_archived",
        "no_reread_for_a_new",
        "unseen.a_",
        "live.the_publication",
        "parked_while_the",
        "came_and_went",
        "archived_rows_is_dropped",
        "the_last_update_of",
        "followed_a_detach",
        "before_the_table_was_published",
        "no_reread_for_a_rewrite",
        "unlogged_and_back",
        "tenants.",
        "parts.",
        "keys_of_texts",
        "kept_rows.",
    ];
    traps_pass("postgres18", &[&server[..], &tables].concat());
}

#[test]
fn every_trap_passes_on_the_oldest_and_the_newest_version() {
    traps_pass("postgres", &[]);
    traps_pass("postgres18", &[]);
}
