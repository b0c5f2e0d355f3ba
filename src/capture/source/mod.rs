//! Runs one source: snapshot, log, delivery to mq or gates, and operators' orders.
//!
//! Invariant: `state` decides what happens next, and the services do it.

mod archiving_time_service;
pub mod beside_log_service;
pub mod by_difference_service;
mod cascade_service;
mod changed_part_service;
pub mod changed_settings;
mod chunked_snapshot_service;
mod counted_at_service;
mod counting_pace_service;
mod delivery_service;
mod filling_service;
mod fitness_service;
pub(crate) mod held_runs_service;
pub(crate) mod index_copy_service;
mod joining_service;
mod kept_rows_service;
pub mod known_tables;
mod log_follower_service;
mod lost_log_service;
mod mq_undo_service;
mod operator_skip_service;
mod part_reading_service;
pub mod parts_service;
mod pending_reading_service;
pub(crate) mod publishing_service;
mod reading_service;
mod reading_stream_service;
pub mod recently_published;
pub(crate) mod retained_log_service;
mod retraction_service;
mod row_publishing_service;
mod segment_service;
mod server_failover_service;
mod snapshot_rows_service;
mod snapshot_service;
pub(crate) mod source_service;
pub mod state;
mod suspicion_service;
pub(super) mod table_orders_service;
mod text_order_service;
mod verification_service;
mod verified_snapshot_service;
