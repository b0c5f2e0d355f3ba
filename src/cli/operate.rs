//! `holdfast tier`, `drill`, `node-drain`, `node-forget`, `source` and `master`: commands for operators.
//!
//! Invariant: success means that a majority of the masters has stored the request. An unknown outcome is a failure that
//! says so.

use std::time::Duration;

use clap::{Args, ValueEnum};
use holdfast_admin::control::control_http::{HoldTier, OrderSource, WantedMode, WantedOrder};
use holdfast_admin::status::view::{ClusterView, NodeState, NodeView, TaskKind};
use holdfast_config::address::HostPort;
use holdfast_model::task::Role;
use holdfast_model::units::Millis;
use holdfast_runtime::clock;

use super::client::{Client, ServerAddress};
use super::failure::{CommandFailure, Exit};
use super::{Outcome, output, status, verify};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum TierName {
    Mq,
    Kv,
    Hot,
    Cache,
    Cold,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ModeName {
    Normal,
    Degraded,
    /// Nodes decide again, by the tier's health.
    Auto,
}

/// Hold a tier in a mode; `auto` lets the nodes decide again.
#[derive(Debug, Args)]
pub struct TierArgs {
    tier: TierName,
    mode: ModeName,
    /// End it by itself after this long, such as 60s.
    #[arg(long = "for", value_name = "DURATION")]
    duration: Option<Millis>,
    #[command(flatten)]
    server: ServerAddress,
}

/// Simulate a tier's outage, to see how it affects answers.
#[derive(Debug, Args)]
pub struct Drill {
    tier: TierName,
    /// How long.
    #[arg(long = "for", value_name = "DURATION", default_value = "30s")]
    duration: Millis,
    #[command(flatten)]
    server: ServerAddress,
}

/// Move a node's tasks to other nodes, a few at a time, and wait until it has none.
#[derive(Debug, Args)]
pub struct NodeDrain {
    /// Its name in `holdfast status`.
    name: String,
    /// How long to wait; the tasks keep moving after that.
    #[arg(long, value_name = "DURATION", default_value = "60s")]
    deadline: Millis,
    /// End the drain: the node gets tasks again.
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    server: ServerAddress,
}

/// Remove a lost node that will not come back.
#[derive(Debug, Args)]
pub struct NodeForget {
    /// Its name in `holdfast status`.
    name: String,
    #[command(flatten)]
    server: ServerAddress,
}

/// Tell a stopped source what to do, or have its tables read again.
#[derive(Debug, Args)]
pub struct SourceArgs {
    /// The name of its [[source]].
    name: String,
    order: OrderName,
    /// For `reread`: one of its [[table]]s; default: all.
    table: Option<String>,
    #[command(flatten)]
    server: ServerAddress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OrderName {
    /// Try again
    Retry,
    /// Skip what stopped it; `holdfast status` says what is lost by that
    Pass,
    /// Read its tables again from the database; queries use the previous results meanwhile
    Reread,
}

const POLL: Duration = Duration::from_millis(200);

impl TierName {
    fn name(self) -> &'static str {
        match self {
            Self::Mq => "mq",
            Self::Kv => "kv",
            Self::Hot => "hot",
            Self::Cache => "cache",
            Self::Cold => "cold",
        }
    }
}

impl TierArgs {
    pub async fn run(self) -> Outcome {
        let mode = match self.mode {
            ModeName::Normal => WantedMode::Normal,
            ModeName::Degraded => WantedMode::Degraded,
            ModeName::Auto => WantedMode::Auto,
        };
        let wanted = HoldTier { mode, for_ms: self.duration.map(|duration| duration.0) };
        hold(&self.server.connect()?, self.tier, &wanted).await?;
        let tier = self.tier.name();
        output::print(match (self.mode, self.duration) {
            (ModeName::Auto, _) => format!("the nodes decide about {tier} again\n"),
            (mode, None) => format!("{tier} is held {}; to end this: holdfast tier {tier} auto\n", mode_name(mode)),
            (mode, Some(duration)) => format!("{tier} is held {} for {duration}\n", mode_name(mode)),
        })
    }
}

impl Drill {
    pub async fn run(self) -> Outcome {
        let wanted = HoldTier { mode: WantedMode::Degraded, for_ms: Some(self.duration.0) };
        hold(&self.server.connect()?, self.tier, &wanted).await?;
        let tier = self.tier.name();
        output::print(format!("{tier} is degraded for {}; this ends by itself\n", self.duration))
    }
}

impl NodeDrain {
    pub async fn run(self) -> Outcome {
        let client = self.server.connect()?;
        let path = format!("/api/v1/nodes/{}/drain", encoded(&self.name));
        if self.undo {
            client.send(client.delete(&path)).await?;
            return output::print(format!("{} gets tasks again\n", self.name));
        }
        let before = view(&client).await?;
        if let Some(role) = missing_role(&before, &self.name, &tasks_of(&before, &self.name)) {
            let name = &self.name;
            let message =
                format!("no other node can take the tasks of {name}: start another node with the role {role} first");
            return Err(CommandFailure::new(Exit::Failed, message));
        }
        client.send(client.post(&path)).await?;
        let (started, deadline) = (clock::instant(), Duration::from_millis(self.deadline.0));
        loop {
            let view = view(&client).await?;
            let left = tasks_of(&view, &self.name);
            if left.is_empty() {
                return output::print(drained(&view, &self.name));
            }
            if started.elapsed() >= deadline {
                let (name, count, remedy) = (&self.name, left.len(), remedy(&view, &self.name, &left));
                let message = format!("{name} still has {count} tasks after {}; {remedy}", self.deadline);
                return Err(CommandFailure::new(Exit::Failed, message));
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

impl NodeForget {
    pub async fn run(self) -> Outcome {
        let client = self.server.connect()?;
        client.send(client.delete(&format!("/api/v1/nodes/{}", encoded(&self.name)))).await?;
        output::print(format!("{} is forgotten\n", self.name))
    }
}

/// Add or remove a master, one at a time, while the cluster runs.
///
/// To add one, start a node with the role master whose --join (or else cluster.masters) lists only the other masters:
/// it waits to be added. To replace one that lost its disk, remove it, start it again with an empty folder and a --join
/// that lists the remaining masters, and add it.
#[derive(Debug, Args)]
pub struct MasterArgs {
    change: MasterChange,
    /// Its address for other nodes.
    #[arg(value_name = "HOST:PORT")]
    address: HostPort,
    #[command(flatten)]
    server: ServerAddress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum MasterChange {
    Add,
    Remove,
}

impl MasterArgs {
    pub async fn run(self) -> Outcome {
        let client = self.server.connect()?;
        let path = format!("/api/v1/masters/{}", encoded(&self.address.to_string()));
        let (request, outcome) = match self.change {
            MasterChange::Add => (client.put(&path), "is one of the masters"),
            MasterChange::Remove => (client.delete(&path), "is no longer one of the masters"),
        };
        client.send(request).await?;
        output::print(format!("{} {outcome}\n", self.address))
    }
}

impl SourceArgs {
    pub async fn run(self) -> Outcome {
        let (client, source) = (self.server.connect()?, format!("/api/v1/sources/{}", encoded(&self.name)));
        let order = |order| client.post(&format!("{source}/order")).json(&OrderSource { order });
        let request = match (self.order, &self.table) {
            (OrderName::Reread, None) => client.post(&format!("{source}/reread")),
            (OrderName::Reread, Some(table)) => client.post(&format!("{source}/reread?table={}", encoded(table))),
            (_, Some(_)) => return Err(CommandFailure::new(Exit::Usage, "only `reread` takes a table")),
            (OrderName::Retry, None) => order(WantedOrder::Retry),
            (OrderName::Pass, None) => order(WantedOrder::Pass),
        };
        client.send(request).await?;
        if self.order == OrderName::Reread {
            verify::wait_for_reading(&client, &self.name, self.table.as_deref()).await?;
        }
        output::print(format!("{} has received the command; see its state with `holdfast status`\n", self.name))
    }
}

async fn hold(client: &Client, tier: TierName, wanted: &HoldTier) -> Outcome {
    client.send(client.put(&format!("/api/v1/tiers/{}", tier.name())).json(wanted)).await?;
    Ok(())
}

async fn view(client: &Client) -> Result<ClusterView, CommandFailure> {
    let response = client.send(client.get("/api/v1/cluster")).await?;
    let text = response.text().await.map_err(|error| client.unreachable(&error))?;
    status::read(&text)
}

/// Says what stopping a drained node means. Embedded tiers move only if mq is in a bucket.
fn drained(view: &ClusterView, name: &str) -> String {
    let store = Role::Store.name();
    match !view.is_store_a_task()
        && view.nodes.iter().any(|node| node.name == name && node.roles.iter().any(|role| role == store))
    {
        true => format!(
            "{name} has no more tasks, but it serves the embedded tiers: while it is stopped, the cluster accepts no rows\n"
        ),
        false if view.active_master.as_deref() == Some(name) => {
            format!("{name} has no more tasks and can be stopped; then another master becomes the active one\n")
        }
        false => format!("{name} has no more tasks and can be stopped\n"),
    }
}

fn tasks_of(view: &ClusterView, name: &str) -> Vec<TaskKind> {
    view.tasks.iter().filter(|task| task.owner.as_deref() == Some(name)).map(|task| task.kind).collect()
}

/// A role that these tasks need and no other node has.
fn missing_role(view: &ClusterView, name: &str, tasks: &[TaskKind]) -> Option<Role> {
    let is_other = |node: &&NodeView| node.name != name && node.state == NodeState::Alive;
    let has_other =
        |role: Role| view.nodes.iter().filter(is_other).any(|node| node.roles.iter().any(|it| it == role.name()));
    tasks.iter().map(|kind| kind.role()).find(|role| !has_other(*role))
}

/// How the remaining tasks get to other nodes.
fn remedy(view: &ClusterView, name: &str, left: &[TaskKind]) -> String {
    match missing_role(view, name, left) {
        Some(role) => format!("no other node has the role {role}: start one, and the tasks move to it"),
        None => "they are still moving".to_owned(),
    }
}

fn mode_name(mode: ModeName) -> &'static str {
    match mode {
        ModeName::Normal => "normal",
        ModeName::Degraded => "degraded",
        ModeName::Auto => "auto",
    }
}

/// A name, encoded as one segment of a URL path (RFC 3986).
pub fn encoded(name: &str) -> String {
    let encode = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    name.bytes().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_one_segment_of_the_path() {
        assert_eq!(encoded("slave-1"), "slave-1");
        assert_eq!(encoded("a/b c?"), "a%2Fb%20c%3F");
    }
}
