//! The inside of the program `holdfast`, and the map of its code.
//!
//! **This library promises nothing to other programs.** It exists so that the binary and the tests share one build; any
//! item may change or go at any time. What other programs can rely on (commands, HTTP, metrics, configuration, stored
//! data) is in `docs/compatibility.md`; how the system works and why is in `docs/architecture.md`.
//!
//! # The flow
//!
//! ```text
//!  HTTP rows ─▶ gate ─────╮
//!  database ──▶ capture ──┴─▶ mq ─▶ gate ─▶ kv ─▶ slave ─▶ hot + cache + cold ─▶ query ─▶ clients
//!                                    │             ▲
//!                                    ╰──── push ───╯  a hint: what is lost is read from kv
//! ```
//!
//! | folder | job |
//! |---|---|
//! | [`capture`] | reads databases' logs and publishes the changes to mq |
//! | [`gate`] | takes rows over HTTP; moves batches from mq to kv, each once |
//! | [`slave`] | folds kv's chunks into metrics and writes them to hot, cache and cold |
//! | [`query`] | answers SQL from hot, cache and cold, and states each answer's quality |
//! | [`reports`] | requests for measures, dashboards and explanations, on top of query |
//! | [`master`] | decides which node does which task; no row passes through it |
//! | [`member`] | every node's side of that: runs its tasks, with or without masters |
//! | [`admin`] | status page, operators' API, metrics |
//!
//! In Kafka's words: mq is the topic, capture a source connector, each gate the consumer of one partition, kv's head
//! its committed offset; hot, cache and cold are materialised views.
//!
//! Everything works on one **partition** at a time: `hash(partition key) mod P`, the same everywhere. A process is a
//! **node** with one role or several. The **tiers** mq, kv, hot, cache and cold join the roles. Each is a trait with
//! adapters: embedded, or Kafka, Redis, MySQL, S3. A node with the role store serves the embedded ones to other processes
//! ([`tiers::remote`]).
//!
//! # Invariants
//!
//! `docs/architecture.md` defines I1 to I18. Most of them rest on two places:
//!
//! - [`model::applied`] decides which rows are new, so that each counts once (I3), and shows gaps (I2).
//! - [`tiers::check_chain`] lets only the newest owner write to kv and the sinks (I5).
//!
//! # Who may import whom
//!
//! ```text
//!  model ◀─ runtime ◀─ net ◀─ tiers ◀─ rpc ◀─┬─ capture  gate  slave  query ─┬─ config ◀─ node ◀─ cli
//!                                            ╰─ master  member  admin ───────╯
//! ```
//!
//! Each folder is a crate, and imports follow the arrows, over any distance. None of the seven in the middle imports
//! another one; they talk through [`rpc`] and the tiers. [`reports`] is between query and config.
//!
//! # What a file's name says
//!
//! | file | may |
//! |---|---|
//! | a plain noun, such as `applied.rs` | only decide: no clock, IO, randomness, actor or log |
//! | a technology, such as `kafka.rs`, `memory.rs` | implement a tier |
//! | `*_actor.rs`, `*_service.rs` | own mailboxes, timers and connections, and carry out what the pure files decide |
//! | `*_http.rs` | translate HTTP requests and answers |
//!
//! `tests/tidy.rs` checks what the compiler cannot.

// The flow, in its order. Blank lines keep rustfmt from sorting it.
pub use holdfast_capture as capture;

pub use holdfast_gate as gate;

pub use holdfast_slave as slave;

pub use holdfast_query as query;
pub use holdfast_reports as reports;

// Who does what, and how operators see it.
pub use holdfast_master as master;

pub use holdfast_member as member;

pub use holdfast_admin as admin;

// What these stand on, from the top down.
pub use holdfast_rpc as rpc;

pub use holdfast_tiers as tiers;

pub use holdfast_net as net;

pub use holdfast_runtime as runtime;

pub use holdfast_model as model;

// What makes a program of them.
pub use holdfast_config as config;

pub use holdfast_node as node;

pub use holdfast_cli as cli;

/// Version and commit, such as `0.2.0+1a2b3c4`. It is up here, since it changes with every source file.
pub const BUILD: &str = env!("BUILD_VERSION");
