//! Selects a table's rows within a transaction, and gives way to migrations meanwhile.
//!
//! Invariant: a statement that waits for our locks ends the transaction, since the shop's queries wait behind it.

use std::time::Duration;

use postgres_protocol::message::frontend;
use tokio::task::JoinSet;

use super::connection::{PostgresConnection, PostgresRefusal, unexpected, within};
use crate::blocking_error::WorkError;
use crate::interface::SnapshotSink;
use crate::pgoutput::catalog::ServerCatalog;
use crate::pgoutput::layout::TableTree;
use crate::pgoutput::message::WireBytes;
use crate::rows::cell::SourceCell;

const PROBE_EVERY: Duration = Duration::from_millis(200);
/// A scan of dead rows sends nothing. That the server is alive is known from the guard.
const LONGEST_SILENCE: Duration = Duration::from_secs(600);

/// Ends the process once a statement has waited so long for it.
/// `create index concurrently` on any table waits for all older transactions, by their virtual ids.
pub async fn give_way(mut connection: PostgresConnection, pid: u32, longest_wait: Duration) -> WorkError {
    let wait_ms = longest_wait.as_millis();
    let query = format!(
        "select coalesce(relation::regclass::text, 'older transactions'), pg_terminate_backend({pid}) from pg_locks \
          where case when not granted and locktype in ('relation', 'virtualxid') \
                      and waitstart < clock_timestamp() - interval '{wait_ms} ms' \
                     then {pid} = any (pg_blocking_pids(pid)) end limit 1"
    );
    loop {
        tokio::time::sleep(PROBE_EVERY).await;
        match connection.query(&query).await.as_deref() {
            Ok([]) => {}
            Ok([what, ..]) => return WorkError::Failed(format!("it gave way to a statement that waits for {what}")),
            Err(error) => return error.clone(),
        }
    }
}

/// If the guard has ended the work, its reason is the one to give.
pub async fn guarded<T>(
    guard: &mut JoinSet<WorkError>,
    work: impl Future<Output = Result<T, WorkError>>,
) -> Result<T, WorkError> {
    let work = async {
        let result = work.await;
        if result.is_err() {
            tokio::time::sleep(PROBE_EVERY).await;
        }
        result
    };
    tokio::select! {
        biased;
        Some(Ok(reason)) = guard.join_next() => Err(reason),
        result = work => result,
    }
}

/// `query`: for each tree, a statement that selects its columns. Gives the number of rows.
pub async fn read_rows(
    connection: &mut PostgresConnection,
    catalog: &ServerCatalog,
    trees: &[TableTree],
    query: &str,
    sink: &mut dyn SnapshotSink,
) -> Result<u64, WorkError> {
    let mut trees = trees.iter().map(|tree| (tree, &catalog.relations[&tree.root].name));
    let mut current = trees.next();
    let mut count = 0u64;
    let mut total = 0;
    connection.send(|frame| frontend::query(query, frame)).await?;
    loop {
        let frames = within(LONGEST_SILENCE, connection.frames()).await?;
        let (mut rest, mut cells) = (WireBytes(&frames), Vec::new());
        while let Some((tag, mut body)) = rest.frame() {
            match (tag, current) {
                (b'D', Some((tree, name))) => {
                    body.u16().ok_or_else(unexpected)?;
                    cells.clear();
                    for form in &tree.forms {
                        cells.push(
                            body.field().ok_or_else(unexpected)?.map_or(SourceCell::Null, |text| form.cell(text)),
                        );
                    }
                    count += 1;
                    if sink.push(name, &tree.mapping.used, &cells) {
                        sink.flush().await?;
                    }
                }
                // Its first column's table. A schema can be renamed without waiting for our locks.
                (b'T', Some((tree, name))) if body.u16().and(body.text()).and(body.u32()) != Some(tree.root) => {
                    return Err(WorkError::Failed(format!("{name} is another table than when the snapshot began")));
                }
                (b'C', Some(_)) if body.text() == Some(format!("SELECT {count}")) => {
                    total += std::mem::take(&mut count);
                    current = trees.next();
                }
                (b'E', _) => return Err(PostgresRefusal::parse(body).into()),
                (b'Z', None) => return sink.flush().await.map(|()| total),
                (b'C' | b'D' | b'Z', _) => return Err(unexpected()),
                _ => {}
            }
        }
    }
}
