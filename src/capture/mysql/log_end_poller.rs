//! Asks a server again and again where its log ends, and how far it is behind its primary.
//!
//! Invariant: the time is taken first and the end last, so the end covers all that the server had by then.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::replication::{PrimaryTime, Replication};
use super::server::Facts;
use super::session::ServerSession;
use super::{SourceClient, log_end};
use crate::blocking_error::WorkError;
use crate::interface::LogEndMark;
use crate::position::LogPlace;

/// A primary is asked so seldom whether it has become a replica.
const PRIMARY_MS: i64 = 500;
/// From the states of a replica's receiver thread before it gets the log. Servers word them differently, so an unknown state
/// must not stop the time for good.
const CONNECTING: [&str; 5] = [" update", "onnect", "Checking", "Registering", "Requesting"];

#[derive(Debug, Clone, Copy, Default)]
pub struct PolledEnd {
    pub mark: Option<LogEndMark>,
    pub replication: Replication,
}

pub struct LogEndPoller {
    ends: watch::Receiver<PolledEnd>,
    _task: JoinSet<Result<(), WorkError>>,
}

impl LogEndPoller {
    pub fn start(session: ServerSession, mut known_end: LogPlace, is_promoted: Arc<AtomicBool>) -> Self {
        let ((sender, ends), mut task) = (watch::channel(PolledEnd::default()), JoinSet::new());
        let ServerSession { source, mut conn, mut facts } = session;
        task.spawn(async move {
            let (mut time, mut asked_ms) = (PrimaryTime::default(), 0);
            loop {
                let now_ms = source.clock.now_ms();
                if facts.replication.is_configured() || (now_ms - asked_ms).abs() >= PRIMARY_MS {
                    facts.replication = ask_replication(&source.client, &mut conn, &facts).await?;
                    asked_ms = now_ms;
                }
                let replication = facts.replication;
                is_promoted.fetch_and(!replication.is_started(), Ordering::Relaxed);
                let at_ms = time.observe(now_ms, replication, is_promoted.load(Ordering::Relaxed));
                let end = log_end(&source.client, &mut conn, facts.log_end_query()).await?;
                // After a reset, the stream waits in silence until the new log is as long as the old one.
                if end.place < std::mem::replace(&mut known_end, end.place) {
                    return Ok(());
                }
                sender.send_replace(PolledEnd { mark: at_ms.map(|at_ms| (at_ms, end.place)), replication });
                tokio::time::sleep(source.settings.flush.duration()).await;
            }
        });
        Self { ends, _task: task }
    }

    pub fn latest(&self) -> Result<PolledEnd, WorkError> {
        self.ends
            .has_changed()
            .map(|_| *self.ends.borrow())
            .map_err(|_| WorkError::Failed("the server does not answer, or its log was reset".into()))
    }
}

pub async fn ask_replication(client: &SourceClient, conn: &mut Conn, facts: &Facts) -> Result<Replication, WorkError> {
    let running = match client.ask(conn.query::<Row, _>(facts.replica_query())).await {
        Ok(channels) if channels.is_empty() => return without_channels(client, conn, facts).await,
        Ok(channels) => match channels.iter().try_fold(0, |most, channel| Some(lag_ms(channel)?.max(most))) {
            Some(_) if channels.iter().any(is_connecting) => return Ok(Replication::Connecting),
            Some(_) if channels.iter().any(is_receiving) => return Ok(Replication::Receiving),
            most_ms => most_ms.map(Some),
        },
        // MariaDB has a privilege of its own for that, which earlier releases did not ask for.
        Err(WorkError::Blocked(_)) => {
            let query = "show global status where variable_name in ('Slave_running', 'Slaves_running', 'Slave_heartbeat_period')";
            let status: Vec<(String, String)> = client.ask(conn.query(query)).await?;
            let is_set = |name: &str| {
                status.iter().any(|it| it.0 == name && (it.1 == "ON" || it.1.parse().is_ok_and(|it: f64| it > 0.0)))
            };
            match (is_set("Slave_heartbeat_period"), is_set("Slaves_running")) {
                (false, false) => return without_channels(client, conn, facts).await,
                (has_default_channel, _) => (is_set("Slave_running") || !has_default_channel).then_some(None),
            }
        }
        Err(error) => return Err(error),
    };
    if let Some(lag_ms) = running {
        return Ok(Replication::Running { lag_ms });
    }
    Ok(Replication::Stopped { is_writable: is_writable(client, conn).await? })
}

/// Operators also remove a replica's channels to give it new ones. It is a primary only once it is writable.
async fn without_channels(client: &SourceClient, conn: &mut Conn, facts: &Facts) -> Result<Replication, WorkError> {
    let is_primary = !facts.has_been_replica() || is_writable(client, conn).await?;
    Ok(if is_primary { Replication::None } else { Replication::Stopped { is_writable: false } })
}

async fn is_writable(client: &SourceClient, conn: &mut Conn) -> Result<bool, WorkError> {
    let read_only: Option<String> = client.ask(conn.query_first("select @@global.read_only")).await?;
    Ok(matches!(read_only.as_deref(), Some("0" | "OFF")))
}

fn field(channel: &Row, name: &str) -> Option<String> {
    let renamed = name.replace("Master", "Source").replace("Slave", "Replica");
    channel.get_opt::<String, _>(name).or_else(|| channel.get_opt(&*renamed))?.ok()
}

fn is_connecting(channel: &Row) -> bool {
    field(channel, "Slave_IO_State").is_some_and(|state| CONNECTING.iter().any(|word| state.contains(word)))
}

fn is_receiving(channel: &Row) -> bool {
    field(channel, "Seconds_Behind_Master").is_some_and(|it| it == "0")
        && field(channel, "Slave_IO_State").is_some_and(|it| it.contains("relay log"))
}

/// `None`: the channel has stopped.
fn lag_ms(channel: &Row) -> Option<i64> {
    let field = |name| field(channel, name);
    field("Slave_IO_Running").filter(|state| state == "Yes")?;
    let seconds: i64 = field("Seconds_Behind_Master")?.parse().ok()?;
    let is_idle = seconds == 0 && field("Read_Master_Log_Pos") == field("Exec_Master_Log_Pos");
    Some(if is_idle { 0 } else { (seconds + 1) * 1_000 })
}
