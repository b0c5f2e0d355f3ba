//! The stored forms of the catalog. Releases up to 0.3.0 added their fields behind the earlier ones. Later fields are sections.
//!
//! Invariant: every earlier form is read. Sections are written only once the cluster version has them.

use bytes::Bytes;
use holdfast_model::cluster_id::ClusterId;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::format::sections::{SectionTag, Sections};
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::push_history::PushHistory;

use super::ClusterCatalog;

const WHAT: &str = "catalog";
const CLUSTER_VERSION: SectionTag<ClusterVersion> = SectionTag::required(1);
const CLUSTER_ID: SectionTag<Option<ClusterId>> = SectionTag::required(50);
const PUSH_HISTORY: SectionTag<PushHistory> = SectionTag::required(40);

pub fn encode(catalog: &ClusterCatalog) -> Bytes {
    let fields =
        (catalog, &catalog.deleted_keys, &catalog.tables_since, &catalog.pushed_rows, &catalog.definition_text);
    Bytes::from(match &catalog.store {
        store if catalog.cluster_version.has_sections() => {
            let mut sections = Sections::default();
            sections.put(CLUSTER_VERSION, &catalog.cluster_version);
            sections.put(CLUSTER_ID, &catalog.cluster_id);
            sections.put(PUSH_HISTORY, &catalog.push_history);
            codec::encode(&(fields, store, &catalog.first_rows, sections))
        }
        store if !catalog.first_rows.is_empty() => codec::encode(&(fields, store, &catalog.first_rows)),
        Some(store) => codec::encode(&(fields, store)),
        None => codec::encode(&fields),
    })
}

pub fn decode(bytes: &[u8]) -> Result<ClusterCatalog, CodecError> {
    let of = |(catalog, deleted_keys, tables_since, pushed_rows, definition_text)| ClusterCatalog {
        deleted_keys,
        tables_since,
        pushed_rows,
        definition_text,
        ..catalog
    };
    if let Ok((fields, store, first_rows, mut sections)) = codec::decode::<(_, _, _, Sections)>(WHAT, bytes) {
        let cluster_version = sections.take(CLUSTER_VERSION)?;
        let cluster_id = sections.take(CLUSTER_ID)?;
        let push_history = sections.take(PUSH_HISTORY)?;
        sections.finish()?;
        return Ok(ClusterCatalog { store, first_rows, cluster_version, cluster_id, push_history, ..of(fields) });
    }
    if let Ok((fields, store, first_rows)) = codec::decode(WHAT, bytes) {
        return Ok(ClusterCatalog { store, first_rows, ..of(fields) });
    }
    if let Ok((fields, store)) = codec::decode(WHAT, bytes) {
        return Ok(ClusterCatalog { store: Some(store), ..of(fields) });
    }
    if let Ok(fields) = codec::decode(WHAT, bytes) {
        return Ok(of(fields));
    }
    if let Ok((catalog, deleted_keys, tables_since, pushed_rows)) = codec::decode(WHAT, bytes) {
        return Ok(ClusterCatalog { deleted_keys, tables_since, pushed_rows, ..catalog });
    }
    if let Ok((catalog, deleted_keys, tables_since)) = codec::decode(WHAT, bytes) {
        return Ok(ClusterCatalog { deleted_keys, tables_since, ..catalog });
    }
    match codec::decode(WHAT, bytes) {
        Ok((catalog, deleted_keys)) => Ok(ClusterCatalog { deleted_keys, ..catalog }),
        Err(_) => codec::decode(WHAT, bytes),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_model::first_rows::FirstRows;
    use holdfast_model::id::{PartitionId, SourceId};
    use holdfast_model::position::{Position, Span};
    use holdfast_model::store_claim::{StoreClaim, StoreOrigin};
    use holdfast_model::task::NodeName;

    use super::*;
    use crate::catalog::command::{CatalogChange, Command};

    #[test]
    fn i14_a_partitions_first_rows_stay_the_first_and_are_stored_with_or_without_a_store() {
        let rows =
            |request| FirstRows { source: SourceId::Request(request), span: Span::new(Position(0), Position(3)) };
        let claim = StoreClaim { node: NodeName::new("a"), id: 7, origin: StoreOrigin::New, is_replaceable: false };
        for store in [None, Some(claim)] {
            let mut catalog = ClusterCatalog { store, ..ClusterCatalog::default() };
            for request in [1, 2] {
                assert_eq!(ClusterCatalog::decode(&catalog.encode()).as_ref(), Ok(&catalog));
                let change = CatalogChange::SaveFirstRows([(PartitionId(5), rows(request))].into());
                catalog.apply(Command { at_ms: 0, change });
            }
            assert_eq!(*catalog.first_rows(), [(PartitionId(5), rows(1))].into());
        }
    }
}
