//! Warnings that follow from the outcome of a whole batch.

use std::collections::BTreeSet;

use tidegate_change::quoting::{suggested_name, yaml_text};
use tidegate_change::source::InputOrder;
use tidegate_change::spec::TableLayout;
use tidegate_change::spec::layout::SequenceSource;
use tidegate_change::{Counters, Warning, WarningCode};
use tidegate_delta::actions::Action;

use crate::read::spec::ReadCounts;
use crate::table::TableView;

/// The partitions with a new small file from which a commit's files cost more than its rows.
const MANY_PARTITIONS: usize = 50;
const SMALL_FILE_BYTES: i64 = 1 << 20;
/// The price of a million objects on S3: a PUT and a HEAD to commit each, and a GET to compact it.
const DOLLARS_PER_MILLION_FILES: f64 = 5.8;

/// The warning for the first commit after a table's load that writes small files to many partitions.
pub(super) fn many_partitions(table: &TableView, actions: &[Action]) -> Option<Warning> {
    let spec = &table.resolved.spec;
    let column = spec.partition_by.first()?;
    if table.progress.has_warned_of_partitions || table.snapshot.files.is_empty() {
        return None;
    }
    let partitions: BTreeSet<_> = actions
        .iter()
        .filter_map(|action| match action {
            Action::Add(file) => Some(file),
            _ => None,
        })
        .filter(|file| file.size < SMALL_FILE_BYTES && !table.snapshot.files.contains(&file.path))
        .map(|file| &file.partition_values)
        .collect();
    let count = partitions.len();
    let dollars = count as f64 * DOLLARS_PER_MILLION_FILES / 1_000.0;
    let alternative = if spec.keys.is_empty() {
        format!("`CLUSTER BY ({})`", suggested_name(column))
    } else {
        format!("`cluster_by: [{}]`", yaml_text(column))
    };
    let message = format!(
        "a commit wrote small files to {count} partitions; 1,000 such commits cost ${dollars:.2} in S3 requests, and several \
         times the CPU time; commit less often, or use a table with {alternative} instead of partition_by"
    );
    (count >= MANY_PARTITIONS).then(|| Warning::new(WarningCode::ManyPartitions, message))
}

/// The warnings of the read phase, with those for ties (R-T5) and for batches that had no effect.
pub(super) fn of_batch(
    (spec, layout): (&tidegate_change::TableSpec, &TableLayout),
    read: &ReadCounts,
    counters: &Counters,
    (tie_position, order): (Option<String>, Option<InputOrder>),
) -> Vec<Warning> {
    let mut warnings = read.warnings.clone();
    let column = match &layout.sequence_by {
        SequenceSource::Column(name) => Some(name.clone()),
        SequenceSource::Struct(names) => Some(names.join(", ")),
        SequenceSource::Position | SequenceSource::None => None,
    };
    if counters.ties > 0 {
        let message = match order {
            None if spec.ties == Some(tidegate_change::spec::Ties::GreatestValue) => {
                "different events have the same key and sequence, so their values decided the winner; `sequence_by` \
                should be unique within a key, or set `ties: later_batch` to let the later event win"
            }
            None => {
                "different events have the same key and sequence, so a fixed rule decided the winner; `sequence_by` \
                should be unique within a key"
            }
            Some(InputOrder::Ordered | InputOrder::Numbered) => {
                "a delete has the sequence of its row but other values, so it was taken for an update's old image and \
                the row was kept; if such events are real deletes, set `tied_deletes: delete`"
            }
            Some(InputOrder::Unordered | InputOrder::Seed) => {
                "different events have the same key and sequence, and are in one batch without an order or include a \
                delete with other values, so a fixed rule decided the winner; `sequence_by` should be unique within a key"
            }
            Some(InputOrder::Overtaken) => {
                "replayed events or rows of a full load have the same key and sequence as stored events, and lost to \
                them; if they are newer, send them again as changes from the source"
            }
        };
        warnings.push(Warning {
            column: column.clone(),
            position: tie_position,
            ..Warning::new(WarningCode::Ties, message).times(counters.ties)
        });
    }
    // Late events can still fill columns of a partial row, or add history.
    let changed = counters.inserted + counters.updated + counters.deleted;
    let discarded = counters.late + counters.duplicates + counters.quarantined + counters.ignored;
    if counters.late > 0 && changed == 0 && discarded >= counters.events {
        let message = "every event was late or a duplicate, so no row changed; unless this is a \
                       replay, check that the source's sequence has not restarted";
        warnings.push(Warning {
            column,
            ..Warning::new(WarningCode::AllLate, message).times(counters.late)
        });
    }
    let skipped: u64 = read.other.values().sum();
    if counters.events == 0 && read.other.contains_key("other_table") {
        let message = "every event was filtered out because it belongs to another table; check `source.table`";
        warnings.push(Warning::new(WarningCode::AllFiltered, message).times(skipped));
    } else if counters.events == counters.ignored && skipped + counters.ignored > 0 {
        let message = Warning::NO_ROW_EVENTS;
        warnings.push(
            Warning::new(WarningCode::AllFiltered, message).times(skipped + counters.ignored),
        );
    }
    if counters.quarantined > 0 {
        let message = "invalid events were quarantined; `tidegate rejects TABLE` lists them, and \
                       `tidegate rejects replay TABLE` applies them once you have corrected the cause";
        warnings.push(
            Warning::new(WarningCode::QuarantinedEvents, message).times(counters.quarantined),
        );
    }
    if counters.unresolved > 0 {
        let message = "a key change omitted an unchanged value that the table does not have, so it is \
                       NULL; snapshot the table again, and set REPLICA IDENTITY FULL to prevent this";
        warnings
            .push(Warning::new(WarningCode::UnresolvedValues, message).times(counters.unresolved));
    }
    warnings.into_vec()
}
