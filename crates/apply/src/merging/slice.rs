//! One slice of a batch: group, find, resolve, write.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::source::{InvalidEvent, Place};
use tidegate_change::spec::TableMode;
use tidegate_change::{Code, Error, Result, json};
use tidegate_delta::names;
use tidegate_index::IndexHash;
use tidegate_merge::history::HistoryRules;
use tidegate_merge::{Grouped, MergeRules, Merged, Revisions, Stored, group, resolve};
use tokio::task::JoinSet;

use crate::events::event_part::{Places, Sources};
use crate::events::partition::Slice;
use crate::limits::Limits;
use crate::lookup;
use crate::lookup::Found;
use crate::lookup::need::Need;
use crate::plan::Numbers;
use crate::reject::rule_reject;
use crate::snapshot::known_rows::Matches;
use crate::table::TableView;
use crate::table::state_files::write_file;
use crate::tasks::{died, start};
use crate::writing::open_files::OpenFiles;
use crate::writing::slice_output::{Output, Placed};
use crate::{history, snapshot};

/// What the slices of an attempt have in common.
#[derive(Clone, Debug)]
pub(crate) struct SliceMeans {
    /// The version that they change.
    pub table: Arc<TableView>,
    /// How events are merged.
    pub rules: Arc<MergeRules>,
    /// Where their rows go.
    pub files: Arc<OpenFiles>,
    /// Set for SCD 2 tables.
    pub history: Option<Arc<HistoryRules>>,
    /// Set if the batch is a snapshot: the sequence of its rows.
    pub snapshot: Option<SequenceBytes>,
    /// The rows of a snapshot that were dropped while it was read.
    pub matches: Arc<Matches>,
    /// Memory and temporary space.
    pub limits: Limits,
}

impl SliceMeans {
    /// The means of a batch, with files that end with the rows they were opened for.
    ///
    /// # Errors
    /// `CORRUPT` if the plan contradicts the table.
    pub(crate) fn new(table: &Arc<TableView>, numbers: &Numbers, limits: &Limits) -> Result<Self> {
        let rules = numbers.rules(table)?;
        let history = history_rules(table, numbers, &rules)?;
        Ok(Self {
            table: Arc::clone(table),
            rules,
            files: Arc::default(),
            matches: Arc::default(),
            history,
            snapshot: numbers.snapshot.clone(),
            limits: limits.clone(),
        })
    }

    /// Lets some events replace values that key changes carried in earlier batches (R-K6).
    ///
    /// # Errors
    /// As [`Self::new`].
    pub(crate) fn revise(&mut self, numbers: &Numbers, revisions: Revisions) -> Result<()> {
        let table = &*self.table;
        let rules = MergeRules::new(&table.layout, &table.resolved.spec, numbers.context(table))?;
        self.rules = Arc::new(rules.with_revisions(revisions));
        self.history = history_rules(table, numbers, &self.rules)?;
        Ok(())
    }

    /// Whether slices can be merged first and written later, see [`merge_slice`].
    pub(crate) fn writes_separately(&self) -> bool {
        self.history.is_none() && self.snapshot.is_none()
    }
}

fn history_rules(
    table: &TableView,
    numbers: &Numbers,
    rules: &Arc<MergeRules>,
) -> Result<Option<Arc<HistoryRules>>> {
    let history =
        |_| HistoryRules::new(rules, &table.resolved.spec, &numbers.truncate_times).map(Arc::new);
    table.layout.history.as_ref().map(history).transpose()
}

/// What a slice did.
#[derive(Debug)]
pub(crate) struct SliceOutput {
    /// What it wrote.
    pub output: Output,
    /// Events that the merge did not take.
    pub rejects: Vec<InvalidEvent>,
    /// Greatest sequence of the events that were taken (R-W1).
    pub max_sequence: Option<SequenceBytes>,
    /// The position of an event whose key has a tie.
    pub tie_example: Option<String>,
}

/// A slice that is merged, and not written yet.
#[derive(Debug)]
pub(crate) struct MergedSlice {
    found: Found,
    merged: Merged,
    rejects: Vec<InvalidEvent>,
    max_sequence: Option<SequenceBytes>,
    tie_example: Option<String>,
}

/// What became of a slice.
#[derive(Debug)]
pub(crate) enum Sliced<T = SliceOutput> {
    /// It is merged.
    Merged(Box<T>),
    /// The stored rows of its keys do not fit into memory together: these are to be merged in its place.
    Cut(Vec<Slice>),
}

/// Merges one slice, or cuts it where its keys need more than so many bytes of stored rows.
///
/// Few bytes of events may ask for many of the table, and only the index knows for how many.
///
/// # Errors
/// Failures of storage; faults of the rules.
pub(crate) async fn run(
    means: &SliceMeans,
    slice: Slice,
    stored_bytes_max: usize,
) -> Result<Sliced> {
    if !means.writes_separately() {
        let output = match &means.snapshot {
            Some(sequence) => Box::pin(snapshot::merge(means, sequence, slice)).await?,
            None => run_whole(means, slice).await?,
        };
        return Ok(Sliced::Merged(Box::new(output)));
    }
    Ok(match merge_slice(means, slice, stored_bytes_max).await? {
        Sliced::Merged(own) => {
            let output = write_together(means, vec![*own]).await?;
            Sliced::Merged(Box::new(output))
        }
        Sliced::Cut(parts) => Sliced::Cut(parts),
    })
}

/// As [`run`], without writing anything.
///
/// # Errors
/// As [`run`].
pub(crate) async fn merge_slice(
    means: &SliceMeans,
    mut slice: Slice,
    stored_bytes_max: usize,
) -> Result<Sliced<MergedSlice>> {
    let SliceMeans { table, rules, .. } = means;
    let grouped = group(rules, slice.take_events()?)?;
    let need = Need::Merge(rules, &grouped);
    let sought = lookup::seek(table, grouped.key_columns(), need).await?;
    if let Some(ranges) = sought.ranges(table, stored_bytes_max)? {
        return cut(&grouped, &slice.places, &ranges).map(Sliced::Cut);
    }
    let found = sought.read(table).await?;
    let resolved = merge(means, (&grouped, &slice.places), found)?;
    Ok(Sliced::Merged(Box::new(resolved)))
}

/// Merges one slice whatever stored rows it needs.
///
/// # Errors
/// As [`run`].
pub(crate) async fn run_whole(means: &SliceMeans, mut slice: Slice) -> Result<SliceOutput> {
    if let Some(rules) = &means.history {
        return Box::pin(history::merge(means, rules, slice)).await;
    }
    let SliceMeans { table, rules, .. } = means;
    let grouped = group(rules, slice.take_events()?)?;
    // A resync reads all rows, so that its counters show how far the table had drifted.
    let need = match means.snapshot.is_some() && table.resolved.spec.mode == TableMode::Cdc {
        true => Need::All,
        false => Need::Merge(rules, &grouped),
    };
    let found = lookup::find(table, grouped.key_columns(), need).await?;
    let resolved = merge(means, (&grouped, &slice.places), found)?;
    write_together(means, vec![resolved]).await
}

/// The events of ranges of groups as slices, so that what they write follows each other as the groups do.
fn cut(grouped: &Grouped, places: &Places, ranges: &[Range<usize>]) -> Result<Vec<Slice>> {
    let part = |range: &Range<usize>| -> Result<Slice> {
        let groups = range.clone();
        let mut events: Vec<u32> = groups.flat_map(|own| grouped.event_rows(own)).collect();
        // Events of a slice are in order of arrival.
        events.sort_unstable();
        Ok(Slice {
            events: Some(grouped.events().take(&events)?),
            places: places_of(places, &events)?,
        })
    };
    ranges.iter().map(part).collect()
}

pub(crate) fn places_of(places: &Places, events: &[u32]) -> Result<Places> {
    let own = events.iter().map(|event| places.get(*event as usize));
    let own: Option<Vec<(u32, u64)>> = own.collect();
    let own = own.ok_or_else(|| Error::internal("an event has no place"))?;
    let (sources, rows) = own.into_iter().unzip();
    Ok(Places {
        sources: Sources::Each(sources),
        rows,
    })
}

fn merge(
    SliceMeans { table, rules, .. }: &SliceMeans,
    (grouped, places): (&Grouped, &Places),
    found: Found,
) -> Result<MergedSlice> {
    let stored = Stored {
        refs: &found.refs,
        rows: &found.rows,
        tombstones: &found.tombstones,
    };
    let mut merged = resolve(rules, grouped, &stored)?;
    merged.counters.late += found.late;
    Ok(MergedSlice {
        rejects: rejects_of(table, places, grouped, &merged.rejects)?,
        max_sequence: accepted_max(table, rules, grouped, &merged.rejects)?,
        tie_example: tie_example(table, places, grouped, merged.tie_example),
        found,
        merged,
    })
}

/// Writes what slices came to that were merged beside each other, in the order of their buckets: their rows go to the
/// files of one slice.
///
/// # Errors
/// Failures of storage.
pub(crate) async fn write_together(
    SliceMeans { table, files, .. }: &SliceMeans,
    slices: Vec<MergedSlice>,
) -> Result<SliceOutput> {
    let parts = slices.iter().map(|own| (&own.found, &own.merged));
    let output = write_all((table, files), &parts.collect::<Vec<_>>()).await?;
    let mut all = SliceOutput {
        output,
        rejects: Vec::new(),
        max_sequence: None,
        tie_example: None,
    };
    for own in slices {
        all.rejects.extend(own.rejects);
        all.max_sequence = all.max_sequence.max(own.max_sequence);
        all.tie_example = all.tie_example.or(own.tie_example);
    }
    Ok(all)
}

/// Writes what a merge gave; `found` are the keys that its groups stand for.
///
/// # Errors
/// Failures of storage.
pub(crate) async fn write(
    means: (&TableView, &OpenFiles),
    found: &Found,
    merged: &Merged,
) -> Result<Output> {
    write_all(means, &[(found, merged)]).await
}

async fn write_all(
    (table, files): (&TableView, &OpenFiles),
    parts: &[(&Found, &Merged)],
) -> Result<Output> {
    let mut output = Output::default();
    let rows = parts.iter().map(|(found, merged)| {
        let hashes = hashes_of(found, &merged.row_groups)?;
        Ok((&merged.rows, hashes))
    });
    let rows = rows.collect::<Result<Vec<_>>>()?;
    let (tombstones, hashes) = all_tombstones(parts)?;
    let mut writing = JoinSet::new();
    if tombstones.num_rows() > 0 {
        let (root, own) = (table.root.clone(), tombstones.clone());
        let path = names::state_file(table.attempt, table.next_file());
        // It is synced while the rows are encoded.
        start(&mut writing, async move {
            let bytes = write_file(&root, &path, &own).await?;
            Ok::<_, Error>((path, bytes))
        });
    }
    let placed = output.write_rows(table, files, &rows).await;
    // Nothing of a failed attempt goes on.
    let state = writing.join_next().await;
    placed?;
    if let Some(state) = state {
        output.take_tombstones(state.map_err(died)??, &tombstones, &hashes)?;
    }
    for (found, merged) in parts {
        output.counters.add(&merged.counters);
        note_places(&mut output, table, found, merged)?;
        output.feed.extend(merged.feed.clone());
    }
    Ok(output)
}

/// Tombstones of all parts, and the hashes of their keys. They hold keys and sequences, no payload.
fn all_tombstones(parts: &[(&Found, &Merged)]) -> Result<(RecordBatch, Vec<IndexHash>)> {
    let Some((_, first)) = parts.first() else {
        return Err(Error::internal("nothing to write"));
    };
    let schema = first.tombstones.schema_ref();
    let own = parts.iter().map(|(_, merged)| &merged.tombstones);
    let tombstones = concat_batches(schema, own)
        .map_err(|e| Error::internal("tombstones of slices cannot be joined").with_source(e))?;
    let mut hashes = Vec::with_capacity(tombstones.num_rows());
    for (found, merged) in parts {
        hashes.extend(hashes_of(found, &merged.tombstone_groups)?);
    }
    Ok((tombstones, hashes))
}

fn hashes_of(found: &Found, groups: &[u32]) -> Result<Vec<IndexHash>> {
    let hash = |key: &u32| found.hashes.get(*key as usize).copied();
    groups
        .iter()
        .map(|key| hash(key).ok_or_else(|| Error::internal("a group has no key")))
        .collect()
}

/// Notes the stored rows that die or get higher floors, and the keys that are gone.
fn note_places(
    output: &mut Output,
    table: &TableView,
    found: &Found,
    merged: &Merged,
) -> Result<()> {
    let mut dead = vec![Vec::new(); found.located.files.len()];
    for key in merged
        .replaced
        .iter()
        .filter(|_| !is_on(Mutant::DeadRowsStay))
    {
        let place = found.live_row(*key as usize);
        let place = place.and_then(|(file, row)| Some((dead.get_mut(file as usize)?, row)));
        let (rows, row) = place.ok_or_else(|| Error::internal("a replaced row has no place"))?;
        rows.push(row);
    }
    for (file, rows) in found.located.files.iter().zip(dead) {
        if !rows.is_empty() {
            let own = output.dead.entry(Arc::clone(&file.path)).or_default();
            own.extend(rows);
        }
    }
    let floors = table.encoder.encode(&merged.floors)?;
    for (key, floor) in merged.raised.iter().zip(&floors) {
        let (path, row) = found
            .row_of(*key as usize)
            .ok_or_else(|| Error::internal("a row with a higher floor has no place"))?;
        let raised = output.raised.entry(Arc::clone(path)).or_default();
        raised.push((row, SequenceBytes::from_row(floor)));
    }
    // A key that lost its state and got no new one is gone.
    let mut is_kept = vec![false; found.hashes.len()];
    for key in merged.row_groups.iter().chain(&merged.tombstone_groups) {
        if let Some(own) = is_kept.get_mut(*key as usize) {
            *own = true;
        }
    }
    let lost = merged.replaced.iter().chain(&merged.superseded_tombstones);
    let gone: Vec<u32> = lost
        .filter(|key| !is_kept.get(**key as usize).copied().unwrap_or_default())
        .copied()
        .collect();
    let gone = hashes_of(found, &gone)?.into_iter();
    output.placed.extend(gone.map(|hash| (hash, Placed::Gone)));
    Ok(())
}

/// Events that the merge did not take, as rejects.
///
/// # Errors
/// `INTERNAL` for an event that is not there.
pub(crate) fn rejects_of(
    table: &TableView,
    places: &Places,
    grouped: &Grouped,
    rejects: &[(u32, Code)],
) -> Result<Vec<InvalidEvent>> {
    let nowhere = || Error::internal("a reject has no place");
    rejects
        .iter()
        .map(|(event, code)| {
            let event = *event as usize;
            let (source, row) = places.get(event).ok_or_else(nowhere)?;
            let file = table.sources.get(source as usize).ok_or_else(nowhere)?;
            let raw = event_json(table, grouped, event)?;
            let place = Place {
                row,
                ..Place::default()
            };
            Ok(rule_reject(*code, file, place, raw))
        })
        .collect()
}

/// An event as JSON of the columns that the table stores.
fn event_json(table: &TableView, grouped: &Grouped, event: usize) -> Result<String> {
    let events = grouped.events();
    let mut object = serde_json::Map::new();
    for (column, values) in table.layout.key_columns().zip(&events.keys) {
        object.insert(column.name.clone(), json::value_at(values, event)?);
    }
    let payload_row = events.payload_row(u32::try_from(event).unwrap_or(u32::MAX)) as usize;
    for (column, payload) in table.layout.payload_columns().zip(&events.payload) {
        let value = match &payload.values {
            Some(values) => json::value_at(values, payload_row)?,
            None => serde_json::Value::Null,
        };
        object.insert(column.name.clone(), value);
    }
    object.insert("_sequence".into(), json::value_at(&events.sequence, event)?);
    Ok(serde_json::Value::Object(object).to_string())
}

/// The greatest sequence of the events that were taken (R-W1); `rejects` are ascending.
///
/// # Errors
/// `INTERNAL` when a sequence cannot be encoded.
pub(crate) fn accepted_max(
    table: &TableView,
    rules: &MergeRules,
    grouped: &Grouped,
    rejects: &[(u32, Code)],
) -> Result<Option<SequenceBytes>> {
    if rejects.is_empty() {
        return grouped.max_sequence(rules);
    }
    let rows = table.encoder.encode(&grouped.events().sequence)?;
    let rejected = |event: usize| {
        u32::try_from(event)
            .is_ok_and(|e| rejects.binary_search_by_key(&e, |(own, _)| *own).is_ok())
    };
    let taken = rows
        .iter()
        .enumerate()
        .filter(|(event, _)| !rejected(*event));
    Ok(taken.map(|(_, row)| row).max().map(SequenceBytes::from_row))
}

/// The position of the last event of a key with a tie (R-T5). Warnings never show the key itself.
pub(crate) fn tie_example(
    table: &TableView,
    places: &Places,
    grouped: &Grouped,
    key: Option<u32>,
) -> Option<String> {
    let events = grouped.event_rows(key? as usize);
    let (source, row) = events
        .filter_map(|event| places.get(event as usize))
        .max()?;
    let file = table.sources.get(source as usize)?;
    Some(format!("{file} record {}", row + 1))
}

#[cfg(test)]
#[path = "slice_tests.rs"]
mod tests;
