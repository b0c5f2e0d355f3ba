//! Fuzzes login, packets, session and translation with valid commands that are then damaged.
//!
//! `HOLDFAST_FUZZ_SECONDS` says for how long, and `HOLDFAST_SEED` with which seed to begin.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use holdfast_model::mode::Modes;
use holdfast_model::units::{ByteSize, Millis};
use holdfast_model::window::Calendar;
use holdfast_model::work_limit::Unlimited;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;
use sqlparser::tokenizer::Token;
use xxhash_rust::xxh3::xxh3_64;

use super::error::{ClientError, ErrorCode};
use super::login::{Encryption, LoginStep, MysqlLogin, PROTOCOL_41, PasswordProof, Passwords};
use super::packet::{HEADER_BYTES, PacketWriter, first_payload, write_counted};
use super::results::{UnsentRows, types};
use super::session::{CommandContext, EXECUTE, Effect, MysqlSession, PREPARE, QUERY, TranslationCache};
use super::settings::MysqlLimits;
use super::variables::ConnectionFacts;
use crate::fixture;
use crate::quality::Quality;
use crate::settings::Settings;
use crate::sql::normalised_sql::tokens;
use crate::sql::plan_cache::PlanCache;

const STATEMENTS: &str = "select * from shop.gmv_hour where merchant_id = ? and channel in (?, '1') order by 1 desc limit ?
select channel c, sum(gmv) div 2, @@holdfast_quality, @a from `gmv_day` where window_start > '2026-01-02 03:04' group by 1
select case when a then @v := 1 else @v := 2 end, @w := @v + @v, @w from information_schema.tables where a collate b = 'c'
set names utf8 collate utf8_bin, @a = concat(@a, @@sql_mode), time_zone = '+01:00', sql_select_limit = 5
set session transaction read only; begin; use information_schema; commit; select * from gmv_day
show full columns from gmv_day from shop like ?
show variables where Value <> '' ; show warnings ; show create table shop.gmv_day ; show table status
describe gmv_hour; show index in orders; show full tables; show grants; show collation; show charset; show engines
kill query 5; select sleep(0.1); show processlist; show databases";
const EXPRESSIONS: &str = include_str!("../../../tests/e2e/mysql/dialect.sql");
const PIECES: [&str; 28] = [
    "'",
    "\"",
    "`",
    "\\",
    "(",
    ")",
    ",",
    ".",
    ";",
    "?",
    "/*",
    "*/",
    "/*!",
    "-- ",
    "\n",
    "\r",
    "\0",
    "ä",
    "$1",
    "@",
    "-",
    " div ",
    " interval ",
    " case ",
    " as ",
    "trim(",
    "9223372036854775807",
    "1e37",
];
const PACKET_BYTES: usize = 16 << 10;

struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        self.0 as usize % limit
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn bytes(&mut self, most: usize) -> Vec<u8> {
        (0..self.below(most)).map(|_| self.below(256) as u8 >> self.below(8)).collect()
    }

    fn statement(&mut self) -> String {
        let expressions = self.one_of(&Vec::from_iter(EXPRESSIONS.lines()));
        let number = self.one_of(&["0", "-3", "9223372036854775807", "-9223372036854775808", "null"]);
        let time = self.one_of(&["now()", "'0000-01-01'", "'9999-12-31 23:59:59'"]);
        let values =
            [("paid_at", time), ("order_id", "7"), ("buyer_id", number), ("amount", "-1.25"), ("channel", "'ä.b'")];
        let constant = values.iter().fold(expressions.to_owned(), |text, (column, value)| text.replace(column, value));
        match self.below(6) {
            0 => format!("select {constant} from gmv_day"),
            1 => format!("set @a = concat_ws('', {constant})"),
            2 => expressions.into(),
            _ => self.one_of(&Vec::from_iter(STATEMENTS.lines())).into(),
        }
    }

    fn command(&mut self) -> Vec<u8> {
        let id = [1 + self.below(3) as u8, 0, 0, 0];
        match self.below(8) {
            0 => [&[self.below(33) as u8], &id[..], &self.bytes(12)].concat(),
            1 => [&[self.one_of(&[24, 25, 26, 28, 28])], &id[..], &[1, 0, 0, 0]].concat(),
            2 | 3 => {
                let kinds =
                    [(); 3].map(|()| [self.one_of(&[0, 1, 3, 4, 5, 6, 8, 10, 11, 12, 253]), self.one_of(&[0, 0x80])]);
                [
                    &[EXECUTE],
                    &id[..],
                    &[self.below(2) as u8, 1, 0, 0, 0, self.below(8) as u8, 1],
                    kinds.as_flattened(),
                    &self.bytes(60),
                ]
                .concat()
            }
            _ => [&[self.one_of(&[QUERY, PREPARE])], self.statement().as_bytes()].concat(),
        }
    }

    fn damaged(&mut self, mut bytes: Vec<u8>) -> Vec<u8> {
        while self.below(2) == 0 {
            let start = self.below(bytes.len() + 1);
            let end = bytes.len().min(start + self.one_of(&[0, 0, 1, 4, 12, 1_000]));
            let new = match self.below(8) {
                0 => self.bytes(4),
                1 => self.statement().into(),
                2 => bytes[start..end].repeat(self.one_of(&[2, 70, 1_000])),
                3 | 4 => Vec::new(),
                _ => self.one_of(&PIECES).into(),
            };
            bytes.splice(start..end, new);
        }
        bytes
    }
}

struct OneToken;

impl Passwords for OneToken {
    fn note_refusal(&self, _: std::net::IpAddr, _: &str) {}

    fn digests(&self) -> Vec<[u8; 32]> {
        vec![[7; 32]]
    }

    fn takes_signed_tokens(&self) -> bool {
        true
    }

    fn caller(&self, _: &PasswordProof) -> Result<Arc<Caller>, String> {
        Err("unknown".into())
    }
}

fn profile(capabilities: u32) -> Vec<u8> {
    [&(capabilities | PROTOCOL_41).to_le_bytes()[..], &[0; 28], b"bi\0\x20", &[1; 32], b"caching_sha2_password\0"]
        .concat()
}

fn fuzz_login(dice: &mut Dice) {
    let mut login =
        MysqlLogin::new([0; 20], dice.one_of(&[Encryption::Unavailable, Encryption::Offered]), dice.below(2) == 0);
    for _ in 0..4 {
        let payload = if dice.below(4) == 0 { vec![7; 32] } else { profile(dice.below(1 << 32) as u32) };
        let step = login.step(&dice.damaged(payload), &OneToken, &mut PacketWriter::default());
        assert!(!matches!(step, Ok(LoginStep::Proved(PasswordProof::Digest(_)))), "a token was guessed");
    }
}

pub(super) fn session(capabilities: u32) -> MysqlSession {
    let (size, time) = (ByteSize(PACKET_BYTES as u64), Millis(1_000));
    let limits = MysqlLimits {
        connections: 1,
        client_connections: 1,
        packet: size,
        statements: 8,
        statement_memory: size,
        translation_memory: size,
        login_timeout: time,
        idle_timeout: time,
        unread_timeout: time,
    };
    MysqlSession::new(
        ConnectionFacts {
            id: 1,
            user: "bi".into(),
            database: "shop".into(),
            calendar: Calendar::utc(),
            collation: Default::default(),
            limits,
        },
        capabilities,
    )
}

fn understood(effect: Effect, session: &mut MysqlSession, context: &CommandContext<'_>) -> Result<Effect, ClientError> {
    let Effect::Read(statement) = effect else { return Ok(effect) };
    session.understood(statement.read(context.catalog, context.caller, context.now_ms, &Unlimited)?, context)
}

/// Queries are planned, so that errors are mapped back. All get the same rows.
fn carry_out(effect: Effect, session: &mut MysqlSession, plans: &PlanCache) -> Result<Effect, ClientError> {
    let rows = || {
        fixture::batch(
            plans.catalog().metric_table("gmv_hour").expect("it is defined"),
            &[1, 2].map(|hour| fixture::row(hour, 42, "web", 1, 950)),
        )
    };
    match effect {
        Effect::Answer(query) => {
            plans.prepare(&query.sql).map_err(|error| query.error(error))?;
            Ok(session.answered(&query, UnsentRows::new(rows(), None), Quality::current(Modes::default(), 0), 0))
        }
        Effect::Describe(query, parameters) => {
            session.described(&query, parameters, plans.prepare(&query.sql).map(|_| rows().schema()))
        }
        Effect::Send => Ok(effect),
        _ => Ok(session.ok()),
    }
}

/// Returns whether it succeeded.
fn fuzz_command(dice: &mut Dice, session: &mut MysqlSession, context: &CommandContext<'_>, plans: &PlanCache) -> bool {
    let (command, mut sent) = (dice.command(), PacketWriter::default());
    sent.parts(&[&dice.damaged(command)]);
    let sent = if dice.below(10) == 0 { dice.damaged(sent.bytes) } else { sent.bytes };
    let Ok(Some(payload)) = first_payload(&sent, PACKET_BYTES) else { return false };
    let (mut effect, mut sequence) = (session.command(payload, context), 1_u8);
    loop {
        let has_succeeded = effect
            .and_then(|it| understood(it, session, context))
            .and_then(|it| carry_out(it, session, plans))
            .map_err(|error| session.fail(error))
            .is_ok();
        let reply = std::mem::take(&mut session.out.bytes);
        assert!(
            reply.len() < 1 << 20 && (!reply.is_empty() || matches!(payload[0], 24 | 25)),
            "a reply of {} bytes",
            reply.len()
        );
        let mut rest = &reply[..];
        while !rest.is_empty() {
            assert_eq!(rest[3], sequence);
            sequence = sequence.wrapping_add(1);
            rest =
                &rest[HEADER_BYTES + first_payload(rest, usize::MAX).ok().flatten().expect("a whole packet").len()..];
        }
        if !session.has_more() {
            return has_succeeded;
        }
        effect = session.resume(context);
    }
}

/// Escaped as drivers do, or as a parameter, a text reaches the planner as one token.
fn fuzz_text(dice: &mut Dice, context: &CommandContext<'_>, plans: &PlanCache) {
    let (text, mut session): (String, _) = ((0..dice.below(9)).map(|_| dice.one_of(&PIECES)).collect(), session(0));
    let escaped = text.replace('\\', "\\\\").replace('\'', dice.one_of(&["\\'", "''"]));
    let prepared = session
        .command(b"\x16select ? from gmv_day", context)
        .and_then(|it| understood(it, &mut session, context))
        .and_then(|it| carry_out(it, &mut session, plans));
    assert!(prepared.is_ok());
    let mut execute = vec![EXECUTE, 1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1, types::VAR_STRING, 0];
    write_counted(&mut execute, &text);
    for command in [format!("\x03select '{escaped}' from gmv_day").into(), execute] {
        let Ok(Effect::Answer(query)) =
            session.command(&command, context).and_then(|it| understood(it, &mut session, context))
        else {
            panic!("{text:?} is refused")
        };
        let tokens = tokens(&query.sql).expect("the planner can read it");
        assert_eq!((tokens.len(), &tokens[1].token), (4, &Token::SingleQuotedString(text.clone())));
    }
}

fn peak_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("this is Linux");
    let kib = status.split_once("VmHWM:").and_then(|(_, rest)| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.expect("it has the peak") >> 10
}

#[test]
fn fuzzed_packets_cause_no_panic_and_take_bounded_memory() {
    const COMMANDS: usize = 100;
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let (seconds, first, started) = (number("HOLDFAST_FUZZ_SECONDS"), number("HOLDFAST_SEED").unwrap_or(0), instant());
    let (plans, translations) =
        (PlanCache::new(fixture::catalog(), &Settings::for_tests()), TranslationCache::new(1 << 20));
    let context =
        CommandContext { catalog: plans.catalog(), caller: &Caller::local(), translations: &translations, now_ms: 0 };
    // One session lives through the whole run: what it leaks would add up.
    let (mut lasting, mut sent, mut succeeded) = (session(u32::MAX), 0, 0);
    for seed in
        (first..).take_while(|seed| seconds.map_or(*seed < first + 200, |limit| started.elapsed().as_secs() < limit))
    {
        let run = AssertUnwindSafe(|| {
            let dice = &mut Dice(seed);
            fuzz_login(dice);
            fuzz_text(dice, &context, &plans);
            let mut fresh = session(dice.below(1 << 32) as u32);
            let session = if seed % 4 == 0 { &mut lasting } else { &mut fresh };
            (0..COMMANDS).filter(|_| fuzz_command(dice, session, &context, &plans)).count()
        });
        succeeded += catch_unwind(run).unwrap_or_else(|_| panic!("HOLDFAST_SEED={seed}"));
        sent += COMMANDS;
        // The quick run shares its process with other tests.
        assert!(seconds.is_none() || peak_mib() < 256, "{} MiB at seed {seed}", peak_mib());
    }
    println!("{sent} commands, of which {succeeded} succeeded; peak in MiB: {:?}", seconds.map(|_| peak_mib()));
    assert!(succeeded > sent / 10, "too few commands get far");
}

#[test]
fn another_machine_is_never_asked_for_its_password_without_tls() {
    for encryption in [Encryption::Unavailable, Encryption::Offered] {
        let mut out = PacketWriter::default();
        let step = MysqlLogin::new([0; 20], encryption, false).step(&profile(0), &OneToken, &mut out);
        assert!(
            step.is_err_and(|error| error.code == ErrorCode::AccessDenied && error.message.contains("TLS"))
                && out.bytes.is_empty()
        );
    }
}
