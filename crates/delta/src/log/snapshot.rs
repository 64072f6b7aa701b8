//! A version of a table in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use tidegate_change::{Code, Error, Result, TableVersion};

use super::origin::own_attempt;
use super::{DomainMap, FileMap};
use crate::actions::{Action, CommitInfo, Metadata, Protocol, Txn, domain_value};
use crate::schema::TableSchema;

/// Reader features that Tidegate has.
const READER_FEATURES: [&str; 6] = [
    "deletionVectors",
    "columnMapping",
    "timestampNtz",
    "typeWidening",
    "vacuumProtocolCheck",
    "typeWidening-preview",
];

/// A version of a table. Removed files stay in the log, because a busy table has millions of them.
#[derive(Clone, Debug)]
pub struct TableSnapshot {
    /// The version.
    pub version: TableVersion,
    /// The protocol.
    pub protocol: Protocol,
    /// Schema and properties.
    pub metadata: Arc<Metadata>,
    /// Live files by path.
    pub files: FileMap,
    /// State by domain.
    pub domains: DomainMap,
    /// Progress by application.
    pub transactions: BTreeMap<String, Txn>,
    /// The commit's time, ms since the epoch; None where the log does not say.
    pub in_commit_timestamp_ms: Option<i64>,
    /// Whether Tidegate wrote the version's commit; None if its `commitInfo` was not read.
    pub is_own_commit: Option<bool>,
    schema: TableSchema,
}

impl TableSnapshot {
    /// The schema.
    #[must_use]
    pub fn schema(&self) -> &TableSchema {
        &self.schema
    }

    /// A property of the table.
    #[must_use]
    pub fn property(&self, name: &str) -> Option<&str> {
        self.metadata.configuration.get(name).map(String::as_str)
    }

    /// A property such as `interval 7 days` or `1 week 2 hours`, in milliseconds; None if unset or invalid.
    #[must_use]
    pub fn interval_ms(&self, name: &str) -> Option<i64> {
        let text = self.property(name)?.to_lowercase();
        let mut words = text
            .split_whitespace()
            .skip_while(|word| *word == "interval");
        let mut total = None;
        while let Some(number) = words.next() {
            let unit_ms = match words.next()?.trim_end_matches('s') {
                "millisecond" => 1,
                "second" => 1_000,
                "minute" => 60_000,
                "hour" => 3_600_000,
                "day" => 86_400_000,
                "week" => 604_800_000,
                _ => return None,
            };
            total = Some(
                number
                    .parse::<i64>()
                    .ok()?
                    .checked_mul(unit_ms)?
                    .checked_add(total.unwrap_or(0))?,
            );
        }
        total
    }

    /// The value that a domain holds as JSON; the default where the table has no such domain.
    ///
    /// # Errors
    /// `CORRUPT` when the domain is not what it should be.
    pub fn domain<T: DeserializeOwned + Default>(&self, name: impl AsRef<str>) -> Result<T> {
        let name = name.as_ref();
        let Some(configuration) = self.domains.get(name) else {
            return Ok(T::default());
        };
        domain_value(name, configuration)
            .map_err(|e| e.context(format!("version {}", self.version)))
    }

    /// The next version: this one with the actions of its commit.
    ///
    /// Costs what the commit changes, not what the table holds.
    ///
    /// # Errors
    /// `INTERNAL` when the version is not the next; `CORRUPT` and `UNSUPPORTED` for what
    /// the actions make of schema and protocol.
    pub fn advance(&self, version: TableVersion, actions: &[Action]) -> Result<Self> {
        if version != self.version.next() {
            let message = format!(
                "version {version}: does not follow version {}",
                self.version
            );
            return Err(Error::internal(message));
        }
        let mut builder = Builder {
            version: Some(self.version),
            protocol: Some(self.protocol.clone()),
            metadata: Some(Arc::clone(&self.metadata)),
            files: self.files.clone(),
            domains: self.domains.clone(),
            transactions: self.transactions.clone(),
            in_commit_timestamp_ms: None,
            is_own_commit: None,
            schema: Some(self.schema.clone()),
        };
        builder.apply_commit(version, actions);
        builder.finish()
    }

    /// Version 0, from the actions of its commit.
    ///
    /// # Errors
    /// `CORRUPT` without protocol or metadata.
    pub fn first(actions: &[Action]) -> Result<Self> {
        let mut builder = Builder::default();
        builder.apply_commit(TableVersion(0), actions);
        builder.finish()
    }
}

/// Replays actions, oldest first.
#[derive(Debug, Default)]
pub(super) struct Builder {
    version: Option<TableVersion>,
    protocol: Option<Protocol>,
    metadata: Option<Arc<Metadata>>,
    files: FileMap,
    domains: DomainMap,
    transactions: BTreeMap<String, Txn>,
    in_commit_timestamp_ms: Option<i64>,
    is_own_commit: Option<bool>,
    schema: Option<TableSchema>,
}

impl Builder {
    /// A replay that starts with the checkpoint of a version.
    pub(super) fn at(version: TableVersion) -> Self {
        Self {
            version: Some(version),
            ..Self::default()
        }
    }

    pub(super) fn in_commit_timestamp(&mut self, info: Option<CommitInfo>) {
        let info = info.unwrap_or_default();
        self.is_own_commit = info
            .engine_info
            .is_some()
            .then(|| own_attempt(&info).is_some());
        self.in_commit_timestamp_ms = info.in_commit_timestamp.or(info.timestamp);
    }

    pub(super) fn apply_commit(&mut self, version: TableVersion, actions: &[Action]) {
        self.version = Some(version);
        self.in_commit_timestamp_ms = None;
        self.is_own_commit = None;
        for action in actions {
            self.apply(action.clone());
        }
    }

    pub(super) fn apply(&mut self, action: Action) {
        match action {
            Action::CommitInfo(info) => self.in_commit_timestamp(Some(info)),
            Action::Protocol(protocol) => self.protocol = Some(protocol),
            Action::Metadata(metadata) => {
                self.metadata = Some(Arc::new(metadata));
                self.schema = None;
            }
            Action::Txn(txn) => {
                self.transactions.insert(txn.app_id.clone(), txn);
            }
            Action::Domain(domain) if domain.removed => {
                self.domains.remove(&domain.domain);
            }
            Action::Domain(domain) => {
                self.domains.insert(domain.domain, domain.configuration);
            }
            Action::Add(add) => self.files.insert(Arc::new(add)),
            Action::Remove(remove) => {
                let vector = remove
                    .deletion_vector
                    .as_ref()
                    .map(|vector| vector.unique_id());
                let live = self.files.get(&remove.path).map(|add| {
                    add.deletion_vector
                        .as_ref()
                        .map(|vector| vector.unique_id())
                });
                // Actions of one commit have no order: a remove cancels only the vector that it names.
                if live.is_some_and(|live| live == vector) {
                    self.files.remove(&remove.path);
                }
            }
            Action::Cdc(_) | Action::Unknown(_) => {}
        }
    }

    pub(super) fn finish(self) -> Result<TableSnapshot> {
        let version = self.version.unwrap_or_default();
        let lacks =
            |what: &str| Error::corrupt(format!("version {version}: the log has no {what}"));
        let protocol = self.protocol.ok_or_else(|| lacks("protocol"))?;
        let metadata = self.metadata.ok_or_else(|| lacks("metaData"))?;
        check_readable(version, &protocol)?;
        let schema = match self.schema {
            Some(schema) => schema,
            None => TableSchema::from_metadata(&metadata)
                .map_err(|e| e.context(format!("version {version}")))?,
        };
        Ok(TableSnapshot {
            version,
            protocol,
            metadata,
            files: self.files,
            domains: self.domains,
            transactions: self.transactions,
            in_commit_timestamp_ms: self.in_commit_timestamp_ms,
            is_own_commit: self.is_own_commit,
            schema,
        })
    }
}

fn check_readable(version: TableVersion, protocol: &Protocol) -> Result<()> {
    let features = protocol.reader_features.iter().flatten();
    let unknown = features
        .into_iter()
        .find(|name| !READER_FEATURES.contains(&name.as_str()));
    let what = match unknown {
        Some(feature) => format!("reader feature {feature}"),
        None if protocol.min_reader_version > 3 => {
            format!("reader version {}", protocol.min_reader_version)
        }
        None => return Ok(()),
    };
    Err(Error::new(
        Code::Unsupported,
        format!("version {version}: needs {what}"),
    ))
}
