//! Fetches Avro schemas by their ids from a registry with Confluent's API.
//!
//! Invariant: a schema counts as missing only if the registry itself says so, some seconds after the message. Any other failure is worth a retry.

use std::time::Duration;

use holdfast_runtime::clock::instant;
use holdfast_runtime::http_client::{Trust, reqwest_builder};
use reqwest::redirect::Policy;
use reqwest::{Client, Url};
use serde::Deserialize;

use super::decode::{MessageDecoder, TopicMessage};
use super::kafka_settings::TopicSettings;
use crate::settings::Settings;

const MOST_BYTES: usize = 1 << 20;
const MOST_REFERENCES: usize = 32;
const SCHEMA_NOT_FOUND: u32 = 40403;
/// A registry's replica may lack a new schema for so long.
const REPLICA_LAG_MS: i64 = 5_000;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub struct SchemaRegistry {
    client: Client,
    url: Url,
    login: Option<(String, String)>,
}

#[derive(Default, Deserialize)]
struct Answer {
    schema: Option<String>,
    references: Option<Vec<Reference>>,
    error_code: Option<u32>,
}

#[derive(Deserialize)]
struct Reference {
    subject: String,
    version: i64,
}

impl SchemaRegistry {
    /// `None`: the source has none.
    pub fn new(kafka: &TopicSettings, settings: &Settings) -> Result<Option<Self>, String> {
        let Some(mut url) = kafka.registry_url()? else { return Ok(None) };
        let password = kafka.registry_password.as_ref().map(|it| it.reveal(&kafka.folder)).transpose();
        let password = password.map_err(|error| format!("registry_password: {error}"))?;
        let login = password.map(|password| (url.username().to_owned(), password));
        url.set_username("").map_err(|()| "registry: it has no host")?;
        let builder =
            reqwest_builder(Trust::in_system(Some(url.scheme()))).map_err(|error| format!("registry: {error}"))?;
        let client = builder.timeout(settings.answer.duration()).redirect(Policy::none()).no_proxy().build();
        Ok(Some(Self { client: client.map_err(|error| format!("registry: {error}"))?, url, login }))
    }

    /// Gives the decoder the schemas that this message needs.
    pub async fn supply(
        &self,
        decoder: &mut MessageDecoder,
        message: &TopicMessage,
        now_ms: i64,
    ) -> Result<(), String> {
        let wait_ms = (message.at_ms.saturating_sub(now_ms - REPLICA_LAG_MS)).clamp(0, REPLICA_LAG_MS);
        let deadline = instant() + Duration::from_millis(wait_ms.unsigned_abs());
        while let Some(id) = decoder.lacks(message) {
            let schema = self.fetch(id).await;
            let schema =
                schema.map_err(|error| format!("the registry {} does not give schema {id}: {error:#}", self.url))?;
            if !schema.is_empty() {
                decoder.add_schema(id, &schema, message);
            } else if instant() < deadline {
                tokio::time::sleep(RETRY_PAUSE).await;
            } else {
                decoder.add_missing_schema(id, now_ms - REPLICA_LAG_MS, message);
            }
        }
        Ok(())
    }

    /// With the schemas that it refers to. Empty: there is no such schema.
    async fn fetch(&self, id: u32) -> anyhow::Result<Vec<String>> {
        // A registry would refuse the request itself, at each retry.
        if i32::try_from(id).is_err() {
            return Ok(Vec::new());
        }
        let Answer { schema, references, .. } = self.get(&["schemas", "ids", &id.to_string()]).await?;
        let (mut texts, mut references) = (Vec::from_iter(schema), references.unwrap_or_default());
        while let Some(Reference { subject, version }) = references.pop() {
            let answer = self.get(&["subjects", &subject, "versions", &version.to_string()]).await?;
            texts.push(answer.schema.unwrap_or_default());
            references.extend(answer.references.unwrap_or_default());
            anyhow::ensure!(texts.len() + references.len() <= MOST_REFERENCES, "it refers to too many others");
        }
        Ok(texts)
    }

    async fn get(&self, path: &[&str]) -> anyhow::Result<Answer> {
        let mut url = self.url.clone();
        url.path_segments_mut().expect("it is of HTTP").pop_if_empty().extend(path);
        let mut request = self.client.get(url);
        if let Some((user, password)) = &self.login {
            request = request.basic_auth(user, Some(password));
        }
        let (mut response, mut body) = (request.send().await.map_err(reqwest::Error::without_url)?, Vec::new());
        while let Some(chunk) = response.chunk().await? {
            anyhow::ensure!(body.len() + chunk.len() <= MOST_BYTES, "its answer has more than {MOST_BYTES} bytes");
            body.extend_from_slice(&chunk);
        }
        match serde_json::from_slice(&body).unwrap_or_default() {
            answer @ (Answer { schema: Some(_), .. } | Answer { error_code: Some(SCHEMA_NOT_FOUND), .. }) => Ok(answer),
            _ => {
                anyhow::bail!("it answers {} without one; check `registry` and `registry_password`", response.status())
            }
        }
    }
}
