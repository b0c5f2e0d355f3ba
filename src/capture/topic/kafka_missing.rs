//! Takes the place of `kafka` in a build without drivers.
//!
//! Invariant: no client can be made.

use holdfast_tiers::MissingDriver;

use super::fetched::{FetchedMessages, LaneOffsets};
use super::kafka_settings::TopicSettings;
use super::progress::TopicExtent;
use crate::settings::Settings;

pub use self::NoTopicClient as TopicClient;

pub enum NoTopicClient {}

impl NoTopicClient {
    pub fn new(_url: &str, _: &TopicSettings, _: &Settings) -> Result<Self, String> {
        Err(MissingDriver("Kafka").to_string())
    }

    pub async fn topics(&self) -> Result<Vec<String>, String> {
        match *self {}
    }

    pub async fn extent(&self, _topic: &str) -> Result<Result<TopicExtent, String>, String> {
        match *self {}
    }

    pub async fn assign(&self, _: LaneOffsets) -> Result<(), String> {
        match *self {}
    }

    pub async fn fetch(&self) -> Result<FetchedMessages, String> {
        match *self {}
    }
}
