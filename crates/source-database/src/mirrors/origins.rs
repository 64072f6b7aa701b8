//! Records which database a table has its rows from, so that a new mirror of another database does not replace them.
//!
//! The record must outlive the pipeline, so it is stored with the table, as positions. Each is named after the hash of
//! one fact that a replica or a physical backup shares with the database, or of its address. Its value is the version
//! that stored it, so those with the highest value are current.
//!
//! Only the address counts for PostgreSQL, because unrelated servers from one image share their system identifier.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_capture::mirror::MirrorName;
use tidegate_capture::{Address, Dialect};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PIPELINE_PREFIX, TableState};
use tidegate_engine::embedded::origin::SourceOrigin;
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::spec::StreamSpec;

use super::MirrorSession;
use crate::spec::DatabaseSettings;

const POSITION_PREFIX: &str = "origin/";
/// A table has room for only so many positions, and a MySQL server has one fact for each of its former primaries.
const MARKS_MAX: usize = 8;

/// The database that a run reads.
#[derive(Debug, Default)]
pub(crate) struct RunOrigin {
    identity: SourceOrigin,
    /// An upgrade or a restored dump gives a database another identity at the same address.
    address: SourceOrigin,
    /// Whether the identity is that of a server, which may have unrelated databases.
    is_of_server: bool,
}

impl RunOrigin {
    pub(crate) fn new(identity: SourceOrigin, address: &Address) -> Self {
        let mut place = SourceOrigin::default();
        place.add_shared(&address.to_string());
        Self {
            identity,
            address: place,
            is_of_server: address.dialect == Dialect::Mysql,
        }
    }

    /// The marks of the identity and of the address, for the source of a table. The members of a merged table may come
    /// from several databases of a server.
    fn marks(&self, name: &str, source: &str) -> (BTreeSet<String>, BTreeSet<String>) {
        let is_named = self.is_of_server && !MirrorName::parse(name).is_member();
        let database = source
            .split('.')
            .next()
            .filter(|_| is_named)
            .unwrap_or_default();
        let count = if self.is_of_server { MARKS_MAX } else { 0 };
        let identity = self.identity.marks_within(database).take(count);
        (
            identity.collect(),
            self.address.marks_within(database).collect(),
        )
    }

    /// Fails if this pipeline is about to take over a table that has the rows of an unrelated database.
    pub(crate) fn check(
        &self,
        spec: &StreamSpec,
        checkpoint: &Checkpoint,
        stored: Option<&TableState>,
        name: &str,
        source: &str,
    ) -> Result<()> {
        let table = MirrorName::parse(name).table;
        let progress = checkpoint.tables.get(table);
        if progress.is_some_and(|progress| progress.settings.is_some()) || spec.replaces_tables() {
            return Ok(());
        }
        let (identity, address) = self.marks(name, source);
        let stored = stored_marks(stored);
        if stored.is_empty()
            || identity
                .union(&address)
                .any(|mark| stored.contains(mark.as_str()))
        {
            return Ok(());
        }
        let other = if self.is_of_server {
            "another database"
        } else {
            "another database address"
        };
        let message = format!("it has the rows of {other}, which those of {source} would replace");
        Err(Error::new(Code::TableExists, message).with_hint(
            "give the table another `name` in the pipeline file; to replace its rows, pass --replace-tables, or set \
             `replace_tables: true` beside the source's `url`",
        ))
    }
}

/// The current marks of a table, whichever pipeline stored them.
fn stored_marks(table: Option<&TableState>) -> BTreeSet<&str> {
    let offsets = table.into_iter().flat_map(|state| &state.offsets);
    let marks = Vec::from_iter(offsets.filter_map(|(name, version)| {
        let (_, position) = name.strip_prefix(PIPELINE_PREFIX)?.split_once(':')?;
        Some((position.strip_prefix(POSITION_PREFIX)?, *version))
    }));
    let latest = marks.iter().map(|(_, version)| *version).max();
    let current = marks
        .into_iter()
        .filter(|(_, version)| Some(*version) == latest);
    current.map(|(mark, _)| mark).collect()
}

impl MirrorSession {
    /// The positions that record the origin of a table's next batch, unless the table has them.
    pub(super) fn origin_positions(&self, name: &str, source: &str) -> BTreeMap<String, i64> {
        let table = MirrorName::parse(name).table;
        let (identity, address) = self.origin.marks(name, source);
        let stored = stored_marks(self.stored(table));
        let mut required = if identity.is_empty() {
            address.iter()
        } else {
            identity.iter()
        };
        if required.all(|mark| stored.contains(mark.as_str())) {
            return BTreeMap::new();
        }
        let version = self
            .stored(table)
            .map_or(0, |state| state.next_version().0.cast_signed());
        let marks = identity.into_iter().chain(address);
        marks
            .map(|mark| (format!("{POSITION_PREFIX}{mark}"), version))
            .collect()
    }

    pub(super) fn check_origin(&self, name: &str, source: &str) -> Result<()> {
        let stored = self.stored(MirrorName::parse(name).table);
        self.origin
            .check(&self.spec, &self.checkpoint, stored, name, source)
    }
}
