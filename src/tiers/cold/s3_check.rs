//! Tries out whether a bucket does what the cold tier relies on.
//!
//! Invariant: a store is refused only for an answer that it gave. A failure that may pass is retried.

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error as StoreError, ObjectStore, ObjectStoreExt, PutMode};

use super::s3::S3Error;
use super::s3_address::BucketProvider;

const FIRST: &[u8] = b"first";

fn failed(error: StoreError) -> S3Error {
    let text = error.to_string();
    let says = |words: &[&str]| words.iter().any(|word| text.contains(word));
    if says(&["SecondLevelDomainForbidden", "PathStyleDomainForbidden", "PathStyleRequestNotAllowed"]) {
        let reason = "the service takes the bucket's name only as part of the host; set it to true".to_owned();
        return S3Error::Setting { key: "s3.virtual_hosted", reason };
    }
    match error {
        StoreError::Generic { .. } => S3Error::Away(text),
        StoreError::PermissionDenied { .. } | StoreError::Unauthenticated { .. } => {
            S3Error::Store(format!("{text}; check the keys in [tiers.cold.s3], and their rights"))
        }
        _ => S3Error::Store(text),
    }
}

fn failed_condition(error: StoreError) -> S3Error {
    let text = error.to_string();
    match ["NotImplemented", "Not Implemented", "NotSupported"].iter().any(|word| text.contains(word)) {
        true => S3Error::Unconditional,
        false => failed(error),
    }
}

/// Writes, reads, lists and removes an object of its own. Gives advice.
pub async fn check(store: &dyn ObjectStore, provider: BucketProvider) -> Result<Vec<String>, S3Error> {
    let name = getrandom::u64().map_err(|error| S3Error::Store(error.to_string()))?;
    let folder = Path::from(format!("condition-{name:016x}"));
    let path = folder.clone().join("object");
    let put = store.put_opts(&path, Bytes::from_static(FIRST).into(), PutMode::Create.into()).await;
    let version = put.map_err(failed_condition)?.version;
    let tried = try_out(store, &folder, &path).await;
    let removed = store.delete(&path).await;
    tried?;
    removed.map_err(failed)?;
    match store.get(&path).await {
        Err(StoreError::NotFound { source, .. }) if source.to_string().contains(provider.absence()) => {}
        Err(StoreError::NotFound { .. }) => return Err(S3Error::Unfit("does not say NoSuchKey of a missing object")),
        Err(error) => return Err(failed(error)),
        Ok(_) => return Err(S3Error::Unfit("still gives an object that was removed")),
    }
    let advice = "the bucket keeps versions: replaced files stay and are billed, and so do the rows of deleted keys; add a lifecycle rule \
                  that removes noncurrent versions and expired delete markers";
    // Google gives every object a version, also where it keeps no earlier ones.
    let keeps_versions = provider != BucketProvider::Google && version.is_some_and(|version| version != "null");
    Ok(keeps_versions.then(|| advice.to_owned()).into_iter().collect())
}

async fn try_out(store: &dyn ObjectStore, folder: &Path, path: &Path) -> Result<(), S3Error> {
    match store.put_opts(path, Bytes::from_static(b"other").into(), PutMode::Create.into()).await {
        Err(StoreError::AlreadyExists { .. } | StoreError::Precondition { .. }) => {}
        Ok(_) => return Err(S3Error::Unconditional),
        Err(error) => return Err(failed_condition(error)),
    }
    match store.get_range(path, 1..3).await {
        Ok(part) if part == FIRST[1..3] => {}
        Ok(_) | Err(StoreError::NotFound { .. }) => {
            return Err(S3Error::Unfit("does not give back what was just written"));
        }
        Err(error) => return Err(failed(error)),
    }
    let listed: Vec<_> = store.list(Some(folder)).try_collect().await.map_err(failed)?;
    if listed.is_empty() { Err(S3Error::Unfit("does not list an object that was just written")) } else { Ok(()) }
}
