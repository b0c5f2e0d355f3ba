//! Checks that tables are set up for capture, and writes the statements that their owner has to run. Pure.
//!
//! The server refuses a published table's updates if it cannot publish their old rows. So careless advice would stop the shop.
//!
//! Invariant: no statement is advised after which a write fails, whatever other publications there are.

use postgres_protocol::escape::escape_identifier;

use super::catalog::{CatalogPublication, CatalogRelation, GeneratedKind, ServerCatalog, qualified};
use super::layout::TableTree;
use crate::blocking_error::BlockingError;

/// From this version on, stored generated columns can be published. All generated ones are part of a full identity.
pub const PUBLISHES_GENERATED: u32 = 18;
const STORED_COLUMNS: &str = "(publish_generated_columns = stored)";
const OWN_PUBLICATION: &str = "give the [[source]] a `publication` with a new name";

pub struct TableSetup<'a> {
    pub catalog: &'a ServerCatalog,
    pub publication: &'a str,
    pub trees: &'a [TableTree],
}

fn generated(relation: &CatalogRelation, kind: GeneratedKind) -> Option<&str> {
    relation.columns.iter().find(|column| column.generated == kind).map(|column| &*column.name)
}

impl TableSetup<'_> {
    fn relations(&self) -> impl Iterator<Item = (&TableTree, &CatalogRelation)> {
        self.trees
            .iter()
            .flat_map(move |tree| tree.relations.iter().map(move |oid| (tree, &self.catalog.relations[oid])))
    }

    fn own(&self) -> Option<&CatalogPublication> {
        self.catalog.publication(self.publication)
    }

    /// Does the log show each change of this relation's rows?
    pub fn has_changes_of(&self, relation: &CatalogRelation) -> bool {
        self.own().is_some_and(|own| self.catalog.is_published(relation, own)) && self.check_kind(relation).is_ok()
    }

    /// Does the publication name this very table, and not only its schema or its parent?
    pub fn publishes_by_name(&self, relation: &CatalogRelation) -> bool {
        self.own().is_some_and(|own| relation.listings.iter().any(|it| it.publication == own.oid && !it.is_of_schema))
    }

    /// Would the publication have it without the tables that it is a partition of?
    pub fn publishes_alone(&self, relation: &CatalogRelation) -> bool {
        let is_listed = |own: &CatalogPublication| {
            // A partition may be detached together with the one above it.
            let mut parts = self.catalog.lineage(relation).filter(|it| it.is_partition);
            own.has_all_tables || parts.any(|part| part.listings.iter().any(|it| it.publication == own.oid))
        };
        !relation.is_partition || self.own().is_none_or(is_listed)
    }

    /// Partitions, and the tables of a pattern.
    pub fn parts_without_identity(&self) -> Vec<u32> {
        let lacks_identity = |oid: &u32| {
            let relation = &self.catalog.relations[oid];
            (relation.is_partition || self.trees.len() > 1) && relation.kind == 'r' && !relation.has_full_identity
        };
        self.trees.iter().flat_map(|tree| &tree.relations).copied().filter(lacks_identity).collect()
    }

    pub fn check(&self) -> Result<(), BlockingError> {
        self.check_but_for(&[])
    }

    /// `empty`: the oids of relations that need no full identity yet, since they have no row to change.
    pub fn check_but_for(&self, empty: &[u32]) -> Result<(), BlockingError> {
        let (reasons, statements): (Vec<_>, Vec<_>) = self.steps(empty)?.into_iter().unzip();
        let Some(first) = reasons.first() else { return Ok(()) };
        // Behind a long query, an `alter table` would hold up all others.
        let remedy = format!("as the tables' owner, run `set lock_timeout = '2s'; {}`", statements.join(" "));
        Err(BlockingError::server(first, remedy))
    }

    /// What is wrong, each with its statement, in the order in which these are safe.
    fn steps(&self, empty: &[u32]) -> Result<Vec<(String, String)>, BlockingError> {
        let (name, quoted, mut steps) = (self.publication, escape_identifier(self.publication), Vec::new());
        for (tree, relation) in self.relations() {
            self.check_kind(relation).and(self.check_columns(tree, relation)).and(self.check_others(relation))?;
        }
        let can_publish_stored = self.catalog.major_version >= PUBLISHES_GENERATED;
        let has_stored = self.relations().any(|(_, it)| generated(it, GeneratedKind::Stored).is_some());
        if can_publish_stored && has_stored && self.own().is_some_and(|own| !own.has_stored_columns) {
            let reason = format!("publication {name} lacks generated columns, so updates fail under a full identity");
            steps.push((reason, format!("alter publication {quoted} set {STORED_COLUMNS};")));
        }
        let used = self.trees.iter().flat_map(|tree| &tree.relations).filter(|oid| !empty.contains(oid));
        for relation in
            used.map(|oid| &self.catalog.relations[oid]).filter(|it| it.kind == 'r' && !it.has_full_identity)
        {
            let statement = format!("alter table {} replica identity full;", qualified(&relation.name));
            steps.push((format!("{} does not log its old rows", relation.name), statement));
        }
        let unpublished = self.unpublished();
        let tables = Vec::from_iter(unpublished.iter().map(|it| format!("only {}", qualified(&it.name)))).join(", ");
        if self.own().is_none() {
            let tables = if tables.is_empty() { tables } else { format!(" for table {tables}") };
            let options = if can_publish_stored { format!(" with {STORED_COLUMNS}") } else { String::new() };
            let statement = format!("create publication {quoted}{tables}{options};");
            steps.push((format!("there is no publication {name}"), statement));
        } else if let Some(first) = unpublished.first() {
            let statement = format!("alter publication {quoted} add table {tables};");
            steps.push((format!("{} is not in publication {name}", first.name), statement));
        }
        Ok(steps)
    }

    /// Partitions are published by their root, so that later ones are, too; unless their updates would then fail.
    fn unpublished(&self) -> Vec<&CatalogRelation> {
        let mut all = Vec::new();
        for (tree, relation) in self.relations().filter(|(_, it)| it.kind == 'r' && !self.has_changes_of(it)) {
            let root = &self.catalog.relations[&tree.root];
            all.push(if relation.is_partition && !root.gives_no_identity { root } else { relation });
        }
        all.dedup_by_key(|relation| relation.name.clone());
        all
    }

    fn check_kind(&self, relation: &CatalogRelation) -> Result<(), BlockingError> {
        let (name, publication) = (&relation.name, self.publication);
        let is_filtered = |own| self.catalog.listings(relation, own).any(|it| it.has_row_filter || it.has_column_list);
        let (reason, remedy) = match self.own() {
            _ if !matches!(relation.kind, 'r' | 'p') => {
                (format!("{name} is a view or a foreign table"), "capture the tables that hold its rows")
            }
            _ if !relation.is_logged && relation.kind == 'r' => {
                (format!("{name} is unlogged"), "make it a logged table")
            }
            Some(own) if own.is_via_root => (
                format!("publication {publication} has publish_via_partition_root, which hides changes"),
                OWN_PUBLICATION,
            ),
            Some(own) if !own.has_all_changes => {
                (format!("publication {publication} does not publish all kinds of changes"), OWN_PUBLICATION)
            }
            Some(own) if is_filtered(own) => {
                let remedy = "take the table out of that publication, and run doctor again";
                (format!("publication {publication} has a row filter or a column list for {name}"), remedy)
            }
            _ => return Ok(()),
        };
        Err(BlockingError::server(reason, remedy))
    }

    fn check_columns(&self, tree: &TableTree, relation: &CatalogRelation) -> Result<(), BlockingError> {
        let name = &relation.name;
        if let Some(column) = generated(relation, GeneratedKind::Virtual) {
            let reason = format!(
                "{name}.{column} is a virtual generated column: the table's updates fail while it is published with a full identity"
            );
            return Err(BlockingError::server(reason, "make the column a stored one, or do not publish the table"));
        }
        match tree.columns(relation).find(|column| column.generated != GeneratedKind::No) {
            Some(column) if self.catalog.major_version < PUBLISHES_GENERATED => Err(BlockingError::server(
                format!("{name}.{} is a generated column, which is not logged before PostgreSQL 18", column.name),
                "capture the columns that it is computed from",
            )),
            _ => Ok(()),
        }
    }

    /// A full identity must fit all publications of the table.
    fn check_others(&self, relation: &CatalogRelation) -> Result<(), BlockingError> {
        let Self { catalog, publication, .. } = self;
        let has_stored =
            catalog.major_version >= PUBLISHES_GENERATED && generated(relation, GeneratedKind::Stored).is_some();
        for other in catalog.publications.iter().filter(|it| it.name != *publication && it.needs_identity) {
            let lack = match catalog.listings(relation, other).any(|listing| listing.has_column_list) {
                true => "has a column list for it",
                false if has_stored && !other.has_stored_columns && catalog.is_published(relation, other) => {
                    "lacks its generated columns"
                }
                false => continue,
            };
            let (name, other) = (&relation.name, &other.name);
            let reason = format!("updates of {name} fail under a full identity, since publication {other} {lack}");
            return Err(BlockingError::server(reason, "publish all columns there, or do not capture the table"));
        }
        Ok(())
    }
}
