//! Who sent an HTTP request, for the role that answers it.
//!
//! Invariant: without a restriction the caller may see everything; a role that cannot keep a restriction refuses the
//! request. Narrowing never adds a key.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};

use holdfast_model::id::{Key, KeyValue};
use holdfast_model::zone::Tz;
use serde::{Deserialize, Serialize};

/// A request's sender, as its token says; travels in the request's extensions. Equal callers get equal answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// Whose limits count: a hash of the configured token, or of a signed token's subject. `None`: there are no tokens.
    pub tenant: Option<u64>,
    /// The token's name or subject; not secret.
    pub name: String,
    /// The only partition-key values that the caller may see.
    pub only: Option<KeySet>,
    /// May it see what others do?
    pub is_operator: bool,
    /// May it see rows of tables, beside results?
    pub sees_rows: bool,
    /// The zone of its clocks.
    #[serde(with = "zone_name")]
    pub timezone: Option<Tz>,
    /// The only things that it may read. Release 0.2.1 reads stored and sent callers, so they have no list: the node that has the
    /// token must check it, and never leave that to another.
    #[serde(skip)]
    pub list: Option<Arc<ReadList>>,
}

/// The names of all that a token may read. Case does not matter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReadList {
    pub dashboards: Vec<String>,
    pub metrics: Vec<String>,
    pub views: Vec<String>,
    /// For requests, and not for SQL.
    pub measures: Vec<String>,
    /// By which those measures may be grouped and filtered.
    pub columns: Vec<String>,
}

/// Follows no pointer for a single merchant: with many of them, each is a cache miss in every query.
impl Hash for Caller {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.tenant.hash(state);
        self.only.as_ref().map(|only| only.sole_int.ok_or(&only.keys)).hash(state);
    }
}

mod zone_name {
    use holdfast_model::zone::Tz;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(zone: &Option<Tz>, serializer: S) -> Result<S::Ok, S::Error> {
        zone.map(|zone| zone.name()).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Tz>, D::Error> {
        Option::<String>::deserialize(deserializer)?.map(|name| name.parse().map_err(D::Error::custom)).transpose()
    }
}

/// The address that a request without a token, or an operator's command, comes from, behind trusted proxies; travels in the request's extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientAddress(pub core::net::IpAddr);

/// A partition key in the configuration, a token or a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "a partition key is a whole number or a text")]
pub enum KeySetting {
    Int(i64),
    Text(String),
}

/// Partition keys, sorted. `"42"` and `42` are one key, the number: JavaScript has to write large numbers as texts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Arc<[Key]>", into = "Arc<[Key]>")]
pub struct KeySet {
    keys: Arc<[Key]>,
    sole_int: Option<i64>,
}

static LOCAL: LazyLock<Arc<Caller>> = LazyLock::new(|| {
    let name = "local".into();
    Arc::new(Caller { tenant: None, name, only: None, is_operator: true, sees_rows: true, timezone: None, list: None })
});

impl Caller {
    /// Everybody, if there are no tokens. Then only programs of this machine can ask.
    pub fn local() -> Arc<Self> {
        LOCAL.clone()
    }

    /// The same caller, seeing only those of `keys` that it may see.
    pub fn narrowed(&self, keys: &KeySet) -> Self {
        let allowed = keys.keys().iter().filter(|key| self.may_see(key));
        Self { only: Some(allowed.cloned().collect::<Arc<_>>().into()), ..self.clone() }
    }

    pub fn may_see(&self, key: &Key) -> bool {
        self.only.as_ref().is_none_or(|only| only.keys.binary_search(key).is_ok())
    }

    /// May it be told what services and other nodes have said, with their addresses? An answer for some keys goes to their merchant,
    /// whoever asks.
    pub fn sees_foreign_text(&self) -> bool {
        self.is_operator && self.only.is_none()
    }

    pub fn has_list(&self) -> bool {
        self.list.is_some()
    }

    pub fn may_read_dashboard(&self, name: &str) -> bool {
        self.list.as_ref().is_none_or(|list| is_among(name, &list.dashboards))
    }

    pub fn may_read_metric(&self, name: &str) -> bool {
        self.list.as_ref().is_none_or(|list| is_among(name, &list.metrics))
    }

    /// By its list alone. Its keys and scopes may still keep it out.
    pub fn may_read_view(&self, name: &str) -> bool {
        self.list.as_ref().is_none_or(|list| is_among(name, &list.views))
    }

    pub fn lists_measure(&self, name: &str) -> bool {
        self.list.as_ref().is_some_and(|list| is_among(name, &list.measures))
    }

    pub fn lists_column(&self, name: &str) -> bool {
        self.list.as_ref().is_some_and(|list| is_among(name, &list.columns))
    }

    /// For the queries of a dashboard that it may read. The operator has chosen what they show, so only its keys restrict them.
    pub fn for_dashboard(&self) -> Self {
        Self { list: None, sees_rows: true, ..self.clone() }
    }

    /// May it see what `other` has asked? One subject may have tokens for different merchants, and with different lists.
    pub fn sees_queries_of(&self, other: &Self) -> bool {
        let has_their_keys = match &other.only {
            Some(theirs) => theirs.keys().iter().all(|key| self.may_see(key)),
            None => self.only.is_none(),
        };
        let has_their_list = self.list.is_none() || self.list == other.list;
        self.is_operator || (self.tenant == other.tenant && has_their_keys && has_their_list)
    }
}

fn is_among(name: &str, names: &[String]) -> bool {
    names.iter().any(|listed| listed.eq_ignore_ascii_case(name))
}

impl KeySet {
    pub fn new<'a>(written: impl IntoIterator<Item = &'a KeySetting>) -> Self {
        let key = |written: &KeySetting| match written {
            KeySetting::Int(value) => Key::int(*value),
            KeySetting::Text(text) => match text.parse::<i64>() {
                // "007" is another key than "7".
                Ok(value) if value.to_string() == *text => Key::int(value),
                _ => Key::text(text),
            },
        };
        let mut keys: Vec<Key> = written.into_iter().map(key).collect();
        keys.sort_unstable();
        keys.dedup();
        Arc::<[Key]>::from(keys).into()
    }

    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Its key, if it has one whole number and no more.
    pub fn sole_int(&self) -> Option<i64> {
        self.sole_int
    }
}

impl From<Arc<[Key]>> for KeySet {
    fn from(keys: Arc<[Key]>) -> Self {
        let sole_int = match keys.first().map(Key::value) {
            Some(KeyValue::Int(value)) if keys.len() == 1 => Some(value),
            _ => None,
        };
        Self { keys, sole_int }
    }
}

impl From<KeySet> for Arc<[Key]> {
    fn from(set: KeySet) -> Self {
        set.keys
    }
}

impl fmt::Display for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.keys.iter().map(Key::to_string).collect::<Vec<_>>().join(", "))
    }
}

#[doc(hidden)]
impl Caller {
    /// With a token for these keys, or for all.
    pub fn for_tests(tenant: u64, keys: Option<&[i64]>) -> Self {
        let only = keys.map(|keys| KeySet::new(&keys.iter().copied().map(KeySetting::Int).collect::<Vec<_>>()));
        let (tenant, name) = (Some(tenant), "shop".into());
        Self { tenant, name, only, is_operator: false, sees_rows: false, timezone: None, list: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(keys: &[&str]) -> KeySet {
        KeySet::new(&keys.iter().map(|key| KeySetting::Text((*key).into())).collect::<Vec<_>>())
    }

    #[test]
    fn a_request_narrows_what_its_token_may_see_and_never_widens_it() {
        let seen = |token, asked| Caller::for_tests(1, token).narrowed(&texts(asked)).only.map(|only| only.to_string());
        assert_eq!(seen(None, &["7", "7", "3"]).as_deref(), Some("3, 7"));
        assert_eq!(seen(Some(&[3, 4]), &["7", "3", "03", "+4"]).as_deref(), Some("3"));
        assert_eq!(seen(Some(&[]), &["7"]).as_deref(), Some(""));
        assert_eq!(seen(None, &[]).as_deref(), Some(""));
    }

    #[test]
    fn one_subject_sees_no_queries_that_it_made_with_a_token_for_other_merchants() {
        let chain = Caller::for_tests(1, Some(&[3, 4]));
        assert!(chain.sees_queries_of(&Caller::for_tests(1, Some(&[3]))));
        for other in [Caller::for_tests(1, Some(&[3, 5])), Caller::for_tests(1, None), Caller::for_tests(2, Some(&[3]))]
        {
            assert!(!chain.sees_queries_of(&other), "{other:?}");
        }
    }

    fn seller() -> Caller {
        let list = ReadList { dashboards: vec!["Sales".into()], ..ReadList::default() };
        Caller { list: Some(Arc::new(list)), ..Caller::for_tests(1, Some(&[3])) }
    }

    #[test]
    fn a_list_allows_a_name_only_for_its_own_kind_and_hides_the_queries_of_its_dashboards() {
        let (seller, own) = (seller(), seller().for_dashboard());
        assert!(
            seller.may_read_dashboard("sales") && !seller.may_read_metric("sales") && !seller.may_read_view("sales")
        );
        assert!(own.may_read_metric("sales") && own.sees_rows && own.only == seller.only);
        assert!(seller.sees_queries_of(&seller) && !seller.sees_queries_of(&own));
    }

    #[test]
    fn a_caller_is_stored_as_before_there_were_lists() {
        let released = (Some(1u64), "shop", seller().only, false, false, None::<String>);
        let bytes = holdfast_model::codec::to_bytes(&released);
        assert_eq!(holdfast_model::codec::to_bytes(&seller()), bytes);
        assert_eq!(holdfast_model::codec::from_bytes("caller", &bytes), Ok(Caller::for_tests(1, Some(&[3]))));
    }
}
