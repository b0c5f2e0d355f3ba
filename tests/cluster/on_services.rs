//! Nodes with configuration files of their own, which name services.

use crate::cluster::{Cluster, addresses, config, free_port};
use crate::services::kafka::Kafka;

pub const PARTITIONS: u16 = 2;

pub fn kafka_mq(kafka: &Kafka, topic: &str) -> String {
    format!("[tiers.mq]\nkind = 'kafka'\nbrokers = ['{}']\ntopic = '{topic}'\n", kafka.url())
}

pub fn redis_tier(tier: &str, port: u16, prefix: &str) -> String {
    format!("[tiers.{tier}]\nkind = 'redis'\nurls = ['redis://127.0.0.1:{port}']\nredis.prefix = '{prefix}'\n")
}

pub fn mysql_hot(url: &str) -> String {
    format!("[tiers.hot]\nkind = 'mysql'\nurl = '{url}'\nkeep_days = 0\n")
}

impl Cluster {
    /// For the node's next start.
    pub fn configure(&self, name: &str, more: &str) {
        self.write(&format!("{name}.toml"), &format!("{}{more}", config(PARTITIONS, "secret")));
    }

    /// Starts a node with all roles, which is the only master of its cluster. Gives its port.
    pub fn add_first(&mut self, name: &str, more: &str) -> u16 {
        let port = free_port();
        self.add_configured(name, more, &format!("--role all --listen {0} --join {0}", addresses(&[port])));
        port
    }

    pub fn add_joining(&mut self, name: &str, more: &str, role: &str, master: u16) {
        self.add_configured(name, more, &format!("--role {role} --join {}", addresses(&[master])));
    }

    pub fn add_configured(&mut self, name: &str, more: &str, flags: &str) {
        self.configure(name, more);
        let command = format!("node --name {name} --data {name} --config {name}.toml {flags}");
        self.add_process(name, &command.split(' ').collect::<Vec<_>>());
    }

    /// Waits until this part of the status has these words.
    pub fn wait_said(&mut self, by: &str, part: &str, words: &str) {
        self.wait(&format!("the status says '{words}'"), |cluster| {
            let said = cluster.view(by)?[part].to_string();
            if said.contains(words) { Ok(()) } else { Err(said) }
        });
    }
}
