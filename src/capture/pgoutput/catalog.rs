//! What the server's catalog says of some tables, their types, and the publications. Pure.
//!
//! Invariant: all of it is of one moment. A *version* is made of a catalog row's `oid` and `xmin`, so it also shows a change that was undone.

use std::collections::BTreeMap;

use holdfast_model::schema::ColumnType;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use serde::Deserialize;

use super::value::PrintedForm;
use crate::rows::column_conversion::DeclaredColumn;
use crate::rows::table_names::{TableName, TablePattern};

#[derive(Debug, Clone, Default, Deserialize)]
pub struct ServerCatalog {
    pub publications: Vec<CatalogPublication>,
    pub relations: BTreeMap<u32, CatalogRelation>,
    pub types: BTreeMap<u32, CatalogType>,
    pub major_version: u32,
    /// The digits of `money` after the point, which `lc_monetary` decides.
    pub money_scale: u8,
}

#[derive(Debug, Clone, Deserialize)]
pub struct CatalogPublication {
    pub oid: u32,
    pub version: String,
    pub name: String,
    pub has_all_tables: bool,
    pub is_via_root: bool,
    pub has_all_changes: bool,
    /// It has updates or deletes, which the server refuses unless it can publish their old rows.
    pub needs_identity: bool,
    pub has_stored_columns: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub struct CatalogRelation {
    pub name: TableName,
    /// `r` has rows, and `p` has partitions.
    pub kind: char,
    pub is_logged: bool,
    pub is_partition: bool,
    pub has_full_identity: bool,
    /// Every rewrite gives it another.
    pub file: u32,
    /// It has partitions and no primary key, so a new partition has no replica identity.
    pub gives_no_identity: bool,
    pub has_default_identity: bool,
    /// The numbers of its columns. Empty for a partition, and if it is deferrable.
    pub primary_key: Vec<u16>,
    pub parents: Vec<CatalogParent>,
    pub listings: Vec<PublicationListing>,
    pub columns: Vec<CatalogColumn>,
}

#[derive(Debug, Clone, Deserialize)]
pub struct CatalogParent {
    pub oid: u32,
    pub version: String,
    pub is_detaching: bool,
}

/// A publication names the table, or its schema.
#[derive(Debug, Clone, Deserialize)]
pub struct PublicationListing {
    pub publication: u32,
    pub version: String,
    pub has_row_filter: bool,
    pub has_column_list: bool,
    pub is_of_schema: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub struct CatalogColumn {
    pub name: String,
    /// From 1. A table never uses one twice.
    pub number: u16,
    pub type_oid: u32,
    pub modifier: i32,
    pub generated: GeneratedKind,
    pub is_not_null: bool,
    pub version: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum GeneratedKind {
    #[serde(rename = "")]
    No,
    #[serde(rename = "s")]
    Stored,
    #[serde(rename = "v")]
    Virtual,
}

#[derive(Debug, Clone, Deserialize)]
pub struct CatalogType {
    pub name: String,
    pub is_built_in: bool,
    /// Of a domain; otherwise 0.
    pub base: u32,
    pub modifier: i32,
    /// Of an enum, each with its version.
    pub labels: Option<Vec<(String, String)>>,
}

pub fn qualified(name: &TableName) -> String {
    format!("{}.{}", escape_identifier(&name.database), escape_identifier(&name.table))
}

impl ServerCatalog {
    pub fn query<'a>(patterns: impl IntoIterator<Item = &'a TablePattern>) -> String {
        let like = |text: &str| escape_literal(&text.replace('\\', "\\\\").replace('_', "\\_"));
        let condition = |TablePattern { name, .. }: &TablePattern| {
            format!(" or nspname like {} and relname like {}", like(&name.database), like(&name.table))
        };
        let conditions: String = patterns.into_iter().filter(|it| !it.is_excluded).map(condition).collect();
        include_str!("catalog.sql").replace(":condition", &format!("false{conditions}"))
    }

    pub fn publication(&self, name: &str) -> Option<&CatalogPublication> {
        self.publications.iter().find(|publication| publication.name == name)
    }

    /// The relation, and those that it is a partition of. A publication of any of them has it.
    pub fn lineage<'a>(&'a self, relation: &'a CatalogRelation) -> impl Iterator<Item = &'a CatalogRelation> {
        let parent = |it: &&CatalogRelation| self.relations.get(&it.parents.first().filter(|_| it.is_partition)?.oid);
        std::iter::successors(Some(relation), parent).take(self.relations.len())
    }

    pub fn listings<'a>(
        &'a self,
        relation: &'a CatalogRelation,
        publication: &'a CatalogPublication,
    ) -> impl Iterator<Item = &'a PublicationListing> {
        self.lineage(relation).flat_map(|it| &it.listings).filter(|listing| listing.publication == publication.oid)
    }

    pub fn is_published(&self, relation: &CatalogRelation, publication: &CatalogPublication) -> bool {
        publication.has_all_tables || self.listings(relation, publication).next().is_some()
    }

    /// The column's domains, and last the type that they are made of.
    fn types_of(&self, column: &CatalogColumn) -> impl Iterator<Item = &CatalogType> {
        std::iter::successors(self.types.get(&column.type_oid), |it| self.types.get(&it.base)).take(self.types.len())
    }

    /// Of a domain, that of its base.
    pub fn type_name(&self, column: &CatalogColumn) -> Option<&str> {
        Some(&self.types_of(column).last()?.name)
    }

    pub fn labels(&self, column: &CatalogColumn) -> Option<&[(String, String)]> {
        self.types_of(column).last()?.labels.as_deref()
    }

    /// `wanted`: the type that a `[[table]]` gives it. `None`: its values cannot be read.
    pub fn form(&self, column: &CatalogColumn, wanted: Option<ColumnType>) -> Option<(PrintedForm, &'static str)> {
        match self.types_of(column).last()? {
            base if base.is_built_in => wanted
                .and_then(|wanted| PrintedForm::converting(&base.name, wanted, self.money_scale))
                .or_else(|| PrintedForm::of(&base.name)),
            base => PrintedForm::of("text").filter(|_| base.labels.is_some() || base.name == "citext"),
        }
    }

    pub fn declared(&self, column: &CatalogColumn, wanted: Option<ColumnType>) -> DeclaredColumn {
        let modifier = self.types_of(column).map(|it| it.modifier).fold(column.modifier, i32::max) - 4;
        let sql_type = match (self.form(column, wanted), self.types_of(column).last()) {
            (Some((PrintedForm::Numeric, name)), _) if modifier >= 0 => {
                // The scale has 11 bits and a sign, and may exceed the precision.
                let (precision, scale) = (modifier >> 16, (modifier << 21) >> 21);
                format!("{name}({},{})", (precision - scale.min(0)).max(scale), scale.max(0))
            }
            (Some((_, name)), _) => name.to_owned(),
            (None, Some(base)) if base.name.starts_with('_') => "array".to_owned(),
            (None, Some(base)) if base.is_built_in => base.name.clone(),
            (None, _) => "custom type".to_owned(),
        };
        DeclaredColumn { name: column.name.clone(), sql_type, charset: None, rules: None }
    }
}
