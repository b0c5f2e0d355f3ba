//! The definitions in force, for parts that live longer than they do.
//!
//! Invariant: work that was begun with one catalog goes on with it.

use std::sync::{Arc, RwLock};

use holdfast_model::catalog::Catalog;

use super::locks::{read, write};

/// Clones see the same catalog.
#[derive(Debug, Clone)]
pub struct PresentCatalog(Arc<RwLock<Arc<Catalog>>>);

impl PresentCatalog {
    pub fn now(&self) -> Arc<Catalog> {
        read(&self.0).clone()
    }

    pub fn put(&self, catalog: Arc<Catalog>) {
        *write(&self.0) = catalog;
    }
}

impl From<Arc<Catalog>> for PresentCatalog {
    fn from(catalog: Arc<Catalog>) -> Self {
        Self(Arc::new(RwLock::new(catalog)))
    }
}
