//! What a server says of itself and of the source's slot, and whether that is fit for capture.
//!
//! Invariant: no slot is made that could fill the server's disk, and no stream is opened that commits would wait for.

use serde::Deserialize;

use super::client::APPLICATION;
use super::connection::PostgresConnection;
use crate::blocking_error::{BlockingError, WorkError};
use crate::pgoutput::lsn::Lsn;
use crate::pgoutput::resume::ServerRun;
use crate::pgoutput::setup::PUBLISHES_GENERATED;

const OLDEST_VERSION: u32 = 15;
/// From this version on, standbys can keep a copy of a slot.
pub const SYNCS_SLOTS: u32 = 17;

const QUERY: &str = "\
    select json_build_object( \
        'identity', concat('postgres:', (pg_control_system()).system_identifier, '/', \
                           (select oid from pg_database where datname = current_database())), \
        'run', json_build_array(pg_postmaster_start_time(), case when pg_is_in_recovery() then 0 \
                                else ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int end), \
        'pid', pg_backend_pid(), \
        'version', split_part(current_setting('server_version'), ' ', 1), \
        'major_version', current_setting('server_version_num')::int / 10000, \
        'wal_level', current_setting('wal_level'), \
        'end', case when not pg_is_in_recovery() then pg_current_wal_flush_lsn() - '0/0' end, \
        'keep_bytes', nullif(pg_size_bytes(current_setting('max_slot_wal_keep_size', true)), -1), \
        'synchronous_standbys', current_setting('synchronous_standby_names'), \
        'waits_for_standbys', coalesce(current_setting('synchronized_standby_slots', true), '') <> '', \
        'has_standbys', exists (select from pg_replication_slots where slot_type = 'physical'), \
        'idle_slots', array(select slot_name from pg_replication_slots \
                             where database = current_database() and slot_name ^@ 'holdfast_' and not active), \
        'senders', current_setting('max_wal_senders')::int, \
        'free_slots', current_setting('max_replication_slots')::int - (select count(*) from pg_replication_slots), \
        'slot', (select json_build_object( \
                    'fits', coalesce(database = current_database() and plugin = 'pgoutput', false) \
                            and to_json(s) ->> 'two_phase' is distinct from 'true', \
                    'confirmed', case when to_json(s) ->> 'wal_status' <> 'lost' \
                                       and to_json(s) ->> 'invalidation_reason' is null then confirmed_flush_lsn - '0/0' end, \
                    'keeps_from', restart_lsn - '0/0', \
                    'reader', (select json_build_array(pid, application_name) from pg_stat_activity where pid = active_pid)) \
                   from pg_replication_slots s where slot_name = ':slot'))";

#[derive(Debug, Clone, Deserialize)]
pub struct PostgresFacts {
    /// Standbys and restored copies have the same.
    pub identity: String,
    pub run: ServerRun,
    /// Of this connection.
    pub pid: u32,
    pub version: String,
    pub major_version: u32,
    wal_level: String,
    /// Of the log. `None`: it is a standby.
    pub end: Option<Lsn>,
    /// The most log that a slot may keep.
    pub keep_bytes: Option<u64>,
    synchronous_standbys: String,
    waits_for_standbys: bool,
    has_standbys: bool,
    /// Those with names like ours that nobody reads.
    idle_slots: Vec<String>,
    senders: u32,
    free_slots: u32,
    pub slot: Option<SlotFacts>,
}

#[derive(Debug, Clone, Deserialize)]
pub struct SlotFacts {
    /// It is one that this source could have made.
    pub fits: bool,
    /// It has no commit below this. `None`: the server has invalidated it, or is still creating it.
    pub confirmed: Option<Lsn>,
    pub keeps_from: Option<Lsn>,
    /// The process that uses it, and its application's name.
    pub reader: Option<(u32, String)>,
}

pub fn check_synchronous_standbys(names: &str) -> Result<(), BlockingError> {
    let is_us = |name: &str| name == "*" || name.eq_ignore_ascii_case(APPLICATION);
    if names.split(|c: char| c.is_whitespace() || ",()\"".contains(c)).any(is_us) {
        let reason = format!("with synchronous_standby_names = '{names}', commits would wait for holdfast");
        return Err(BlockingError::server(reason, "list the standbys there by their names"));
    }
    Ok(())
}

impl PostgresFacts {
    /// `slot` has only letters, digits and underscores.
    pub async fn ask(connection: &mut PostgresConnection, slot: &str) -> Result<Self, WorkError> {
        connection.json(&QUERY.replace(":slot", slot)).await
    }

    pub fn check(&self, slot: &str) -> Result<(), BlockingError> {
        let (reason, remedy) = match &self.slot {
            _ if self.major_version < OLDEST_VERSION => {
                (format!("the server is PostgreSQL {}", self.version), "upgrade it to version 15 or later")
            }
            _ if self.end.is_none() => ("the server is a standby".into(), "point the url at the primary"),
            _ if self.wal_level != "logical" => (
                format!("the server has wal_level = {}", self.wal_level),
                "run `alter system set wal_level = logical;`, and restart it",
            ),
            Some(found) if !found.fits => (
                format!("the replication slot {slot} belongs to another database or program"),
                "give the [[source]] another `slot`",
            ),
            _ => return check_synchronous_standbys(&self.synchronous_standbys),
        };
        Err(BlockingError::server(reason, remedy))
    }

    pub fn check_log_limit(&self) -> Result<(), BlockingError> {
        self.keep_bytes.map(drop).ok_or_else(|| {
            BlockingError::server(
                "without max_slot_wal_keep_size, the log fills the server's disk while holdfast is stopped",
                "choose a size that the disk can spare: `alter system set max_slot_wal_keep_size = '10GB';`, and then \
                 `select pg_reload_conf();`",
            )
        })
    }

    pub fn check_free_slots(&self) -> Result<(), BlockingError> {
        let reason = "a source needs a replication slot and a WAL sender, and a second of each for a snapshot";
        match self.free_slots + u32::from(self.slot.is_some()) {
            ..2 => Err(BlockingError::server(reason, "raise max_replication_slots")),
            _ if self.senders < 2 => Err(BlockingError::server(reason, "raise max_wal_senders")),
            _ => Ok(()),
        }
    }

    pub fn advice(&self, slot: &str) -> Vec<String> {
        let failover = (self.major_version >= SYNCS_SLOTS && self.has_standbys && !self.waits_for_standbys).then_some(
            "a failover may read all tables again; to avoid that, set synchronized_standby_slots, and sync_replication_slots on the \
             standbys",
        );
        let columns = (self.major_version >= PUBLISHES_GENERATED).then_some(
            "PostgreSQL refuses the updates of a table with a full identity once it gets a virtual generated column; or a stored one, unless each of \
             its publications has publish_generated_columns = stored",
        );
        let idle = self.idle_slots.iter().filter(|name| *name != slot).map(|name| format!("nobody reads the slot {name} now, and it keeps log; if its source is gone, remove it with pg_drop_replication_slot"));
        failover.into_iter().chain(columns).map(str::to_owned).chain(idle).collect()
    }
}
