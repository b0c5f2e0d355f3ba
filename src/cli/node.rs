//! `holdfast node`: runs one process of a cluster, with the roles in its arguments.
//!
//! Invariant: "ready" is printed only once the masters know the node and its first tasks are served.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use holdfast_config::address::{HostPort, listening};
use holdfast_config::{Loaded, MysqlPortSettings, Override};
use holdfast_model::task::{NodeName, Role};
use holdfast_node::NodeIdentity;
use holdfast_runtime::linux_process;

use super::config::File;
use super::failure::{CommandFailure, Exit};
use super::{Outcome, output, serve};

/// Run one node of a cluster: a process with a name and roles that joins the masters.
///
/// Ctrl-C or SIGTERM stops it cleanly: its tasks move to other nodes first. To try a whole cluster on this machine:
/// scripts/local-cluster.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// Its name, unique in the cluster [default: made from its first role, process id and machine, such as
    /// slave-4711@HOST].
    #[arg(long)]
    name: Option<String>,
    /// What it does: master (assigns the tasks), gate (takes rows), capture (reads databases and topics), slave (computes
    /// metrics), query (answers), store (serves the embedded tiers to the other nodes); or all.
    #[arg(long, required = true, value_delimiter = ',', value_parser = role, value_name = "ROLE,…")]
    role: Vec<Roles>,
    /// Where the masters listen [default: the configuration's cluster.masters].
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    join: Vec<HostPort>,
    /// Where other nodes reach this one [default: node.listen for a master, a free port of its host for others].
    #[arg(long, value_name = "HOST:PORT", value_parser = listening)]
    listen: Option<SocketAddr>,
    /// The address that other nodes connect to, if it differs from --listen: behind a forwarder, or with --listen
    /// 0.0.0.0:7071.
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<HostPort>,
    /// Where to serve HTTP [default: a free port of http.listen's host].
    #[arg(long, value_name = "HOST:PORT", value_parser = listening)]
    http: Option<SocketAddr>,
    /// Where MySQL's clients connect to a query node; port 0 takes a free one [default: the configuration's mysql.listen].
    #[arg(long, value_name = "HOST:PORT", value_parser = listening)]
    mysql: Option<SocketAddr>,
    /// The folder for its data [default: holdfast-data/NAME].
    #[arg(long, env = "HOLDFAST_DATA", value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    file: File,
}

/// What one word of `--role` stands for.
type Roles = Vec<Role>;

fn role(text: &str) -> Result<Roles, String> {
    let known = Role::ALL.into_iter().find(|role| role.name() == text);
    match known {
        Some(role) => Ok(vec![role]),
        None if text == "all" => Ok(Role::ALL.into()),
        None => {
            let names: Vec<_> = Role::ALL.into_iter().map(Role::name).collect();
            Err(format!("unknown role; roles are {}", names.join(", ")))
        }
    }
}

impl NodeArgs {
    pub fn run(self, build: &'static str) -> Outcome {
        serve::start_logs();
        let loaded = self.load()?;
        let identity = self.identity(&loaded, build);
        let data = self.data.clone().unwrap_or_else(|| PathBuf::from("holdfast-data").join(&*identity.name.0));
        serve::run((loaded, &|| self.load()), identity, &data, |node, seconds| {
            let (url, listen) = (node.url(), node.listen());
            let sql = node.mysql_command().map(|command| format!("  sql     {command}\n")).unwrap_or_default();
            output::print(format!(
                "holdfast node is ready ({seconds:.2} s)\n  page    {url}/\n  listens {listen}\n{sql}"
            ))
        })
    }

    fn load(&self) -> Result<Loaded, CommandFailure> {
        let stateful = self.role.iter().flatten().find(|role| matches!(role, Role::Master | Role::Store));
        if let Some(role) = stateful.filter(|_| self.name.is_none() && self.data.is_none()) {
            let reason = format!(
                "a {} must find its data again after a restart: give it --name NAME or --data DIR, the same at each start",
                role.name()
            );
            return Err(CommandFailure::new(Exit::InvalidConfig, reason));
        }
        if self.mysql.is_some() && !self.role.concat().contains(&Role::Query) {
            return Err(CommandFailure::new(Exit::InvalidConfig, "--mysql needs the role query"));
        }
        let plain = self.file.load_with(Vec::new())?;
        let http = self.http.unwrap_or_else(|| SocketAddr::new(plain.config.http.listen.ip(), 0));
        let http = Override::new("--http", ["http", "listen"], http.to_string());
        let loaded = self.file.load_with(MysqlPortSettings::overrides(self.mysql).chain([http]).collect())?;
        if self.role.concat().contains(&Role::Master) && self.join.is_empty() {
            let listen = self.listen.unwrap_or(loaded.config.node.listen);
            self.check_masters(&loaded.config.cluster.masters, listen)
                .map_err(|reason| CommandFailure::new(Exit::InvalidConfig, reason))?;
        }
        Ok(loaded)
    }

    fn check_masters(&self, masters: &[HostPort], listen: SocketAddr) -> Result<(), String> {
        if !matches!(masters.len(), 1 | 3 | 5) {
            return Err(format!("cluster.masters has {} entries; 1, 3 or 5 masters are possible", masters.len()));
        }
        // A master that does not find itself in the list would wait for ever to be added, and the others for it.
        // Machines often resolve their own name to 127.0.1.1.
        let is_one_of_them = masters.iter().any(|master| master.is(listen));
        if self.advertise.is_none() && masters.iter().any(HostPort::has_name) && !is_one_of_them {
            return Err(format!(
                "none of cluster.masters resolves to {listen}, where this master listens; name its entry with --advertise HOST:PORT"
            ));
        }
        Ok(())
    }

    fn masters(&self, loaded: &Loaded) -> Vec<HostPort> {
        if self.join.is_empty() { loaded.config.cluster.masters.clone() } else { self.join.clone() }
    }

    fn identity(&self, loaded: &Loaded, build: &'static str) -> NodeIdentity {
        let roles: BTreeSet<Role> = self.role.iter().flatten().copied().collect();
        let unnamed =
            || NodeName::of_process(self.role[0][0], std::process::id(), linux_process::host_name().as_deref());
        let name = self.name.as_deref().map_or_else(unnamed, NodeName::new);
        let free = SocketAddr::new(loaded.config.node.listen.ip(), 0);
        // Other nodes find a master by the configured address; all others announce theirs.
        let default = if roles.contains(&Role::Master) { loaded.config.node.listen } else { free };
        let masters = self.masters(loaded);
        let listen = self.listen.unwrap_or(default);
        // Masters know each other by their entries in the list, which may be host names.
        let listed = || masters.iter().find(|it| roles.contains(&Role::Master) && it.is(listen)).cloned();
        let advertise = self.advertise.clone().or_else(listed).map(String::from);
        NodeIdentity {
            name,
            build,
            roles,
            masters: masters.into_iter().map(String::from).collect(),
            listen,
            may_move: false,
            advertise,
        }
    }
}
