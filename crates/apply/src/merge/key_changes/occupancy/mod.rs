//! Checks events against whether their key has a row: a key change expects none, and an incomplete update expects one.
//!
//! - `timeline`: the decision for one key;
//! - `documents`: the decision for a MongoDB id;
//! - `heads`: what the table has of the keys;
//! - `watched`: the keys that wait for a later batch.
//!
//! A row that must outlive the delete of the row that it displaced (R-K10) gets a key change from its key to the same key,
//! at the delete's sequence. That carries its values over the delete (R-K6), and a redelivered delete changes nothing.

mod documents;
pub(super) mod heads;
mod timeline;
pub(super) mod watched;

use std::collections::{HashMap, HashSet};

use arrow::array::{Array, ArrayRef, StructArray, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::{DataType, Field};
use tidegate_change::json::Encoder;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{CanonicalKeys, Error, Result, hidden};
use tidegate_merge::history::RecordPlace;
use tidegate_merge::{EventKind, MergeMode, PayloadColumn};
use xxhash_rust::xxh3::xxh3_64;

use self::timeline::{Head, KeyEvent, Reason, Step};
use self::watched::WatchedKey;
use super::KeyChanges;
use crate::events::backlog::Backlog;
use crate::events::event_part::EventPart;
use crate::merge::slice::SliceMeans;
use crate::table::TableView;

/// A key that needs a decision.
#[derive(Default)]
struct Subject {
    head: Option<Head>,
    events: Vec<KeyEvent>,
    /// Its source table, if that has truncates of its own.
    source: Option<String>,
}

/// A digest of a key. The bucket hash would not do, because neighbouring integers share it.
type KeyDigest = u64;
type Subjects = HashMap<KeyDigest, Subject>;

fn key_digests(part: &EventPart) -> Result<Vec<KeyDigest>> {
    let keys = CanonicalKeys::encode(&part.keys)?;
    Ok((0..part.len()).map(|at| xxh3_64(keys.get(at))).collect())
}

/// Adds the events that keep rows on their keys, and reports what is left open.
///
/// # Errors
/// Storage failures.
pub(super) async fn check(
    means: &SliceMeans,
    watched: &[WatchedKey],
    backlog: &mut Backlog,
) -> Result<KeyChanges> {
    let (table, mut report) = (&*means.table, KeyChanges::default());
    let replaces = matches!(means.rules.mode(), MergeMode::Last | MergeMode::Flagged);
    let may_overlap = replaces && may_overlap(table);
    let has_arrivals = may_overlap && backlog.has_key_changes();
    if !has_arrivals && !backlog.has_incomplete() && watched.is_empty() {
        return Ok(report);
    }
    let watched: HashMap<_, _> = watched.iter().map(|own| (own.key(), own)).collect();
    let mut subjects = find_subjects(table, backlog, &watched, may_overlap).await?;
    if !subjects.is_empty() {
        backlog.visit(|part| collect_events(means, part, &mut subjects, may_overlap))?;
    }
    let keeps_rows = !replaces || means.history.is_some();
    let spec = &table.resolved.spec;
    let has_only_ids = spec.holds_documents() && spec.source.shard_key.is_none();
    // A connector resends only the transaction that it has not completed. Protocol 12 cannot remember that one.
    let events = subjects.values().flat_map(|subject| &subject.events);
    let last_insert = events
        .filter(|own| own.step == Step::Arrival)
        .max_by_key(|own| &own.sequence);
    let open_transaction = last_insert
        .filter(|_| means.rules.can_stop())
        .and_then(|own| own.commit_time);
    let mut displacing = HashSet::new();
    for (
        key,
        Subject {
            head,
            mut events,
            source,
        },
    ) in subjects
    {
        events.extend(
            means
                .rules
                .truncates(source.as_deref())
                .map(|sequence| KeyEvent {
                    sequence: sequence.clone(),
                    step: Step::Truncate,
                    commit_time: None,
                    values: None,
                }),
        );
        events.sort_by(|a, b| (&a.sequence, a.step).cmp(&(&b.sequence, b.step)));
        // Copies of an event need not all name the old key.
        events.dedup_by(|b, a| {
            a.sequence == b.sequence && (a.step == b.step || a.step > Step::Delete)
        });
        let before = watched.get(&key).map(|own| own.watch(&table.encoder));
        let before = before.transpose()?;
        let mut verdict = if has_only_ids {
            documents::follow(head.as_ref(), before.clone(), &events)
        } else {
            timeline::follow(head.as_ref(), before.clone(), &events, keeps_rows)
        };
        verdict.watch.take_if(|(reason, insert)| {
            *reason == Reason::Inserted && insert.commit_time != open_transaction
        });
        report.moved += u64::from(verdict.has_moved);
        report.undetermined += u64::from(verdict.is_undetermined);
        report.incomplete += u64::from(verdict.is_unresolved);
        displacing.extend(verdict.displacing.into_iter().map(|own| (key, own)));
        if verdict.watch != before {
            let changes = &mut report.journal.watched;
            changes.removed.extend(before.map(|_| key));
            if let Some(watch) = &verdict.watch {
                let watch = WatchedKey::new(key, watch, &table.encoder, table.now_ms)?;
                changes.added.push(watch);
            }
        }
    }
    keep_rows(table, backlog, displacing)?;
    Ok(report)
}

/// MySQL checks a unique key after each row, so it never has two rows under one.
fn may_overlap(table: &TableView) -> bool {
    let format = table.resolved.spec.source.format;
    !super::has_binlog_positions(table)
        && !matches!(format, SourceFormat::Maxwell | SourceFormat::Canal)
}

/// The keys of arrivals, the watched keys that have events, and the keys of incomplete updates that have no row.
async fn find_subjects(
    table: &TableView,
    backlog: &Backlog,
    watched: &HashMap<KeyDigest, &WatchedKey>,
    may_overlap: bool,
) -> Result<Subjects> {
    let mut subjects = Subjects::new();
    let (mut keys, mut places) = (Vec::new(), Vec::<RecordPlace>::new());
    for number in 0.. {
        let Some(part) = backlog.part(number)? else {
            break;
        };
        let digests = key_digests(&part)?;
        let is_subject = |event: usize| {
            (may_overlap && part.is_key_change(event)) || watched.contains_key(&digests[event])
        };
        let is_wanted = |event: usize| is_subject(event) || part.is_incomplete(event);
        let events = (0u32..).take(part.len());
        let events: Vec<u32> = events.filter(|event| is_wanted(*event as usize)).collect();
        if events.is_empty() {
            continue;
        }
        let own = take_arrays(&part.keys, &UInt32Array::from(events.clone()), None);
        let located = heads::locate(table, &own.map_err(failed)?).await?;
        for (event, place) in events.into_iter().zip(located) {
            let key = digests[event as usize];
            let has_row = place.as_ref().is_some_and(|place| place.is_visible);
            if (is_subject(event as usize) || !has_row)
                && subjects.insert(key, Subject::default()).is_none()
                && let Some(place) = place
            {
                keys.push(key);
                places.push(place);
            }
        }
    }
    for (key, head) in keys.into_iter().zip(heads::read(table, &places).await?) {
        subjects.entry(key).or_default().head = head;
    }
    Ok(subjects)
}

fn collect_events(
    means: &SliceMeans,
    part: &EventPart,
    subjects: &mut Subjects,
    may_overlap: bool,
) -> Result<()> {
    let (table, keys) = (&*means.table, key_digests(part)?);
    if !keys.iter().any(|key| subjects.contains_key(key)) {
        return Ok(());
    }
    let sequences = table.encoder.encode(&part.sequence)?;
    let mut digests = Digests::new(table, part)?;
    for (event, key) in keys.iter().enumerate() {
        let Some(subject) = subjects.get_mut(key) else {
            continue;
        };
        let step = match part.kinds[event] {
            EventKind::Delete => Step::Delete,
            _ if part.is_key_change(event) && may_overlap => Step::Arrival,
            _ if part.is_incomplete(event) && !part.is_key_change(event) => Step::Incomplete,
            EventKind::Upsert => Step::Upsert,
        };
        subject.source = means
            .rules
            .truncated_source(&part.keys, event)
            .map(str::to_owned);
        subject.events.push(KeyEvent {
            sequence: SequenceBytes::from_row(sequences.row(event)),
            step,
            commit_time: part.commit_time(event),
            values: (step <= Step::Arrival).then(|| digests.of(event)).flatten(),
        });
    }
    Ok(())
}

/// Digests of the values of a part's events.
struct Digests<'a> {
    columns: Vec<(&'a ArrayRef, Encoder)>,
    text: Vec<u8>,
}

impl<'a> Digests<'a> {
    fn new(table: &TableView, part: &'a EventPart) -> Result<Self> {
        let columns = table.layout.payload_columns().zip(&part.payload);
        let columns = columns.filter(|(column, _)| column.name != hidden::COMMIT_TIME);
        let columns = columns.filter_map(|(_, own)| own.values.as_ref());
        let columns = columns.map(|values| Ok((values, Encoder::new(values)?)));
        Ok(Self {
            columns: columns.collect::<Result<_>>()?,
            text: Vec::new(),
        })
    }

    /// None if all values are NULL.
    fn of(&mut self, event: usize) -> Option<u64> {
        self.text.clear();
        for (values, encoder) in &self.columns {
            if values.is_valid(event) {
                encoder.write(event, &mut self.text);
            }
        }
        (!self.text.is_empty()).then(|| xxh3_64(&self.text))
    }
}

/// Adds a key change to the same key for each of these deletes.
fn keep_rows(
    table: &TableView,
    backlog: &mut Backlog,
    mut deletes: HashSet<(KeyDigest, SequenceBytes)>,
) -> Result<()> {
    if deletes.is_empty() {
        return Ok(());
    }
    let mut added = Vec::new();
    backlog.visit(|part| {
        let sequences = table.encoder.encode(&part.sequence)?;
        let keys = key_digests(part)?;
        let events = (0u32..).take(part.len()).filter(|event| {
            let at = *event as usize;
            part.kinds[at] == EventKind::Delete
                && deletes.remove(&(keys[at], SequenceBytes::from_row(sequences.row(at))))
        });
        added.push(staying(table, part.take(&events.collect::<Vec<_>>())?)?);
        Ok(())
    })?;
    added.into_iter().try_for_each(|part| backlog.take(part))
}

/// Turns deletes into key changes that set nothing but their commit time.
fn staying(table: &TableView, mut deletes: EventPart) -> Result<EventPart> {
    for (column, own) in table.layout.payload_columns().zip(&mut deletes.payload) {
        if column.name != hidden::COMMIT_TIME {
            *own = PayloadColumn::default();
        }
    }
    let field = |name: &str, data_type: &DataType| Field::new(name, data_type.clone(), true);
    let keys = table.layout.key_columns();
    let fields = keys.map(|key| field(&key.name, &key.data_type)).collect();
    let old_keys = StructArray::try_new(fields, deletes.keys.clone(), None).map_err(failed)?;
    Ok(EventPart {
        kinds: vec![EventKind::Upsert; deletes.len()],
        old_keys: Some(old_keys),
        clues: None,
        ..deletes
    })
}

fn failed(error: arrow::error::ArrowError) -> Error {
    Error::internal("failed to gather keys").with_source(error)
}
