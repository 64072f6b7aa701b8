//! How the sources of a snapshot are read: every row gets the snapshot's sequence.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::new_null_array;
use serde::{Deserialize, Serialize};
use tidegate_change::sequence::{SequenceBytes, SequenceEncoder};
use tidegate_change::source::InputOrder;
use tidegate_change::spec::{
    AbsentFields, Dialect, ResolvedSpec, SOURCE_TABLE, SourceFormat, TableLayout, TableMode,
};
use tidegate_change::{Code, Error, Result, Snapshot, Warning, WarningCode, json};
use tidegate_decode::{Chunks, DecodePlan};

use super::settle::{Settled, known_or_empty};
use super::spec::ReadSpec;
use crate::events::event_part::EventPart;
use crate::read::known_rows::KnownRows;
use crate::read::scope::Scope;
use crate::table::progress::{self, Progress, sequence_from_json};
use crate::work::Work;

/// A snapshot that is being read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SnapshotRead {
    /// Its version or position.
    pub given: Snapshot,
    /// The commit time of its rows, in microseconds.
    pub time: i64,
    /// Set only where the whole batch runs in this process.
    #[serde(skip)]
    pub(crate) known: Option<Arc<KnownRows>>,
}

impl ReadSpec {
    pub(crate) fn known_rows(&self) -> Option<&KnownRows> {
        self.snapshot.as_ref()?.known.as_deref()
    }

    /// The position of the source table among the keys, if the batch resyncs a merged table. A mirror sets its own limits.
    pub(super) fn resyncs_by_source(&self, layout: &TableLayout) -> Option<usize> {
        let spec = &self.resolved.spec;
        let is_resync = self.snapshot.is_some() && spec.mode == TableMode::Cdc;
        layout
            .source_key()
            .filter(|_| is_resync && spec.source.format != SourceFormat::Postgres)
    }

    /// For `mode: snapshot`: sets the columns that the export lacks to NULL (R-P5), and checks the scope (R-P8).
    pub(super) fn as_snapshot_rows(&self, mut part: EventPart) -> Result<EventPart> {
        let spec = &self.resolved.spec;
        let (Some(snapshot), TableMode::Snapshot) = (&self.snapshot, spec.mode) else {
            return Ok(part);
        };
        let (layout, rows) = (self.resolved.layout()?, part.len());
        for (column, own) in layout.payload_columns().zip(&mut part.payload) {
            if own.values.is_none() && spec.absent_fields == AbsentFields::Null {
                own.values = Some(new_null_array(&column.data_type, rows));
            }
        }
        // This round may still add the scope's columns. Settling reports a scope that stays invalid.
        if let Ok(scope) = Scope::new(
            snapshot.given.scope.as_deref(),
            snapshot.given.scope_dialect,
            &layout,
        ) {
            scope.check(&spec.name, &layout, &part)?;
        }
        Ok(part)
    }

    /// The events that must be merged.
    pub(super) fn without_unchanged(&self, part: EventPart) -> Result<EventPart> {
        match self.known_rows() {
            Some(known) => known.without_unchanged(&self.resolved.layout()?, &part),
            None => Ok(part),
        }
    }

    /// The first round of a batch. Rejects a snapshot with a wrong version before anything is read.
    ///
    /// # Errors
    /// `OUT_OF_ORDER_SNAPSHOT_VERSION`, and the errors of [`Snapshot::check`].
    pub fn for_batch(mut self, work: &Work) -> Result<Self> {
        let (spec, snapshot) = (&work.resolved.spec, work.source_snapshot.as_ref());
        self.is_seed = work.input_order == InputOrder::Seed;
        if !self.is_seed {
            Snapshot::check(snapshot, spec)?;
        }
        let progress: Progress = work.snapshot.domain(progress::PROGRESS)?;
        self.latest_time = progress.times.latest;
        if let Some(snapshot) = snapshot.filter(|_| spec.mode == TableMode::Snapshot) {
            let encoder = SequenceEncoder::new(&spec.version_type()?)?;
            let version = snapshot.sequence(spec, encoder.data_type())?;
            let bytes = SequenceBytes::from_row(encoder.encode(&version)?.row(0));
            let order = Some(bytes).cmp(&sequence_from_json(&encoder, &progress.watermark)?);
            // The scopes of one export share its version.
            if (order.is_lt() && !snapshot.may_lag) || (order.is_eq() && snapshot.scope.is_none()) {
                let (name, last, found) =
                    (&spec.name, progress.watermark, json::value_at(&version, 0)?);
                let message = format!(
                    "table {name}: expected a snapshot version greater than {last}, found {found}"
                );
                return Err(
                    Error::new(Code::OutOfOrderSnapshotVersion, message).with_hint(
                        "apply snapshots in version order; a corrected export needs a new version",
                    ),
                );
            }
        }
        self.snapshot = snapshot.map(|given| SnapshotRead {
            given: given.clone(),
            known: None,
            time: progress.times.snapshot_time(work.now_ms),
        });
        Ok(self)
    }
}

/// The plan that decodes the sources. A snapshot needs no sequence columns, and may be a plain dump even if the table's
/// changes come in a CDC format; `open` opens the source with a number, to detect that.
pub(super) fn decode_plan(
    spec: &ReadSpec,
    sources: usize,
    open: impl Fn(&DecodePlan, usize) -> Result<Chunks>,
) -> Result<DecodePlan> {
    if spec.is_seed {
        return DecodePlan::new(&super::seed::reading_spec(&spec.resolved)?);
    }
    if spec.snapshot.is_none() {
        return DecodePlan::new(&spec.resolved);
    }
    let mut resolved: ResolvedSpec = spec.resolved.clone();
    resolved.spec.sequence_by = None;
    let own = DecodePlan::new(&resolved)?;
    // An error here only means that the format is another one. If it is not, reading reports the error again.
    let has_events = |source| {
        let chunk = open(&own, source)
            .ok()
            .and_then(|mut chunks| chunks.next()?.ok());
        let decoded = chunk.and_then(|chunk| own.decode(&chunk).ok());
        decoded.is_some_and(|decoded| {
            let is_own = |batch: &tidegate_change::SourceBatch| {
                !batch.is_empty() || batch.other.0.contains_key("other_table")
            };
            decoded.batches.iter().any(is_own)
        })
    };
    if resolved.spec.source.format == SourceFormat::Flat || (0..sources).any(has_events) {
        return Ok(own);
    }
    resolved.spec.source.format = SourceFormat::Flat;
    resolved.spec.source.table = None;
    resolved.spec.source.metadata_columns.clear();
    for column in &mut resolved.columns {
        // A dump has decimal text where the change stream has base64.
        column.column.scale = None;
    }
    DecodePlan::new(&resolved)
}

/// Warns of the columns that a resync leaves as they are. A dump is not expected to have those that describe changes.
fn missing_columns(
    resolved: &ResolvedSpec,
    layout: &TableLayout,
    carried: &[bool],
) -> Vec<Warning> {
    let spec = &resolved.spec;
    let sequence = spec.sequence_by.iter().flat_map(|own| own.names());
    let exempt: Vec<_> = sequence
        .chain(spec.source.metadata_columns.values())
        .collect();
    let message = "the dump lacks this column, so its stored values were kept and may be stale; \
                   resync from a dump that has it, or drop the column";
    let columns = layout.payload_columns().zip(carried);
    columns
        .filter(|(column, carried)| !**carried && !exempt.contains(&&column.name))
        .map(|(column, _)| {
            Warning::new(WarningCode::ColumnNotResynced, message).in_column(&column.name)
        })
        .collect()
}

impl Settled {
    /// Adds the snapshot's sequence, and for a resync the truncate at that position. In a merged table, that reaches only the
    /// `dumped` source tables.
    pub(super) fn with_snapshot(
        mut self,
        spec: &ReadSpec,
        dumped: BTreeSet<String>,
    ) -> Result<Self> {
        let Some(snapshot) = &spec.snapshot else {
            return Ok(self);
        };
        let table = &self.resolved.spec;
        if self.counts.events == 0 && self.counts.other.contains_key("other_table") {
            let message = format!(
                "table {}: the snapshot has only rows of other tables",
                table.name
            );
            return Err(Error::new(Code::InvalidRecord, message).with_hint("check `source.table`"));
        }
        let layout = match table.mode {
            TableMode::Snapshot => known_or_empty(&self.resolved, self.resolved.layout())?,
            _ => self.resolved.layout()?,
        };
        Scope::new(
            snapshot.given.scope.as_deref(),
            snapshot.given.scope_dialect,
            &layout,
        )
        .map_err(|e| e.context(format!("table {}", table.name)))?;
        if table.mode == TableMode::Cdc && self.counts.events > 0 {
            for warning in missing_columns(&self.resolved, &layout, &self.carried) {
                self.counts.warnings.push(warning);
            }
        }
        let is_by_source = spec.resyncs_by_source(&layout).is_some();
        let data_type = layout.sequence_type.ok_or_else(|| {
            let message = format!(
                "table {}: the type of --snapshot-position is unknown until the first change event",
                table.name
            );
            Error::new(Code::InvalidArgument, message)
                .with_hint("apply some change events first; the result is the same in either order")
        })?;
        let sequence = json::value_at(&snapshot.given.sequence(table, &data_type)?, 0)?;
        self.truncates.clear();
        self.source_truncates.clear();
        self.snapshot_scope.clone_from(&snapshot.given.scope);
        self.scope_dialect = snapshot.given.scope_dialect;
        if is_by_source {
            if dumped.is_empty() {
                let message = format!(
                    "table {}: the dump has no row, so it names no source table",
                    table.name
                );
                return Err(Error::new(Code::InvalidArgument, message).with_hint(format!(
                    "to remove the rows of a source table, use SQL's DELETE with a condition on {SOURCE_TABLE}"
                )));
            }
            for name in &dumped {
                if spec.order.is_of_other_log(name, &sequence) {
                    let message = format!(
                        "table {}: only other source tables have reached the position, so later changes of {name} could be lost",
                        table.name
                    );
                    return Err(Error::new(Code::InvalidArgument, message).with_hint("read the position from the database of that table before you start the dump"));
                }
            }
            let names = Vec::from_iter(
                dumped
                    .iter()
                    .map(|name| format!("'{}'", name.replace('\'', "''"))),
            );
            self.snapshot_scope = Some(format!("{SOURCE_TABLE} IN ({})", names.join(", ")));
            self.scope_dialect = Some(Dialect::Legacy);
            self.source_truncates = dumped
                .into_iter()
                .map(|name| (name, sequence.to_string()))
                .collect();
        } else if table.mode == TableMode::Cdc {
            self.truncates.insert(sequence.to_string());
        }
        self.snapshot = sequence;
        self.is_correction = snapshot.given.is_correction;
        Ok(self)
    }
}
