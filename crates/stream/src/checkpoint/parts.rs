//! A checkpoint as it is stored: a head, and a part for each target table and each source table.
//!
//! A save writes the head and the parts that changed. A checkpoint that was last saved before protocol 6 has no
//! parts, and its head has everything.
//! In each of them, the fields of the core and of all sources share one JSON object.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidegate_change::pipeline::{MirrorName, member_name};
use tidegate_change::{Code, Error, Result, SharedMap};
use tidegate_cluster::metadata::{PartChanges, PipelineParts, PipelineRecord, State};

use super::{Checkpoint, SourceState, TableProgress};

const TABLE_PREFIX: &str = "table/";
const SOURCE_PREFIX: &str = "source/";
/// Holds [`Checkpoint::file`]. Earlier releases reject other prefixes, but skip this member without a table or a source.
const FILE_PART: &str = "table/@";
/// Most bytes of parts in one Raft entry, unless a single part is larger.
const PIECE_BYTES_MAX: usize = 1 << 20;
/// Mirrors get no new tables beyond this. The rest of the hard limit is for the tables that they have, which may grow.
const ADMITTED_BYTES_MAX: usize = PipelineParts::TOTAL_BYTES_MAX / 2;

pub type Parts = SharedMap<String, Arc<str>>;

/// The part of one target table, or of one member of a merged table, without the fields that sources add to it.
#[derive(Serialize, Deserialize)]
struct TablePart<'a> {
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    progress: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<SourceState>,
}

#[derive(Serialize, Deserialize)]
struct FilePart {
    file: Arc<str>,
}

/// The tables in a head. A head has none if the checkpoint has parts.
#[derive(Serialize, Deserialize)]
struct HeadTables {
    #[serde(default)]
    tables: BTreeMap<String, Box<RawValue>>,
}

impl TableProgress {
    fn to_json(&self) -> serde_json::Result<Box<RawValue>> {
        let sources = self.by_source.iter().map(|source| source.to_json());
        RawValue::from_string(join_objects(self, sources)?)
    }
}

impl Checkpoint {
    /// The checkpoint of a record, with the same kinds of source as this empty one.
    pub fn with_record(self, record: &PipelineRecord) -> Result<Self> {
        self.with_head(&record.checkpoint)?
            .with_parts(record.parts.saved())
    }

    /// Parses a checkpoint without its parts, with the same kinds of source as this empty one.
    pub fn with_head(self, json: &str) -> Result<Self> {
        if json.is_empty() {
            return Ok(self);
        }
        self.parse_head(json)
            .map_err(|e| Error::corrupt("invalid pipeline checkpoint").with_source(e))
    }

    fn parse_head(self, json: &str) -> serde_json::Result<Self> {
        let mut head: Self = serde_json::from_str(json)?;
        head.by_source = self.by_source;
        for source in head.by_source.iter_mut() {
            source.load(json)?;
        }
        let HeadTables { tables } = serde_json::from_str(json)?;
        for (name, text) in tables {
            let progress = head.parse_table(&text)?;
            head.tables.insert(name, progress);
        }
        Ok(head)
    }

    fn parse_table(&self, json: &RawValue) -> serde_json::Result<TableProgress> {
        let mut progress: TableProgress = serde_json::from_str(json.get())?;
        progress.by_source = self.by_source.new_table();
        for source in progress.by_source.iter_mut() {
            source.load(json.get())?;
        }
        Ok(progress)
    }

    fn load_part(&mut self, table: &str, json: &str) -> serde_json::Result<()> {
        let part: TablePart<'_> = serde_json::from_str(json)?;
        if let Some(text) = part.progress {
            let progress = self.parse_table(text)?;
            self.tables.insert(table.to_owned(), progress);
        }
        if let Some(state) = part.state {
            self.states.insert(table.to_owned(), state);
        }
        let mut sources = self.by_source.iter_mut();
        sources.try_for_each(|source| source.load_part(table, json))
    }

    /// Adds only the part of one table, if there is one.
    pub fn with_table_part(self, parts: &Parts, table: &str) -> Result<Self> {
        let name = format!("{TABLE_PREFIX}{table}");
        let mut only = Parts::new();
        if let Some(text) = parts.get(&name) {
            only.insert(name, Arc::clone(text));
        }
        self.with_parts(&only)
    }

    /// Completes a head.
    pub fn with_parts(mut self, parts: &Parts) -> Result<Self> {
        for (name, text) in parts {
            let invalid =
                || Error::corrupt(format!("invalid part {name} of a pipeline checkpoint"));
            if name == FILE_PART {
                self.file = file(parts)?;
                continue;
            }
            if let Some(source) = name.strip_prefix(SOURCE_PREFIX) {
                Arc::make_mut(&mut self.sources).insert(source.to_owned());
                continue;
            }
            let table = name.strip_prefix(TABLE_PREFIX).ok_or_else(invalid)?;
            self.load_part(table, text)
                .map_err(|e| invalid().with_source(e))?;
        }
        Ok(self)
    }

    /// Everything that is not in a part.
    pub fn head_json(&self) -> Result<String> {
        let head = Self {
            sources: Arc::default(),
            states: SharedMap::new(),
            ..self.clone()
        };
        let tables = serde_json::to_string(&HeadTables {
            tables: BTreeMap::new(),
        });
        let sources = self.by_source.iter().map(|source| source.head_json());
        join_objects(&head, sources.chain([tables])).map_err(serialization_error)
    }

    /// The form without parts, in which each table has its own position and lag.
    pub fn whole_json(&self) -> Result<String> {
        let mut tables = BTreeMap::new();
        for (name, progress) in &self.tables {
            let progress = TableProgress {
                lag: self.table_status(name).shared_lag.unwrap_or(progress.lag),
                ..progress.clone()
            };
            tables.insert(
                name.clone(),
                progress.to_json().map_err(serialization_error)?,
            );
        }
        let tables = serde_json::to_string(&HeadTables { tables });
        let sources = self.by_source.iter().map(|source| source.whole_json());
        join_objects(self, sources.chain([tables])).map_err(serialization_error)
    }

    /// The tables that differ from an earlier checkpoint. A name may repeat.
    pub(crate) fn changed_tables<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = &'a String> {
        let tables = earlier.tables.diff(&self.tables).map(|(name, ..)| name);
        let sources = self.by_source.iter();
        tables.chain(sources.flat_map(|source| source.changed_parts(earlier)))
    }

    /// The names of the parts that differ from an earlier checkpoint.
    pub fn changed_parts(&self, earlier: &Self) -> BTreeSet<String> {
        let states = earlier.states.diff(&self.states).map(|(name, ..)| name);
        let tables = self.changed_tables(earlier).chain(states);
        let mut names: BTreeSet<_> = tables.map(|name| format!("{TABLE_PREFIX}{name}")).collect();
        let unowned = self
            .by_source
            .iter()
            .flat_map(|source| source.changed_source_parts(earlier));
        names.extend(unowned.map(|name| format!("{TABLE_PREFIX}{name}")));
        if self.file != earlier.file {
            names.insert(FILE_PART.to_owned());
        }
        if !Arc::ptr_eq(&self.sources, &earlier.sources) {
            let sources = self.sources.symmetric_difference(&earlier.sources);
            names.extend(sources.map(|name| format!("{SOURCE_PREFIX}{name}")));
        }
        names
    }

    /// The current text of some parts, in pieces that each fit into one Raft entry.
    pub fn pieces(&self, names: &BTreeSet<String>) -> Result<Vec<PartChanges>> {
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
        if let Some(file) = self.file.clone().filter(|_| name == FILE_PART) {
            return serde_json::to_string(&FilePart { file }).map_err(serialization_error);
        }
        let Some(table) = name.strip_prefix(TABLE_PREFIX) else {
            let source = name.strip_prefix(SOURCE_PREFIX);
            let exists = source.is_some_and(|source| self.sources.contains(source));
            return Ok(if exists { "{}" } else { "" }.to_owned());
        };
        self.table_part(table).map_err(serialization_error)
    }

    fn table_part(&self, table: &str) -> serde_json::Result<String> {
        let progress = self
            .tables
            .get(table)
            .map(TableProgress::to_json)
            .transpose()?;
        let sources = self.by_source.iter();
        let fields: Vec<_> = sources
            .filter_map(|source| source.part_json(table).transpose())
            .collect();
        let state = self.states.get(table).cloned();
        if progress.is_none() && state.is_none() && fields.is_empty() {
            return Ok(String::new());
        }
        let part = TablePart {
            progress: progress.as_deref(),
            state,
        };
        join_objects(&part, fields)
    }
}

/// One JSON object with the fields of a struct and of further objects.
///
/// `#[serde(flatten)]` cannot do this, because it fails to read maps with numeric keys and numbers of arbitrary precision.
fn join_objects(
    first: &impl Serialize,
    others: impl IntoIterator<Item = serde_json::Result<String>>,
) -> serde_json::Result<String> {
    let mut joined = String::from("{");
    for object in std::iter::once(serde_json::to_string(first)).chain(others) {
        let object = object?;
        let fields = object
            .strip_prefix('{')
            .and_then(|rest| rest.strip_suffix('}'));
        let fields = fields.ok_or_else(|| serde::ser::Error::custom("expected a JSON object"))?;
        if !fields.is_empty() && joined.len() > 1 {
            joined.push(',');
        }
        joined.push_str(fields);
    }
    joined.push('}');
    Ok(joined)
}

fn serialization_error(error: serde_json::Error) -> Error {
    Error::internal("failed to serialize a checkpoint").with_source(error)
}

/// The size of a value in a checkpoint.
pub fn json_bytes(value: &impl Serialize) -> usize {
    // The save reports a value that has no JSON form.
    serde_json::to_string(value).map_or(0, |text| text.len())
}

/// Reads only [`Checkpoint::file`].
pub fn file(parts: &Parts) -> Result<Option<Arc<str>>> {
    let Some(text) = parts.get(FILE_PART) else {
        return Ok(None);
    };
    let part: FilePart = serde_json::from_str(text)
        .map_err(|e| Error::corrupt("invalid pipeline file in a checkpoint").with_source(e))?;
    Ok(Some(part.file))
}

/// The parts of one target table and its members.
#[must_use]
pub fn of_table(parts: &Parts, table: &str) -> Parts {
    let name = format!("{TABLE_PREFIX}{table}");
    let prefix = member_name(&name, "");
    let members = parts
        .iter_from(&prefix)
        .take_while(|(member, _)| member.starts_with(&prefix));
    let mut found = Parts::new();
    for (name, text) in members.chain(parts.get(&name).map(|text| (&name, text))) {
        found.insert(name.clone(), Arc::clone(text));
    }
    found
}

/// The target tables that have a part.
pub fn table_names(parts: &Parts) -> impl Iterator<Item = &str> {
    let parts = parts.iter_from(TABLE_PREFIX);
    let names = parts.map_while(|(name, _)| name.strip_prefix(TABLE_PREFIX));
    names.filter(|name| !MirrorName::parse(name).is_member())
}

/// Checks that mirrored tables of so many bytes fit beside the checkpoints of all pipelines but `replaced`.
pub fn check_room(state: &State, replaced: Option<&str>, bytes: usize) -> Result<()> {
    let records = state.pipelines.iter();
    let records = records.filter(|(name, _)| Some(name.as_str()) != replaced);
    let used: usize = records.map(|(_, own)| own.parts.bytes()).sum();
    if used + bytes <= ADMITTED_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the new tables need about {} KiB of pipeline state, but only {} of {} KiB are free",
        bytes.div_ceil(1024),
        ADMITTED_BYTES_MAX.saturating_sub(used) >> 10,
        ADMITTED_BYTES_MAX >> 10
    );
    Err(Error::new(Code::ResourceExhausted, message)
        .with_hint("select fewer tables, or mirror some of them in another cluster"))
}
