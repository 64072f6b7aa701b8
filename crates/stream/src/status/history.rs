//! Describes what happens to a pipeline as events of its history.

use std::collections::BTreeMap;

use tidegate_change::spec::{ChangeKind, ResolvedSpec};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind as Kind, PipelineHistory};
use tidegate_rpc::time::timestamp;
use tidegate_rpc::v1;

use crate::checkpoint::Checkpoint;
use crate::run::Failure;

/// Current errors by table. `None` stands for the source.
pub type Failures = BTreeMap<Option<String>, Failure>;

pub fn failures(checkpoint: &Checkpoint) -> Failures {
    let tables = checkpoint.tables.iter();
    let tables = tables.filter_map(|(name, own)| Some((Some(name.clone()), own.error.clone()?)));
    tables
        .chain(checkpoint.error.clone().map(|error| (None, error)))
        .collect()
}

/// The errors of a checkpoint, from those of an earlier one.
pub(crate) fn failures_after(
    mut failures: Failures,
    earlier: &Checkpoint,
    now: &Checkpoint,
) -> Failures {
    let tables = earlier.tables.diff(&now.tables);
    let errors =
        tables.map(|(name, _, own)| (Some(name.clone()), own.and_then(|own| own.error.as_ref())));
    for (subject, error) in errors.chain([(None, now.error.as_ref())]) {
        match error {
            Some(error) => failures.insert(subject, error.clone()),
            None => failures.remove(&subject),
        };
    }
    failures
}

/// Something that a client requested.
pub fn requested(now_ms: i64, kind: Kind, message: &str, by: Option<&str>) -> PipelineEvent {
    PipelineEvent {
        by: by.map(str::to_owned),
        ..PipelineEvent::new(now_ms, kind, message)
    }
}

pub fn error(now_ms: i64, table: Option<String>, failure: &Failure) -> PipelineEvent {
    PipelineEvent {
        table,
        code: Some(failure.code.clone()),
        hint: Some(failure.hint.clone()).filter(|hint| !hint.is_empty()),
        ..PipelineEvent::new(now_ms, Kind::Error, &failure.message)
    }
}

pub(crate) fn recovery(now_ms: i64, table: Option<String>) -> PipelineEvent {
    PipelineEvent {
        table,
        ..PipelineEvent::new(now_ms, Kind::Recovered, "the error has cleared")
    }
}

/// Whether two errors differ only in numbers, such as offsets and durations, which vary between retries.
pub(crate) fn is_repeat(old: &Failure, new: &Failure) -> bool {
    let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    old.code == new.code && words(&old.message) == words(&new.message)
}

/// The errors that began, changed or ended.
pub(crate) fn error_changes(now_ms: i64, old: &Failures, new: &Failures) -> Vec<PipelineEvent> {
    let ended = old.keys().filter(|table| !new.contains_key(table));
    let begun = new
        .iter()
        .filter(|(table, failure)| !old.get(table).is_some_and(|old| is_repeat(old, failure)));
    ended
        .map(|table| recovery(now_ms, table.clone()))
        .chain(begun.map(|(table, failure)| error(now_ms, table.clone(), failure)))
        .collect()
}

pub fn seek(
    now_ms: i64,
    request: &v1::SeekPipelineRequest,
    moves: &[v1::PipelineMove],
    by: Option<&str>,
) -> PipelineEvent {
    let offset = |offset: Option<i64>| offset.map_or_else(|| "none".into(), |n| n.to_string());
    let describe = |step: &v1::PipelineMove| {
        let (from, to) = (offset(step.from_offset), offset(step.to_offset));
        let table = step.table.as_deref().unwrap_or("the reader");
        format!(
            "{table} in {}/{} from {from} to {to}",
            step.topic, step.partition
        )
    };
    let moves: Vec<_> = moves.iter().map(describe).collect();
    let message = format!("seek to {}: {}", request.to, moves.join(", "));
    PipelineEvent {
        table: request.table.clone(),
        ..requested(now_ms, Kind::Seek, &message, by)
    }
}

/// Describes how a table's columns changed. `old` is none for a table that did not exist.
pub(crate) fn schema_change(old: Option<&ResolvedSpec>, new: &ResolvedSpec) -> Option<String> {
    let columns = new.columns.iter().map(|own| &own.column);
    let Some(old) = old else {
        let columns: Vec<_> = columns
            .map(|c| format!("{} {}", c.name, c.type_name))
            .collect();
        return Some(match columns.is_empty() {
            true => "created".to_owned(),
            false => format!("created with {}", columns.join(", ")),
        });
    };
    let known = old.columns.iter().map(|own| &own.column);
    let mut known: BTreeMap<_, _> = known.map(|c| (&c.name, &c.type_name)).collect();
    let mut changes = Vec::new();
    for change in new.column_changes.iter().skip(old.column_changes.len()) {
        if let ChangeKind::Renamed(to) | ChangeKind::Merged(to) = &change.kind
            && let Some(type_name) = known.remove(&change.name)
        {
            known.entry(to).or_insert(type_name);
            changes.push(format!("renamed {} to {to}", change.name));
        }
    }
    for column in columns {
        let (name, to) = (&column.name, &column.type_name);
        match known.remove(name) {
            None => changes.push(format!("added {name} {to}")),
            Some(from) if from != to => changes.push(format!("changed {name} from {from} to {to}")),
            Some(_) => {}
        }
    }
    changes.extend(known.keys().map(|name| format!("dropped {name}")));
    (!changes.is_empty()).then(|| changes.join(", "))
}

/// The events as gRPC messages, oldest first.
pub fn messages(history: &PipelineHistory) -> Vec<v1::PipelineEvent> {
    let message = |event: PipelineEvent| v1::PipelineEvent {
        occurred_at: Some(timestamp(event.time_ms)),
        kind: event.kind.name().to_owned(),
        table: event.table,
        message: event.message,
        code: event.code,
        hint: event.hint,
        by: event.by,
        node_id: event.node.map(|node| node.0),
    };
    history.events().iter().cloned().map(message).collect()
}
