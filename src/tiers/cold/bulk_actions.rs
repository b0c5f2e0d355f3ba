//! Many changes of documents in one request to Elasticsearch, and what its answer says of each. Pure.
//!
//! Each change has a version. The server refuses one that is older than the document, or than its removal.
//!
//! Invariant: what the server did not do is found in its answer: it is either sent again or an error.

use serde::Deserialize;
use serde_json::Value;

/// The answer's parts that are read.
pub const ANSWERED: &str =
    "errors,items.*.status,items.*.error.type,items.*.error.reason,items.*.error.caused_by.reason";

/// Changes as lines of JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BulkActions {
    pub body: Vec<u8>,
    /// Where each change ends.
    ends: Vec<usize>,
}

/// What a request has achieved.
#[derive(Debug, PartialEq, Eq)]
pub struct BulkOutcome {
    /// The server had no time for these.
    pub again: BulkActions,
    /// Why they have to wait.
    pub busy: Option<String>,
    /// The first change that failed permanently, and how many others did.
    pub refused: Option<(String, usize)>,
}

#[derive(Deserialize)]
struct Head {
    errors: bool,
}

#[derive(Deserialize)]
struct BulkAnswer {
    items: Vec<ItemAnswer>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ItemAnswer {
    Index(ItemStatus),
    Delete(ItemStatus),
}

#[derive(Deserialize)]
struct ItemStatus {
    status: u16,
    error: Option<ItemError>,
}

#[derive(Deserialize)]
struct ItemError {
    #[serde(rename = "type", default)]
    kind: String,
    #[serde(default)]
    reason: String,
    caused_by: Option<Cause>,
}

#[derive(Deserialize)]
struct Cause {
    #[serde(default)]
    reason: String,
}

impl BulkActions {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Begins a change: `index` or `delete`. The caller adds a document to `body`, if there is one, and calls `end`.
    pub fn begin(&mut self, action: &str, (index, id): (&str, &str), version: u64) {
        // Names of indices and ids have nothing to escape.
        let parts = ["{\"", action, "\":{\"_index\":\"", index, "\",\"_id\":\"", id, "\",\"version\":"];
        parts.iter().for_each(|part| self.body.extend_from_slice(part.as_bytes()));
        self.body.extend_from_slice(itoa::Buffer::new().format(version).as_bytes());
        // The same version again is the same change: its sender did not hear the answer, or another has taken over from it.
        self.body.extend_from_slice(b",\"version_type\":\"external_gte\"}}\n");
    }

    pub fn end(&mut self) {
        self.ends.push(self.body.len());
    }

    fn change(&self, number: usize) -> &[u8] {
        let start = if number == 0 { 0 } else { self.ends[number - 1] };
        &self.body[start..self.ends[number]]
    }

    /// Index and id of a change.
    fn place(&self, number: usize) -> String {
        let line = self.change(number).split(|byte| *byte == b'\n').next().unwrap_or_default();
        let action: Value = serde_json::from_slice(line).unwrap_or_default();
        let action = action.get("index").or_else(|| action.get("delete"));
        let part = |name| action.and_then(|action| action.get(name)?.as_str()).unwrap_or_default();
        format!("{}/{}", part("_index"), part("_id"))
    }

    /// Reads the answer to these changes.
    pub fn outcome(&self, answer: &[u8]) -> Result<BulkOutcome, serde_json::Error> {
        let mut outcome = BulkOutcome { again: Self::default(), busy: None, refused: None };
        if !serde_json::from_slice::<Head>(answer)?.errors {
            return Ok(outcome);
        }
        let answer: BulkAnswer = serde_json::from_slice(answer)?;
        if answer.items.len() != self.len() {
            return Err(serde::de::Error::custom(format!("{} answers to {} changes", answer.items.len(), self.len())));
        }
        for (number, item) in answer.items.into_iter().enumerate() {
            let (ItemAnswer::Index(item) | ItemAnswer::Delete(item)) = &item;
            // Without an error, 404 is the removal of a document that is not there.
            let Some(error) = &item.error else { continue };
            let cause = error.caused_by.as_ref().map(|cause| format!(": {}", cause.reason)).unwrap_or_default();
            let reason = format!("{} ({} {})", error.reason, item.status, error.kind) + &cause;
            if matches!(item.status, 429 | 503) {
                outcome.again.body.extend_from_slice(self.change(number));
                outcome.again.end();
                outcome.busy.get_or_insert(reason);
                continue;
            }
            match &mut outcome.refused {
                Some((_, others)) => *others += 1,
                None => outcome.refused = Some((format!("{}: {reason}", self.place(number)), 0)),
            }
        }
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(count: usize) -> BulkActions {
        let mut actions = BulkActions::default();
        for number in 0..count {
            actions.begin("index", ("gmv-2026.11", &number.to_string()), 7);
            actions.body.extend_from_slice(format!("{{\"n\":{number}}}\n").as_bytes());
            actions.end();
        }
        actions
    }

    #[test]
    fn only_changes_that_the_server_had_no_time_for_are_sent_again() {
        let actions = changes(5);
        let answer = r#"{"errors":true,"items":[{"index":{"status":201}},
            {"index":{"status":429,"error":{"type":"rejected","reason":"queue is full"}}},
            {"index":{"status":400,"error":{"type":"mapper_parsing_exception","reason":"failed to parse field [gmv]",
                "caused_by":{"reason":"not a number"}}}},
            {"index":{"status":409,"error":{"type":"version_conflict_engine_exception","reason":"newer"}}},
            {"index":{"status":503,"error":{"type":"unavailable_shards_exception","reason":"moving"}}}]}"#;
        let outcome = actions.outcome(answer.as_bytes()).expect("an answer");
        let sent: Vec<&[u8]> = (0..outcome.again.len()).map(|number| outcome.again.change(number)).collect();
        assert_eq!(sent, [actions.change(1), actions.change(4)]);
        assert_eq!(outcome.busy.as_deref(), Some("queue is full (429 rejected)"));
        let (refused, others) = outcome.refused.expect("two failed");
        assert_eq!(others, 1);
        let expected = "gmv-2026.11/2: failed to parse field [gmv] (400 mapper_parsing_exception): not a number";
        assert_eq!(refused, expected);
    }

    #[test]
    fn an_answer_that_leaves_changes_out_is_an_error() {
        let actions = changes(2);
        assert!(actions.outcome(br#"{"errors":true,"items":[{"delete":{"status":404}}]}"#).is_err());
        assert!(actions.outcome(b"{}").is_err());
        let missing =
            actions.outcome(br#"{"errors":true,"items":[{"delete":{"status":404}},{"index":{"status":200}}]}"#);
        assert_eq!(missing.expect("an answer").refused, None, "what should go was not there");
    }
}
