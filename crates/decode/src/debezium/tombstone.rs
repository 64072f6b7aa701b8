//! Kafka tombstones. One that follows its delete is skipped; any other is the delete.

use tidegate_change::source::{Place, SourceOperation};
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Result, Warning, WarningCode};

use super::decoder::Decoder;
use super::image::{Image, unwrapped};
use super::record::Record;
use super::source_block::{plain, text, whole};
use crate::findings::FoundAt;
use crate::order::{Orphan, PartitionRun, Position};
use crate::plan::DecodePlan;
use crate::scan::Raw;

/// Whether a record without a value may stand for a delete among plain rows.
pub(crate) fn is_flat_tombstone(plan: &DecodePlan, place: Place) -> bool {
    plan.change.takes_deletes && place.offset.is_some() && !plan.keys.is_empty()
}

/// Why a tombstone among plain rows cannot be applied.
pub(crate) fn flat_obstacle(plan: &DecodePlan, has_key: bool) -> Option<Warning> {
    let warning = |cause| Warning::new(WarningCode::TombstoneSkipped, cause);
    if !has_key {
        let cause = "a tombstone's key is not an object with the table's key columns, so its row would remain";
        let remedy = "give later records such keys, or send deletes as rows that `apply_as_deletes` selects; then continue, and send this delete again";
        return Some(warning(cause).with_remedy(remedy));
    }
    let cause = "a tombstone has no sequence, so its row would remain";
    (!plan.change.orders_tombstones).then(|| warning(cause).with_remedy("set `ties: later_batch`"))
}

fn key_digest(plan: &DecodePlan, record: &Record<'_>) -> u64 {
    record
        .key
        .map_or(0, |key| plan.record_key_digest(unwrapped(key).as_bytes()))
}

/// The topic that a record would have had, which Debezium's topic router adds to the key.
fn original_topic(key: &str) -> Option<&str> {
    let (_, rest) = key.rsplit_once("\"__dbz__physicalTableIdentifier\":")?;
    rest.split('"').nth(1)
}

impl<'p> Decoder<'p> {
    /// The partition and the offset of a record, in the formats that have tombstones.
    pub(super) fn run_of(&mut self, record: &Record<'_>) -> Option<(&mut PartitionRun, i64)> {
        let format = self.plan.change.source.format;
        if !matches!(format, SourceFormat::Debezium | SourceFormat::DebeziumFlat) {
            return None;
        }
        let (topic, offset) = plain(record.topic).zip(whole(record.offset))?;
        let partition = whole(record.partition).unwrap_or(0);
        Some((self.partitions.run(topic, partition)?, offset))
    }

    /// Notes a change in its partition.
    pub(super) fn track_change(
        &mut self,
        record: &Record<'_>,
        operation: SourceOperation,
        is_own: bool,
    ) {
        let plan = self.plan;
        let Some((run, offset)) = self.run_of(record) else {
            self.partitions.has_untracked |= is_own;
            return;
        };
        run.add_change(offset, operation == SourceOperation::Delete, || {
            key_digest(plan, record)
        });
        if !is_own {
            run.add_other_table();
        }
    }

    /// Notes that a change is this table's. Returns its position, if a tombstone before it raises that.
    pub(super) fn track_own(
        &mut self,
        record: &Record<'_>,
        operation: SourceOperation,
        position: Option<&Position<'_>>,
    ) -> Option<Position<'p>> {
        let plan = self.plan;
        let (run, offset) = self.run_of(record)?;
        run.add_own(offset, position, operation == SourceOperation::Truncate);
        if run.table.is_none() {
            run.table = record.source.as_ref().and_then(|source| {
                let qualifier = text(source.schema).or_else(|| text(source.db));
                Some((
                    qualifier.unwrap_or_default().into(),
                    text(source.table)?.into(),
                ))
            });
        }
        let place = (
            plain(record.topic)?,
            whole(record.partition).unwrap_or(0),
            offset,
        );
        let tombstones = &plan.change.rules.tombstones;
        tombstones.raise(place, position?, || key_digest(plan, record))
    }

    /// Adds a record without a value.
    pub(crate) fn add_null(&mut self, record: &Record<'_>, place: Place) -> Result<()> {
        let plan = self.plan;
        if plan.change.source.format == SourceFormat::Flat && is_flat_tombstone(plan, place) {
            return self.add_flat_tombstone(record, place);
        }
        let (Some(key), Some(topic)) = (record.key.map(unwrapped), plain(record.topic)) else {
            self.rows.other.count("null");
            return Ok(());
        };
        let digest = key_digest(plan, record);
        let is_orphan = self
            .run_of(record)
            .is_some_and(|(run, _)| !run.follows_delete(digest));
        let is_orphan = is_orphan && original_topic(&key).is_none_or(|name| self.may_select(name));
        let image = is_orphan
            .then(|| self.key_columns(record, Raw(&key)))
            .flatten();
        let orphan = is_orphan.then(|| Orphan {
            key: digest,
            has_key_columns: image.is_some(),
            can_be_undated: plan.change.orders_tombstones,
            may_be_selected: self.may_select(original_topic(&key).unwrap_or(topic)),
            origin: original_topic(&key).map(str::to_owned),
            at: FoundAt {
                file: self.rows.source().file,
                line: place.line.unwrap_or(place.row + 1),
            },
            ..Orphan::default()
        });
        // A later change of the key replaces the row anyway, but neither ends a version nor need have a higher sequence.
        let always_matters = plan.change.source.format == SourceFormat::DebeziumFlat
            && (plan.change.keeps_history || !plan.change.sequence_by.is_empty());
        if let Some((run, offset)) = self.run_of(record) {
            run.add_tombstone(offset, orphan, always_matters);
        }
        let tombstones = &plan.change.rules.tombstones;
        let delete = place
            .offset
            .and_then(|offset| tombstones.get(topic, place.partition.unwrap_or(0), offset));
        let Some((position, key)) = delete.zip(image) else {
            self.rows.other.count("null");
            return Ok(());
        };
        let position = position.as_ref().map(|own| own.borrowed(0));
        self.delete_key(record, place, position.as_ref(), &key)
    }

    fn add_flat_tombstone(&mut self, record: &Record<'_>, place: Place) -> Result<()> {
        let key = record.key.map(unwrapped);
        let image = key
            .as_ref()
            .and_then(|key| self.key_columns(record, Raw(key)));
        match (flat_obstacle(self.plan, image.is_some()), image) {
            (None, Some(key)) => return self.delete_key(record, place, None, &key),
            (warning, _) => self.rows.skip_tombstone(warning, place),
        }
        Ok(())
    }

    /// A record's key, if it has all key columns of the table.
    fn key_columns<'a>(&mut self, record: &Record<'_>, key: Raw<'a>) -> Option<Image<'a>> {
        let image = self.key_image(key, None).ok()?;
        let has_default = |key: usize| {
            self.plan
                .columns
                .get(key)
                .is_some_and(|own| own.default.is_some())
        };
        let is_routed = |key| self.plan.source_table == Some(key) && record.routed_table.is_some();
        let keys = &self.plan.keys;
        let is_complete = keys.iter().any(|key| image.raw(*key).is_some())
            && keys
                .iter()
                .all(|key| image.raw(*key).is_some() || has_default(*key) || is_routed(*key));
        is_complete.then_some(image)
    }

    /// Topics are named prefix.schema.table, unless they were rerouted.
    fn may_select(&self, topic: &str) -> bool {
        let mut parts = topic.rsplit('.');
        let (table, qualifier) = (parts.next().unwrap_or_default(), parts.next());
        let filter = self.plan.change.filter.as_ref();
        filter.is_none_or(|own| {
            own.matches(None, qualifier, table) || own.matches(qualifier, None, table)
        })
    }
}
