//! A checkpoint as it is stored: a head, and a part for each target table and each source table.
//!
//! A save writes the head and the parts that changed. Before protocol 6 there are no parts, and the head has everything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_capture::mirror::{CapturePart, split_member};
use tidegate_change::{Code, Error, Result, SharedMap};
use tidegate_cluster::format::Feature;
use tidegate_cluster::metadata::{PartChanges, PipelineParts, PipelineRecord, State};

use crate::checkpoint::{Checkpoint, TableProgress};
use crate::database::{mysql, postgres};

const TABLE_PREFIX: &str = "table/";
const SOURCE_PREFIX: &str = "source/";
/// Most bytes of parts in one Raft entry, unless a single part is larger.
const PIECE_BYTES_MAX: usize = 1 << 20;
/// Mirrors get no new tables beyond this. The rest of the hard limit is for the tables that they have, which may grow.
const ADMITTED_BYTES_MAX: usize = PipelineParts::TOTAL_BYTES_MAX / 2;

pub(crate) type Parts = SharedMap<String, Arc<str>>;

/// Everything about one target table, or about one member of a merged table.
#[derive(Serialize, Deserialize)]
struct TablePart {
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<TableProgress>,
    #[serde(skip_serializing_if = "Option::is_none")]
    postgres: Option<CapturePart<postgres::Tracked>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mysql: Option<CapturePart<mysql::Tracked>>,
}

impl Checkpoint {
    /// The checkpoint of a record.
    pub(crate) fn of(record: &PipelineRecord) -> Result<Self> {
        Self::parse(&record.checkpoint)?.with_parts(record.parts.saved())
    }

    /// Completes a head.
    pub(crate) fn with_parts(mut self, parts: &Parts) -> Result<Self> {
        for (name, text) in parts {
            let invalid =
                || Error::corrupt(format!("invalid part {name} of a pipeline checkpoint"));
            if let Some(source) = name.strip_prefix(SOURCE_PREFIX) {
                Arc::make_mut(&mut self.sources).insert(source.to_owned());
                continue;
            }
            let table = name.strip_prefix(TABLE_PREFIX).ok_or_else(invalid)?;
            let part: TablePart =
                serde_json::from_str(text).map_err(|e| invalid().with_source(e))?;
            if let Some(progress) = part.progress {
                self.tables.insert(table.to_owned(), progress);
            }
            if let Some(part) = part.postgres {
                self.postgres.add_part(table, part);
            }
            if let Some(part) = part.mysql {
                self.mysql.add_part(table, part);
            }
        }
        Ok(self)
    }

    /// Everything that is not in a part.
    pub(crate) fn head_json(&self) -> Result<String> {
        json(&Self {
            sources: Arc::default(),
            tables: SharedMap::new(),
            postgres: self.postgres.head(),
            mysql: self.mysql.head(),
            ..self.clone()
        })
    }

    /// The form without parts, in which each table has its own position and lag.
    pub(crate) fn whole_json(&self) -> Result<String> {
        let mut whole = self.clone();
        for (table, progress) in whole.tables.iter_mut() {
            progress.lag = self.lag(table);
        }
        whole.postgres.wake_all();
        whole.mysql.wake_all();
        (whole.postgres.idle_lag, whole.mysql.idle_lag) = (None, None);
        json(&whole)
    }

    /// The tables that differ from an earlier checkpoint. A name may repeat.
    pub(crate) fn changed_tables<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = &'a String> {
        let tables = earlier.tables.diff(&self.tables).map(|(name, ..)| name);
        tables
            .chain(self.postgres.changed(&earlier.postgres))
            .chain(self.mysql.changed(&earlier.mysql))
    }

    /// The names of the parts that differ from an earlier checkpoint.
    pub(crate) fn changed_parts(&self, earlier: &Self) -> BTreeSet<String> {
        let tables = self.changed_tables(earlier);
        let mut names: BTreeSet<_> = tables.map(|name| format!("{TABLE_PREFIX}{name}")).collect();
        if !Arc::ptr_eq(&self.sources, &earlier.sources) {
            let sources = self.sources.symmetric_difference(&earlier.sources);
            names.extend(sources.map(|name| format!("{SOURCE_PREFIX}{name}")));
        }
        names
    }

    /// The current text of some parts, in pieces that each fit into one Raft entry.
    pub(crate) fn pieces(&self, names: &BTreeSet<String>) -> Result<Vec<PartChanges>> {
        let (mut pieces, mut room) = (Vec::<PartChanges>::new(), 0);
        for name in names {
            let text = self.part(name)?;
            let bytes = name.len() + text.len();
            if bytes > room {
                pieces.push(BTreeMap::new());
                room = PIECE_BYTES_MAX;
            }
            room = room.saturating_sub(bytes);
            if let Some(piece) = pieces.last_mut() {
                piece.insert(name.clone(), text.into());
            }
        }
        Ok(pieces)
    }

    /// The text of a part; empty if it does not exist.
    fn part(&self, name: &str) -> Result<String> {
        let Some(table) = name.strip_prefix(TABLE_PREFIX) else {
            let source = name.strip_prefix(SOURCE_PREFIX);
            let exists = source.is_some_and(|source| self.sources.contains(source));
            return Ok(if exists { "{}" } else { "" }.to_owned());
        };
        let part = TablePart {
            progress: self.tables.get(table).cloned(),
            postgres: self.postgres.part(table),
            mysql: self.mysql.part(table),
        };
        match part.progress.is_some() || part.postgres.is_some() || part.mysql.is_some() {
            true => json(&part),
            false => Ok(String::new()),
        }
    }
}

fn json(value: &impl Serialize) -> Result<String> {
    serde_json::to_string(value)
        .map_err(|e| Error::internal("failed to serialize a checkpoint").with_source(e))
}

/// The size of a value in a checkpoint.
pub(crate) fn json_bytes(value: &impl Serialize) -> usize {
    // The save reports a value that has no JSON form.
    json(value).map_or(0, |text| text.len())
}

/// The target tables that have a part.
pub(crate) fn table_names(parts: &Parts) -> impl Iterator<Item = &str> {
    let parts = parts.iter_from(TABLE_PREFIX);
    let names = parts.map_while(|(name, _)| name.strip_prefix(TABLE_PREFIX));
    names.filter(|name| split_member(name).1.is_none())
}

/// Checks that mirrored tables of so many bytes fit beside the checkpoints of all pipelines but `replaced`.
pub(crate) fn check_room(state: &State, replaced: Option<&str>, bytes: usize) -> Result<()> {
    let records = state.pipelines.iter();
    let records = records.filter(|(name, _)| Some(name.as_str()) != replaced);
    let (used, limit, hint): (usize, _, _) = match Feature::PIPELINE_PARTS.is_in(state.protocol) {
        true => (
            records.map(|(_, own)| own.parts.bytes()).sum(),
            ADMITTED_BYTES_MAX,
            "select fewer tables, or mirror some of them in another cluster",
        ),
        false => (
            records.map(|(name, own)| own.bytes(name)).sum(),
            PipelineRecord::TOTAL_BYTES_MAX,
            "select fewer tables, or raise the limit with `tidegate cluster upgrade`",
        ),
    };
    if used + bytes <= limit {
        return Ok(());
    }
    let message = format!(
        "the new tables need about {} KiB of pipeline state, but only {} of {} KiB are free",
        bytes.div_ceil(1024),
        limit.saturating_sub(used) >> 10,
        limit >> 10
    );
    Err(Error::new(Code::ResourceExhausted, message).with_hint(hint))
}
