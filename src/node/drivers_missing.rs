//! Takes the place of `drivers` in a build without them.
//!
//! Invariant: a tier on Kafka, Redis or MySQL is refused, and never embedded instead.

use std::sync::Arc;

use futures::stream::BoxStream;
use holdfast_config::TierKind;
use holdfast_tiers::MissingDriver;
use holdfast_tiers::ownership::Ownership;
use holdfast_tiers::replicas::Replicas;
use thiserror::Error;

use super::external::{AdapterDeps, Externals, ServiceUsage};

pub use self::{NoDriver as Driver, NoDriverError as DriverError};

#[derive(Debug, Error)]
#[error("[tiers.{tier}] kind: {missing}")]
pub struct NoDriverError {
    tier: &'static str,
    missing: MissingDriver,
}

impl NoDriverError {
    pub fn is_config(&self) -> bool {
        true
    }

    pub fn is_retryable(&self) -> bool {
        false
    }
}

pub enum NoDriver {}

pub fn open(deps: &AdapterDeps<'_>, _: &mut Externals) -> Result<(), DriverError> {
    deps.config.tiers.kinds().into_iter().try_for_each(|(tier, kind)| {
        let service = match kind {
            TierKind::Kafka => "Kafka",
            TierKind::Redis => "Redis",
            TierKind::Mysql => "MySQL",
            TierKind::Embedded | TierKind::S3 | TierKind::Elasticsearch | TierKind::Hbase => return Ok(()),
        };
        Err(NoDriverError { tier, missing: MissingDriver(service) })
    })
}

impl NoDriver {
    pub async fn check(&self) -> Result<Vec<String>, DriverError> {
        match *self {}
    }

    pub async fn id(&self) -> Option<String> {
        match *self {}
    }

    pub async fn topic_id(&self) -> Option<u64> {
        match *self {}
    }

    pub fn ownership(&self) -> &Arc<Ownership> {
        match *self {}
    }

    pub async fn stamp(&self) -> Result<(), DriverError> {
        match *self {}
    }

    pub async fn replicas(&self) -> Replicas {
        match *self {}
    }

    pub fn probe_primaries(&self) -> Option<BoxStream<'static, Vec<(String, bool)>>> {
        match *self {}
    }

    pub(super) async fn measure(&self) -> Result<ServiceUsage, DriverError> {
        match *self {}
    }
}
