//! The `[tiers.…]` sections: which store or service each tier uses.
//!
//! Invariant: a tier on a service has the service's address. An embedded tier has none, so that nobody believes that
//! their Kafka is used while it is not.

use std::collections::BTreeSet;

use holdfast_master::alerts::scale_out_service::ScaleOutSettings;
use holdfast_model::mode::Tier;
use holdfast_model::units::{ByteSize, Millis};
use holdfast_tiers::cold::s3_address::{self, BucketAddress};
use holdfast_tiers::cold::{elasticsearch, hbase, s3};
use holdfast_tiers::hot::mysql_settings;
use holdfast_tiers::redis::settings::{self, RedisUrl};
use holdfast_tiers::{mq, remote};
use serde::{Deserialize, Serialize};

use super::Secret;

/// `[tiers]`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TierSettings {
    pub mq: MqTier,
    pub kv: KvTier,
    pub hot: HotTier,
    pub cache: CacheTier,
    pub cold: ColdTier,
    /// Access to embedded tiers of another process.
    pub remote: remote::settings::Settings,
}

/// The log of changes.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MqTier {
    pub kind: TierKind,
    pub policy: TierPolicy,
    /// Memory of the embedded store.
    pub page_cache: ByteSize,
    /// Kafka's.
    pub brokers: Vec<String>,
    pub topic: String,
    pub replication: u16,
    pub kafka: mq::kafka_settings::Settings,
    /// S3's. Empty: a folder in cold's.
    pub url: String,
    /// Between two objects of a log in S3.
    pub write_interval: Millis,
}

/// The chunks and snapshots.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KvTier {
    pub kind: TierKind,
    pub policy: TierPolicy,
    pub page_cache: ByteSize,
    /// Redis': one for a single server, several for a cluster.
    pub urls: Vec<RedisUrl>,
    pub redis: settings::Settings,
    pub scale_out: ScaleOutSettings,
}

/// All recent results.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HotTier {
    pub kind: TierKind,
    pub policy: TierPolicy,
    pub page_cache: ByteSize,
    /// MySQL's or MariaDB's, without the password.
    pub url: String,
    /// In place of `url`: several servers, each with its share of the partitions.
    pub urls: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<Secret>,
    /// Days before today whose results are kept; 0: all.
    pub keep_days: u32,
    pub mysql: mysql_settings::Settings,
}

/// The results in memory.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CacheTier {
    pub kind: TierKind,
    pub policy: TierPolicy,
    /// For the embedded cache; Redis has its `maxmemory`.
    pub memory_limit: ByteSize,
    pub urls: Vec<RedisUrl>,
    /// Days whose results Redis keeps.
    pub keep_days: u16,
    pub redis: settings::Settings,
}

/// The results of all days.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ColdTier {
    pub kind: TierKind,
    pub policy: TierPolicy,
    /// For files read recently.
    pub memory: ByteSize,
    /// For a slave's copies of a service's files.
    pub disk: ByteSize,
    /// Where a service is.
    pub url: String,
    /// Where an Elasticsearch is that shows all rows as documents, beside HBase.
    pub index: String,
    pub s3: s3::Settings,
    pub elasticsearch: elasticsearch::Settings,
    pub hbase: hbase::Settings,
}

/// What a tier runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", rename_all = "lowercase")]
pub enum TierKind {
    Embedded,
    Kafka,
    Redis,
    Mysql,
    S3,
    Elasticsearch,
    Hbase,
}

/// Who decides that a tier is degraded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", rename_all = "lowercase")]
pub enum TierPolicy {
    /// The nodes, by their circuit breakers.
    Auto,
    /// Operators; an incident asks them.
    Manual,
}

impl TierKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Embedded => "embedded",
            Self::Kafka => "kafka",
            Self::Redis => "redis",
            Self::Mysql => "mysql",
            Self::S3 => "s3",
            Self::Elasticsearch => "elasticsearch",
            Self::Hbase => "hbase",
        }
    }
}

impl TryFrom<String> for TierKind {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let known = [Self::Embedded, Self::Kafka, Self::Redis, Self::Mysql, Self::S3, Self::Elasticsearch, Self::Hbase];
        let found = known.into_iter().find(|kind| kind.name() == text);
        found.ok_or_else(|| format!("there is no kind '{text}'; kinds are {}", known.map(Self::name).join(", ")))
    }
}

impl TryFrom<String> for TierPolicy {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.as_str() {
            "auto" => Ok(Self::Auto),
            "manual" => Ok(Self::Manual),
            _ => Err(format!("there is no policy '{text}'; policies are auto and manual")),
        }
    }
}

impl MqTier {
    /// The adapter's settings.
    pub fn for_kafka(&self) -> mq::kafka_settings::Settings {
        let (brokers, topic) = (self.brokers.clone(), self.topic.clone());
        mq::kafka_settings::Settings { brokers, topic, replication: self.replication, ..self.kafka.clone() }
    }
}

impl KvTier {
    pub fn for_redis(&self) -> settings::Settings {
        settings::Settings { urls: self.urls.clone(), ..self.redis.clone() }
    }
}

impl HotTier {
    /// For each server.
    pub fn for_mysql(&self) -> impl Iterator<Item = mysql_settings::Settings> {
        let urls = self.urls.iter().chain([&self.url]).filter(|url| !url.is_empty());
        urls.map(|url| mysql_settings::Settings { url: url.clone(), keep_days: self.keep_days, ..self.mysql.clone() })
    }
}

impl CacheTier {
    pub fn for_redis(&self) -> settings::Settings {
        settings::Settings { urls: self.urls.clone(), ..self.redis.clone() }
    }
}

impl ColdTier {
    pub fn for_s3(&self) -> s3::Settings {
        s3::Settings { url: self.url.clone(), ..self.s3.clone() }
    }

    pub fn for_elasticsearch(&self) -> elasticsearch::Settings {
        elasticsearch::Settings { url: self.url.clone(), ..self.elasticsearch.clone() }
    }

    /// For the documents beside HBase. `None`: there are none.
    pub fn for_index(&self) -> Option<elasticsearch::Settings> {
        let settings = || elasticsearch::Settings { url: self.index.clone(), ..self.elasticsearch.clone() };
        (!self.index.is_empty()).then(settings)
    }

    pub fn for_hbase(&self) -> hbase::Settings {
        hbase::Settings { url: self.url.clone(), ..self.hbase.clone() }
    }
}

/// What cold can run on, beside files of its own.
const COLD_SERVICES: [TierKind; 3] = [TierKind::S3, TierKind::Elasticsearch, TierKind::Hbase];

/// Tier, key, and what is wrong with its value.
pub type TierComplaint = (&'static str, &'static str, String);

impl TierSettings {
    /// If services do all the rest, nobody need run a node for the embedded cold tier.
    pub fn has_cold(&self) -> bool {
        self.kinds().into_iter().any(|(tier, kind)| (tier == "cold") != (kind == TierKind::Embedded))
    }

    /// The kind of each tier, by its name.
    pub fn kinds(&self) -> [(&'static str, TierKind); 5] {
        let Self { mq, kv, hot, cache, cold, .. } = self;
        [("mq", mq.kind), ("kv", kv.kind), ("hot", hot.kind), ("cache", cache.kind), ("cold", cold.kind)]
    }

    /// The days before today that hot or the cache is set to keep. 0: all.
    pub fn sink_keep_days(&self) -> u32 {
        match (self.hot.keep_days, self.cache.kind) {
            (days @ 1.., TierKind::Redis) => days.max(self.cache.keep_days.into()),
            (days, _) => days,
        }
    }

    /// Then the embedded tiers move with it, and start empty each time.
    pub fn is_store_a_task(&self) -> bool {
        self.mq.kind == TierKind::S3
    }

    /// For mq in a bucket. It has cold's endpoint and keys.
    pub fn for_log(&self) -> s3::Settings {
        let url = if self.mq.url.is_empty() {
            format!("{}/mq", self.cold.url.trim_end_matches('/'))
        } else {
            self.mq.url.clone()
        };
        s3::Settings { url, ..self.cold.s3.clone() }
    }

    /// Tiers with `policy = "manual"`.
    pub fn manual(&self) -> BTreeSet<Tier> {
        let Self { mq, kv, hot, cache, cold, .. } = self;
        let policies = [mq.policy, kv.policy, hot.policy, cache.policy, cold.policy];
        let policies = Tier::ALL.into_iter().zip(policies);
        policies.filter(|(_, policy)| *policy == TierPolicy::Manual).map(|(tier, _)| tier).collect()
    }

    /// The keys that decide which data a node sees: all nodes must have the same values.
    pub fn agreed(&self) -> Vec<(String, String)> {
        let key = |tier: &str, key: &str| format!("[tiers.{tier}] {key}");
        let mut agreed: Vec<_> = self.kinds().map(|(tier, kind)| (key(tier, "kind"), kind.name().to_owned())).into();
        if self.mq.kind == TierKind::Kafka {
            agreed.push((key("mq", "topic"), self.mq.topic.clone()));
        }
        if self.mq.kind == TierKind::S3 {
            agreed.push((key("mq", "url"), self.for_log().url));
        }
        if self.hot.urls.len() > 1 {
            agreed.push((key("hot", "urls"), self.hot.urls.join(", ")));
        }
        for (tier, kind, settings) in
            [("kv", self.kv.kind, &self.kv.redis), ("cache", self.cache.kind, &self.cache.redis)]
        {
            if kind == TierKind::Redis {
                agreed.push((key(&format!("{tier}.redis"), "prefix"), settings.prefix.clone()));
            }
        }
        agreed
    }

    /// The first wrong key, if any.
    pub fn complaint(&self) -> Option<TierComplaint> {
        let Self { mq, kv, hot, cache, cold, .. } = self;
        let tiers = [
            ("mq", mq.kind, &[TierKind::Kafka][..], "brokers", mq.brokers.is_empty(), "[\"host:9092\"]"),
            ("kv", kv.kind, &[TierKind::Redis], "urls", kv.urls.is_empty(), "[\"redis://host:6379\"]"),
            (
                "hot",
                hot.kind,
                &[TierKind::Mysql],
                if hot.urls.is_empty() { "url" } else { "urls" },
                hot.for_mysql().next().is_none(),
                "\"mysql://user@host:3306/database\"",
            ),
            ("cache", cache.kind, &[TierKind::Redis], "urls", cache.urls.is_empty(), "[\"redis://host:6379\"]"),
            (
                "cold",
                cold.kind,
                &COLD_SERVICES,
                "url",
                cold.url.is_empty(),
                "\"s3://bucket/folder\" or \"http://host:port\"",
            ),
        ];
        for (tier, kind, services, key, is_empty, example) in tiers {
            let name = services.iter().map(|service| service.name()).collect::<Vec<_>>().join(" or ");
            let complaint = match kind {
                TierKind::Embedded if is_empty => continue,
                TierKind::S3 if tier == "mq" => continue,
                TierKind::Embedded => (tier, key, format!("is for kind = \"{name}\", but the kind is \"embedded\"")),
                _ if !services.contains(&kind) => {
                    let more = if tier == "mq" { " or s3" } else { "" };
                    (
                        tier,
                        "kind",
                        format!("'{}' is not for {tier}, which can be embedded or {name}{more}", kind.name()),
                    )
                }
                // Reported at `kind`, which the user has set; `{key}` itself is only in the defaults.
                _ if is_empty => (tier, "kind", format!("kind = \"{}\" also needs {key} = {example}", kind.name())),
                _ => continue,
            };
            return Some(complaint);
        }
        if mq.kind == TierKind::Kafka
            && let Some((key, reason)) = mq.for_kafka().complaint()
        {
            return Some(("mq", key, reason.to_owned()));
        }
        if !cold.index.is_empty() && cold.kind != TierKind::Hbase {
            let reason = match cold.kind {
                TierKind::Elasticsearch => {
                    "is for kind = \"hbase\"; Elasticsearch itself always has the documents".to_owned()
                }
                kind => format!("is for kind = \"hbase\", but the kind is \"{}\"", kind.name()),
            };
            return Some(("cold", "index", reason));
        }
        if kv.kind == TierKind::Redis && cache.kind == TierKind::Redis && kv.redis.prefix == cache.redis.prefix {
            return Some(("cache", "redis", "has the same prefix as [tiers.kv.redis]; each needs its own".to_owned()));
        }
        self.conflict()
    }

    /// Of keys that are each right by themselves.
    fn conflict(&self) -> Option<TierComplaint> {
        let Self { mq, kv, hot, cold, .. } = self;
        let (is_s3, has_url) = (mq.kind == TierKind::S3, !mq.url.is_empty());
        let conflicts = [
            (has_url && !is_s3, "mq", "url", "is for kind = \"s3\""),
            (has_url && BucketAddress::parse(&mq.url).is_none(), "mq", "url", s3_address::NEEDED),
            (is_s3 && !mq.brokers.is_empty(), "mq", "brokers", "is for kind = \"kafka\", but the kind is \"s3\""),
            (
                is_s3 && cold.kind == TierKind::Embedded,
                "mq",
                "kind",
                "history would be lost with a machine; set [tiers.cold] kind = \"s3\", too",
            ),
            (
                is_s3 && !has_url && cold.kind != TierKind::S3,
                "mq",
                "kind",
                "also needs url = \"s3://bucket/folder\", since cold has no bucket",
            ),
            (is_s3 && kv.kind != TierKind::Embedded, "kv", "kind", "must be \"embedded\" while mq is in a bucket"),
            (!(1..=1_000).contains(&mq.write_interval.0), "mq", "write_interval", "between \"1ms\" and \"1s\""),
            (!hot.url.is_empty() && !hot.urls.is_empty(), "hot", "urls", "takes the place of url; remove one of them"),
            (BTreeSet::from_iter(&hot.urls).len() < hot.urls.len(), "hot", "urls", "names a database twice"),
            (hot.urls.contains(&String::new()), "hot", "urls", "has an empty entry"),
        ];
        conflicts.into_iter().find_map(|(applies, tier, key, reason)| applies.then(|| (tier, key, reason.to_owned())))
    }
}
