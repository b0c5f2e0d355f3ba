//! Searches a server's log for the transactions that were read from another server.
//!
//! Invariant: exactly those transactions precede the place that is found.

use super::session::ServerSession;
use super::{files, log_end};
use crate::binlog::gtid::GtidSet;
use crate::binlog::gtid_lookup::{GtidLookup, LookupResult};
use crate::blocking_error::{BlockingError, WorkError};
use crate::position::{LogName, LogPlace};

pub async fn place_after(session: &mut ServerSession, read: &GtidSet) -> Result<(LogName, LogPlace), WorkError> {
    let ServerSession { source, conn, facts } = session;
    let end = log_end(&source.client, conn, facts.log_end_query()).await?;
    for LogPlace { file, .. } in files(&source.client, conn, &end.log).await?.into_iter().rev() {
        let mut stream = source.stream(source.client.connect().await?, &end.log, LogPlace::new(file, 4)).await?;
        let mut lookup = GtidLookup::new(end.log.clone(), read.clone(), file, end.place);
        let found = loop {
            if let Some(found) = lookup.read(&stream.next_in_time(&source.settings).await?.event())? {
                break found;
            }
        };
        stream.close(&source.client).await;
        if let LookupResult::Found(place) = found {
            return Ok((end.log, place));
        }
    }
    let reason =
        format!("the server has purged transactions after {read}, up to which the source was read from another server");
    Err(BlockingError::lost_log(reason).into())
}
