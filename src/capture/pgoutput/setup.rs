//! Checks that tables are set up for capture, and writes the statements that their owner has to run. Pure.
//!
//! The server refuses a published table's updates if it cannot publish their old rows. So careless advice would stop the shop.
//!
//! Invariant: no statement is advised after which a write fails, whatever other publications there are.

use postgres_protocol::escape::escape_identifier;

use super::catalog::{CatalogPublication, CatalogRelation, GeneratedKind, ServerCatalog, qualified};
use super::layout::TableTree;
use crate::blocking_error::BlockingError;
use crate::kept::layout::RowKey;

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

fn check_virtual_columns(relation: &CatalogRelation) -> Result<(), BlockingError> {
    let Some(column) = generated(relation, GeneratedKind::Virtual) else { return Ok(()) };
    let name = &relation.name;
    let reason = format!(
        "{name}.{column} is a virtual generated column: the table's updates fail while it is published with a full identity"
    );
    Err(BlockingError::server(reason, "make the column a stored one, or do not publish the table"))
}

fn remedy(steps: Vec<(String, String)>) -> String {
    let statements = Vec::from_iter(steps.into_iter().map(|(_, statement)| statement)).join(" ");
    // Behind a long query, an `alter table` would hold up all others.
    format!("as the tables' owner, run `set lock_timeout = '2s'; {statements}`")
}

/// Can holdfast keep its rows, so that it needs no full identity?
fn can_be_kept(tree: &TableTree, relation: &CatalogRelation) -> bool {
    relation.has_default_identity && tree.row_key.is_ok()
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

    /// The key by which rows have to be kept. `empty`: as in `check_but_for`. They get a full identity in time if others have one.
    pub fn kept_key(&self, empty: &[u32]) -> Option<RowKey> {
        let with_rows = || {
            let oids = self.trees.iter().flat_map(|tree| &tree.relations);
            oids.map(|oid| (oid, &self.catalog.relations[oid])).filter(|(_, it)| it.kind == 'r')
        };
        let has_full = with_rows().any(|(_, it)| it.has_full_identity);
        let needs_it = with_rows().any(|(oid, it)| !(it.has_full_identity || has_full && empty.contains(oid)));
        self.trees.first()?.row_key.clone().ok().filter(|_| needs_it)
    }

    /// What it costs that rows are kept, and how to avoid that if it is safe.
    pub fn advice_on_kept_rows(&self) -> Option<String> {
        self.kept_key(&[])?;
        let (_, first) = self.relations().find(|(_, it)| it.kind == 'r' && !it.has_full_identity)?;
        // The steps for a table whose rows cannot be kept lead to a full identity, or fail if that is not safe.
        let trees = Vec::from_iter(self.trees.iter().map(|tree| TableTree { row_key: Err(""), ..tree.clone() }));
        let steps = TableSetup { trees: &trees, ..*self }.steps(&[]).ok();
        let way_out = steps.map(|steps| format!(". If it is large, avoid that: {}", remedy(steps))).unwrap_or_default();
        Some(format!(
            "{} does not log its old rows, so holdfast keeps them on its disk, and reads the table twice{way_out}",
            first.name
        ))
    }

    pub fn check(&self) -> Result<(), BlockingError> {
        self.check_but_for(&[])
    }

    /// `empty`: the oids of relations that need no full identity yet, since they have no row to change.
    pub fn check_but_for(&self, empty: &[u32]) -> Result<(), BlockingError> {
        let steps = self.steps(empty)?;
        let Some((first, _)) = steps.first().cloned() else { return Ok(()) };
        Err(BlockingError::server(first, remedy(steps)))
    }

    /// What is wrong, each with its statement, in the order in which these are safe.
    fn steps(&self, empty: &[u32]) -> Result<Vec<(String, String)>, BlockingError> {
        let (name, quoted, mut steps) = (self.publication, escape_identifier(self.publication), Vec::new());
        for (tree, relation) in self.relations() {
            self.check_kind(relation)?;
            if !can_be_kept(tree, relation) {
                check_virtual_columns(relation).and(self.check_others(relation))?;
            }
            self.check_columns(tree, relation)?;
        }
        let can_publish_stored = self.catalog.major_version >= PUBLISHES_GENERATED;
        let needs_stored = |(tree, relation): (&TableTree, &CatalogRelation)| match can_be_kept(tree, relation) {
            true => tree.columns(relation).any(|column| column.generated == GeneratedKind::Stored),
            false => generated(relation, GeneratedKind::Stored).is_some(),
        };
        let has_stored = self.relations().any(needs_stored);
        if can_publish_stored && has_stored && self.own().is_some_and(|own| !own.has_stored_columns) {
            let reason = format!("publication {name} lacks generated columns, which capture or a full identity needs");
            steps.push((reason, format!("alter publication {quoted} set {STORED_COLUMNS};")));
        }
        for tree in self.trees {
            let used = tree.relations.iter().filter(|oid| !empty.contains(oid)).map(|oid| &self.catalog.relations[oid]);
            for relation in used.filter(|it| it.kind == 'r' && !it.has_full_identity && !can_be_kept(tree, it)) {
                let why = tree.row_key.as_ref().err().unwrap_or(&"its replica identity is not the default");
                let statement = format!("alter table {} replica identity full;", qualified(&relation.name));
                steps.push((format!("{} does not log its old rows, and {why}", relation.name), statement));
            }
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
        for column in tree.columns(relation) {
            let what = match column.generated {
                GeneratedKind::Virtual => "a virtual generated column, which is not logged",
                GeneratedKind::Stored if self.catalog.major_version < PUBLISHES_GENERATED => {
                    "a generated column, which is not logged before PostgreSQL 18"
                }
                GeneratedKind::Stored | GeneratedKind::No => continue,
            };
            let reason = format!("{name}.{} is {what}", column.name);
            return Err(BlockingError::server(reason, "capture the columns that it is computed from"));
        }
        Ok(())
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
