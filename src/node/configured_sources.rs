//! The sources that this node can capture: their tables by the cluster's definitions, and all else by its own file.
//!
//! Invariant: addresses and passwords never leave the node. A file that cannot be read changes nothing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_capture::rows::captured_table::CapturedTable;
use holdfast_capture::source_settings::{SourceKind, SourceSettings, captured_tables};
use holdfast_config::{Config, Layers, Loaded, SecretError};
use holdfast_model::catalog::Catalog;
use holdfast_model::definition_set::SourceSelection;
use tracing::warn;

#[derive(Clone)]
pub struct ConfiguredSource {
    pub source: SourceSettings,
    pub password: Option<String>,
    pub tables: Vec<CapturedTable>,
    pub catalog: Arc<Catalog>,
}

pub struct ConfiguredSources {
    layers: Option<Layers>,
    /// The folder that relative file names start from.
    secrets: PathBuf,
    sources: BTreeMap<Arc<str>, ConfiguredSource>,
}

impl ConfiguredSources {
    /// An error names the source.
    pub fn new(config: &Config, catalog: &Catalog, secrets: &Path) -> Result<Self, (String, SecretError)> {
        let mut all = Self { layers: config.layers.clone(), secrets: secrets.to_owned(), sources: BTreeMap::new() };
        let catalog = Arc::new(catalog.clone());
        for source in &config.sources {
            let (source, password) = all.resolved(source.clone()).map_err(|error| (source.name.clone(), error))?;
            let tables = captured_tables(&source, &catalog).expect("the configuration was checked");
            all.sources.insert(
                source.name.as_str().into(),
                ConfiguredSource { source, password, tables, catalog: catalog.clone() },
            );
        }
        Ok(all)
    }

    pub fn get(&self, name: &str) -> Option<ConfiguredSource> {
        self.sources.get(name).cloned()
    }

    /// Those that may have an index: of inherited columns, or of kept rows.
    pub fn joining(&self) -> Vec<Arc<str>> {
        let may_have_index = |it: &ConfiguredSource| {
            it.source.kind == SourceKind::Postgres
                || it.source.kafka.as_ref().is_some_and(|kafka| kafka.keep_owners)
                || it.tables.iter().any(|captured| captured.table.inherits())
        };
        let joining = self.sources.iter().filter(|(_, source)| may_have_index(source));
        joining.map(|(name, _)| name.clone()).collect()
    }

    fn resolved(&self, source: SourceSettings) -> Result<(SourceSettings, Option<String>), SecretError> {
        let password = source.password.as_ref().map(|password| password.reveal(&self.secrets)).transpose()?;
        Ok((source.in_folder(&self.secrets), password))
    }

    /// The source and its password, as the files have them now. If they lack it, it stays as it is.
    pub fn read(&self, selection: SourceSelection) -> (SourceSettings, Option<String>) {
        let read = || -> Result<_, String> {
            let Some(layers) = &self.layers else { return Ok(None) };
            let loaded = layers.read_again().and_then(Loaded::new).map_err(|error| error.to_string())?;
            let Config { sources, dropped_sources, .. } = loaded.config;
            let found = sources
                .into_iter()
                .chain(dropped_sources.into_iter().filter(|_| selection.dropped))
                .find(|it| it.name == selection.name);
            found.map(|source| self.resolved(source)).transpose().map_err(|error| error.to_string())
        };
        let found =
            read().inspect_err(|reason| warn!(source = selection.name, reason, "cannot read the configuration again"));
        let (source, password) =
            found.ok().flatten().or_else(|| self.get(&selection.name).map(|it| (it.source, it.password))).unzip();
        (SourceSettings::selected(selection, source.as_slice()), password.flatten())
    }

    /// Has it changed?
    pub fn reload(&mut self, name: &Arc<str>) -> bool {
        let Some(known) = self.get(name) else { return false };
        let (source, password) = self.read(known.source.selection());
        let has_changed = (&source, &password) != (&known.source, &known.password);
        self.sources.insert(name.clone(), ConfiguredSource { source, password, ..known });
        has_changed
    }

    /// Gives the sources whose tables have changed.
    pub fn redefine(&mut self, config: &Config, catalog: &Catalog) -> Vec<Arc<str>> {
        let (mut before, catalog, mut changed) =
            (std::mem::take(&mut self.sources), Arc::new(catalog.clone()), Vec::new());
        for wanted in &config.sources {
            let (name, tables) =
                (Arc::from(&*wanted.name), captured_tables(wanted, &catalog).expect("the definitions were checked"));
            let known = before.remove(&name);
            changed.extend(known.as_ref().is_none_or(|it| it.tables != tables).then(|| name.clone()));
            let (source, password) = known.map(|it| (it.source, it.password)).unzip();
            let (source, password) =
                (SourceSettings::selected(wanted.selection(), source.as_slice()), password.flatten());
            self.sources.insert(name, ConfiguredSource { source, password, tables, catalog: catalog.clone() });
        }
        changed.into_iter().chain(before.into_keys()).collect()
    }
}
