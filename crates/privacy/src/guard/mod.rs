//! Keeps hidden values out of what a batch stores. Every source passes through it.
//!
//! [`Guard`] checks and masks rows as they are decoded, and reduces quarantined records to their safe fields.
//! [`check_batch`] and [`check_moves`] then return a [`crate::Verdict`] on the whole batch, before any of it is written.

mod batch;
mod facts;
mod records;
mod renames;
mod repeats;
pub mod samples;
mod state;
#[cfg(test)]
mod tests;
mod unguarded;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use tidegate_change::source::{HAS_UNAVAILABLE, RawRecords};
use tidegate_change::spec::{AbsentFields, HiddenColumns, ResolvedSpec, SourceFormat};
use tidegate_change::{Code, Result, SourceBatch, TableSpec};

pub use self::batch::{check_batch, compares_versions, guard_columns};
pub use self::facts::{FieldFacts, TableFacts};
pub use self::records::WITHHELD;
pub use self::renames::check_moves;
pub use self::renames::forms::KnownForms;
pub use self::renames::versions::{
    MovedColumn, SampledKey, ValidChanges, VersionSample, VersionSampler,
};
pub use self::state::{Presence, StoredMasks};
pub use self::unguarded::UnguardedTable;
use crate::masks::Masks;

const STRICT: &str = "hiddenColumns.strict";

/// The guard of a table with hidden or excluded columns.
#[derive(Clone, Debug)]
pub struct Guard {
    spec: Arc<TableSpec>,
    hidden: Arc<HiddenColumns>,
    /// The column that each field fills, by the field's lowercase name.
    columns: Arc<BTreeMap<String, String>>,
    masks: Option<Masks>,
    /// Whether a reject keeps the fields that have no column. In an input with hidden columns, they may be renamed ones.
    keeps_unknown: bool,
}

fn answers_property(column: &str) -> String {
    format!("column.{}.answers", column.trim().to_lowercase())
}

impl Guard {
    /// Ends a warning about input that a strict table rejects.
    pub const STRICT_HINT: &'static str =
        "remove the table property hiddenColumns.strict to stop on such input";

    /// Whether the table stops, instead of warning, on input that is equally likely to be harmless. That is the default.
    #[must_use]
    pub fn is_strict(spec: &TableSpec) -> bool {
        spec.properties
            .get(STRICT)
            .is_none_or(|value| value != "false")
    }

    /// Whether every poll of a view with untraced columns compares all rows, even without a sign of a change.
    #[must_use]
    pub fn always_compares_rows(spec: &TableSpec) -> bool {
        spec.properties
            .get(STRICT)
            .is_some_and(|value| value == "true")
    }

    /// Whether an event that lacks a value sets its column to NULL.
    pub(crate) fn has_whole_rows(spec: &TableSpec) -> bool {
        spec.absent_fields == AbsentFields::Null
            && spec.ignore_null_updates.is_off()
            && spec.columns_to_update.is_none()
    }

    /// None if neither the table nor its stream has hidden columns.
    #[must_use]
    pub fn of(resolved: &ResolvedSpec) -> Option<Self> {
        let is_needed = resolved.spec.guards_rejects();
        is_needed.then(|| Self::new(resolved, resolved.hidden()))
    }

    /// As [`Self::masking`], but a table without hidden columns also gets one if its rejects must omit excluded columns.
    pub fn reading(resolved: &ResolvedSpec, masks: Option<Masks>) -> Option<Self> {
        match resolved.omitted_from_rejects() {
            Some(omitted) => Some(Self::new(resolved, omitted)),
            None => Self::masking(resolved, masks),
        }
    }

    fn new(resolved: &ResolvedSpec, hidden: HiddenColumns) -> Self {
        let fields = resolved.field_names();
        let columns = fields.map(|(field, column)| (field.to_lowercase(), column.to_owned()));
        Self {
            spec: Arc::new(resolved.spec.clone()),
            hidden: Arc::new(hidden),
            columns: Arc::new(columns.collect()),
            masks: None,
            keeps_unknown: !resolved.spec.guards_rejects(),
        }
    }

    /// Records that a column may be stored. A repeated answer is counted, because it concerns a later migration.
    pub fn allow(spec: &mut TableSpec, column: &str) {
        match Self::answers(spec, column) {
            0 => spec.allow(column),
            count => drop(spec.properties.insert(
                answers_property(column),
                count.saturating_add(1).to_string(),
            )),
        }
    }

    /// How often the user has allowed a column.
    pub(crate) fn answers(spec: &TableSpec, column: &str) -> u32 {
        if !spec.allows(column) {
            return 0;
        }
        let count = spec.properties.get(&answers_property(column));
        count.and_then(|count| count.parse().ok()).unwrap_or(1)
    }

    /// The guard that also applies the table's masks.
    pub fn masking(resolved: &ResolvedSpec, masks: Option<Masks>) -> Option<Self> {
        Self::of(resolved).map(|guard| Self { masks, ..guard })
    }

    /// Checks rows that have not been masked yet.
    ///
    /// # Errors
    /// `INVALID_SPEC` if a new column repeats a hidden text of its row.
    pub fn check(&self, rows: &RecordBatch) -> Result<()> {
        let names = rows
            .schema_ref()
            .fields()
            .iter()
            .map(|field| field.name().as_str());
        let (hidden, mut new): (Vec<_>, Vec<_>) = names
            .zip(rows.columns())
            .filter(|(_, values)| values.null_count() < values.len())
            .partition(|(name, _)| self.hidden.get(name).is_some());
        new.retain(|(name, _)| self.spec.is_marked_new(name));
        let Some((column, original)) = repeats::find(&new, &hidden)? else {
            return Ok(());
        };
        let reason = format!("a new column repeats a value of the hidden column {original}");
        Err(self.spec.uncertain_column(column, &reason))
    }

    /// As [`Self::check`]. PostgreSQL omits a large value that did not change, so a large new one may be its copy.
    ///
    /// # Errors
    /// `INVALID_SPEC` if a new column may hold a hidden value.
    pub fn check_events(&self, batch: &SourceBatch) -> Result<()> {
        self.check(&batch.columns)?;
        let fields = batch.columns.schema_ref().fields();
        let is_mirror = self.spec.source.format == SourceFormat::Postgres;
        for (original, authored) in fields.iter().zip(&batch.authored) {
            let may_be_omitted = is_mirror || original.metadata().contains_key(HAS_UNAVAILABLE);
            let is_hidden = self.hidden.get(original.name()).is_some();
            let Some(authored) = authored.as_ref().filter(|_| may_be_omitted && is_hidden) else {
                continue;
            };
            let omitted = !authored;
            for (field, values) in fields.iter().zip(batch.columns.columns()) {
                let name = field.name();
                let is_new = self.spec.is_marked_new(name) && self.hidden.get(name).is_none();
                if is_new && repeats::has_large_value(values, omitted.set_indices())? {
                    let reason = format!(
                        "a new column has a large value in an event that omits the hidden column {}",
                        original.name()
                    );
                    return Err(self.spec.uncertain_column(name, &reason));
                }
            }
        }
        Ok(())
    }

    /// Masks decoded events, and reduces the records that they came from.
    ///
    /// # Errors
    /// `INVALID_SPEC` if a hashed column is not a string.
    pub fn events(guard: Option<&Self>, mut batch: SourceBatch) -> Result<SourceBatch> {
        let Some(guard) = guard else {
            return Ok(batch);
        };
        for event in &mut batch.invalid {
            event.raw = guard.reject(event.code, &event.raw);
        }
        batch.origin.records = Some(Arc::new(SafeRecords {
            guard: guard.clone(),
            records: batch.origin.records.take(),
            numbers: batch.origin.rows.clone(),
            decoded: batch.columns.clone(),
        }));
        match &guard.masks {
            Some(masks) => masks.events(batch),
            None => Ok(batch),
        }
    }

    /// What a reject keeps of its record.
    pub fn reject(&self, reason: Code, record: &str) -> String {
        match reason {
            // In a malformed record, a value may be in the wrong field. A late event has no record.
            Code::InvalidRecord | Code::LateBeyondRetention => WITHHELD.to_owned(),
            _ => self.safe_record(record),
        }
    }
}

/// The records of a source, reduced when a reject asks for one.
#[derive(Debug)]
struct SafeRecords {
    guard: Guard,
    records: Option<Arc<dyn RawRecords>>,
    /// The record number of each event.
    numbers: Vec<u64>,
    /// The clear values of the events, for a source without text.
    decoded: RecordBatch,
}

impl SafeRecords {
    fn decoded_json(&self, row: u64) -> Option<String> {
        let event = self.numbers.iter().position(|number| *number == row)?;
        let mut text = Vec::new();
        tidegate_change::json::write_rows(&self.decoded.slice(event, 1), &mut text).ok()?;
        String::from_utf8(text).ok()
    }
}

impl RawRecords for SafeRecords {
    fn line(&self, row: u64) -> Option<u64> {
        self.records.as_ref()?.line(row)
    }

    /// Never None, because the caller would then store the event's columns, including the excluded ones.
    fn json(&self, row: u64) -> Option<String> {
        let text = self.records.as_ref().and_then(|records| records.json(row));
        let text = text.or_else(|| self.decoded_json(row));
        Some(self.guard.safe_record(&text.unwrap_or_default()))
    }
}
