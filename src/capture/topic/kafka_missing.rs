//! Takes the place of `kafka` in a build without drivers.
//!
//! Invariant: no client can be made.

use holdfast_tiers::MissingDriver;

use super::decode::TopicMessage;
use super::fetched::{FetchedMessages, LaneOffsets, TopicExtent};
use super::kafka_settings::TopicSettings;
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

    pub async fn messages_from(
        &self,
        _topic: &str,
        _partition: i32,
        _offset: u64,
        _most: usize,
    ) -> Result<Vec<TopicMessage>, String> {
        match *self {}
    }

    pub async fn fetch(&self) -> Result<FetchedMessages, String> {
        match *self {}
    }
}
