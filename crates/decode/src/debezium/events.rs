//! The events that a change makes, in any JSON format.

use std::sync::Arc;

use arrow::datatypes::DataType;
use tidegate_change::source::{Place, SourceOperation};
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Error, Result, Warning, WarningCode};

use super::decoder::Decoder;
use super::envelope::{envelope_value, source_table};
use super::image::{Image, unwrapped};
use super::key_change::{FirstHalf, old_key_header, unnamed_old_key};
use super::record::{Record, RowFields};
use super::schema::{Binding, RowSchema};
use super::source_block::{SourceBlock, plain};
use crate::order::{LogEntry, Position};
use crate::plan::DecodePlan;
use crate::rows::{Cell, Event};
use crate::scan::{Malformed, Raw, Scanned};

const NULLS_LOST: &str = "the Protobuf schema has neither optional fields nor wrappers, so NULL arrives as 0, false or \
    an empty string";
const NULLS_LOST_REMEDY: &str = "set optional.for.nullables=true on the connector's converters, continue, and then take a new \
    snapshot with `source.on_resnapshot: sync`, which replaces all rows";

const NULLS_REPLACED: &str = "the connector sends a column's default in place of NULL, so rows that are NULL in the source \
    have the default here; set replace.null.with.default=false on JsonConverter, or ignore.default.for.nullables=true on \
    Confluent's converters, and snapshot the table again";

/// What is common to the events of a record.
struct Context<'r, 'a> {
    record: &'r Record<'a>,
    source: &'r SourceBlock<'a>,
    source_table: Option<&'r str>,
    place: Place,
    position: Option<&'r Position<'r>>,
    commit_micros: Option<i64>,
    binding: Option<Arc<Binding>>,
}

impl<'r, 'a> Context<'r, 'a> {
    fn event(&self, plan: &DecodePlan, operation: SourceOperation) -> Event<'r> {
        Event {
            place: self.place,
            operation,
            position: self.position,
            topic: plain(self.record.topic),
            transaction: self.record.transaction_place(plan),
        }
    }

    /// The cell of a metadata column.
    #[inline]
    fn metadata(&self, plan: &DecodePlan, column: usize) -> Option<Cell<'r>> {
        let field = plan.columns.get(column)?.metadata?;
        let value = envelope_value(
            field,
            self.record,
            self.source,
            self.commit_micros,
            self.source_table,
        );
        Some(Cell::Envelope(value))
    }
}

impl Decoder<'_> {
    /// Adds the events of a change in any format.
    pub(crate) fn add_change(
        &mut self,
        record: &mut Record<'_>,
        operation: SourceOperation,
        mut entry: Option<LogEntry<'_>>,
        place: Place,
    ) -> Result<()> {
        let is_own = self.takes_table(record.source.get_or_insert_default(), place);
        self.track_change(record, operation, is_own);
        if !is_own {
            return Ok(());
        }
        let Ok(binding) = self.binding(record, place) else {
            self.rows
                .refuse_field(place, Some("schema"), "failed to parse the row's schema");
            return Ok(());
        };
        if self.plan.notes_field_order
            && let Some(row) = &record.after
        {
            crate::privacy::observe_order(&mut self.fields.column_orders, &row.slots);
        }
        if let Some((sampler, row)) = self.fields.sampler.as_mut().zip(record.after.as_ref()) {
            sampler.add_json(&row.slots);
        }
        let name = record
            .source
            .as_ref()
            .and_then(|source| source_table(self.plan, record, source));
        let digests = || record.digests(operation, self.plan);
        // By reference from here on: both are large.
        let position = entry.as_mut().map(|entry| {
            entry.set_operation(operation);
            let topic = || plain(record.topic);
            let topic = entry.kind.is_dated().then(topic).flatten();
            self.tracker
                .position((entry, name.as_deref()), (&place, topic), digests)
        });
        let Ok(position) = position.as_ref().map(|own| own.as_ref()).transpose() else {
            self.rows.other.count("superseded");
            return Ok(());
        };
        let point = || Some((position?.epoch, entry.as_ref()?.offset()?));
        self.observe_outline(record, binding.as_deref(), name.as_deref(), point);
        let raised = self.track_own(record, operation, position);
        let position = raised.as_ref().or(position);
        if operation == SourceOperation::Update && record.before.is_none() {
            self.check_update_key(record, place);
        }
        let (before, after) = (record.before.take(), record.after.take());
        let source = record.source.as_ref();
        let source = source.ok_or_else(|| Error::internal("a change has no source"))?;
        let context = Context {
            record,
            source,
            source_table: name.as_deref(),
            place,
            position,
            commit_micros: entry.as_ref().and_then(|entry| entry.commit_micros),
            binding,
        };
        let (field, added) = match operation {
            SourceOperation::Delete => ("before", self.add_delete(&context, before)?),
            SourceOperation::Truncate => ("op", self.add_truncate(&context)?),
            _ => (
                "after",
                match after {
                    Some(after) if self.has_unnamed_field(&after) => {
                        self.first_half = None;
                        self.rows.refuse_unnamed(place);
                        Ok(())
                    }
                    Some(after) => self.add_upsert(&context, operation, before, after)?,
                    None => Err(Malformed),
                },
            ),
        };
        if added.is_err() {
            let (before, after) = self.plan.change.image_fields();
            let field = match (self.plan.change.source.format, field) {
                (SourceFormat::Maxwell | SourceFormat::Canal, _) => "data",
                (_, "before") => before,
                _ => after,
            };
            let detail = "the change event has no row";
            self.rows.refuse_field(place, Some(field), detail);
        }
        Ok(())
    }

    fn has_unnamed_field(&self, row: &RowFields<'_>) -> bool {
        let mut unknown = row.unknown.iter();
        unknown.any(|(name, value)| self.plan.unnamed.rejects(name, *value))
    }

    /// The types of a record's row, where it has a schema that tells them.
    fn binding(&mut self, record: &Record<'_>, place: Place) -> Scanned<Option<Arc<Binding>>> {
        let Some(schema) = self.values.current().filter(|_| record.has_schema) else {
            return Ok(None);
        };
        let binding = match &schema.row {
            RowSchema::Untyped => return Ok(None),
            RowSchema::Unreadable => return Err(Malformed),
            RowSchema::Typed(binding) => Arc::clone(binding),
        };
        // Debezium leaves `snapshot` NULL in a streamed event, so "false" is the field's default.
        let is_replaced = |_: &mut String| {
            let source = record.source.as_ref();
            source.is_some_and(|source| plain(source.snapshot) == Some("false"))
        };
        if let Some(field) = schema.nullable_with_default.take_if(is_replaced) {
            let warning = Warning::new(WarningCode::NullsReplaced, NULLS_REPLACED);
            let at = format!("{} {place}", self.rows.source().file);
            self.rows.warnings.push(warning.in_column(&field).at(at));
        }
        if !schema.reported {
            schema.reported = true;
            let lacks_nulls = schema.lacks_nulls();
            binding.report(&mut self.fields);
            if lacks_nulls && self.plan.change.source.format != SourceFormat::Flat {
                let warning = Warning::new(WarningCode::NullsLost, NULLS_LOST);
                self.report(warning.with_remedy(NULLS_LOST_REMEDY), place);
            }
        }
        Ok(Some(binding))
    }

    fn add_upsert<'a>(
        &mut self,
        context: &Context<'_, 'a>,
        operation: SourceOperation,
        before: Option<RowFields<'a>>,
        after: RowFields<'a>,
    ) -> Result<Scanned<()>> {
        let record = context.record;
        let binding = context.binding.clone();
        let plan = self.plan;
        let is_plain = after.unknown.is_empty() && self.is_plain(context, &after.slots);
        let renamable = match is_plain {
            true => 0,
            false => self.columns_before_placeholder(&after),
        };
        let image = self.image(after, binding.clone());
        let cells = |column: usize| match image.cell(column) {
            cell if column < renamable && cell.is_lacking() && !plan.keys.contains(&column) => {
                Cell::Omitted
            }
            cell => cell,
        };
        let header = record.headers.and_then(old_key_header).map(unwrapped);
        let half = self
            .first_half
            .take()
            .filter(|_| plain(record.op) == Some("c"));
        if let Some(header) = &header {
            let old = self.key_image(Raw(header), binding);
            let Ok(old) = old else {
                return Ok(Err(Malformed));
            };
            return self.push(context, operation, cells, Some(&old)).map(Ok);
        }
        if let Some(half) = half.filter(|half| context.source.tie().as_ref() == Some(&half.tie)) {
            let Ok(old) = self.key_image(Raw(&half.key), half.binding.clone()) else {
                return Ok(Err(Malformed));
            };
            if self.is_other_key(&old, &image) {
                let old = Some(&old);
                return self.push(context, operation, cells, old).map(Ok);
            }
        }
        if let Some(before) = before {
            let old = self.image(before, binding);
            if self.is_other_key(&old, &image) {
                self.push(
                    context,
                    SourceOperation::Delete,
                    |column| old.cell(column),
                    None,
                )?;
                let old = Some(&old);
                return self.push(context, operation, cells, old).map(Ok);
            }
        }
        match is_plain {
            true => self.stage(context, operation, &image.slots).map(Ok),
            false => self.push(context, operation, cells, None).map(Ok),
        }
    }

    /// Whether a row can be staged: its values are in the chunk, and mean only what their JSON says.
    fn is_plain(&self, context: &Context<'_, '_>, slots: &[Option<Raw<'_>>]) -> bool {
        let (plan, chunk) = (self.plan, self.text.as_bytes().as_ptr_range());
        let is_plain = |(column, slot): (usize, &Option<Raw<'_>>)| {
            slot.is_none_or(|raw| {
                chunk.contains(&raw.0.as_ptr())
                    && !plan.placeholder.matches(raw, true)
                    && !is_decimal_for_text(plan, column, raw)
            })
        };
        context.binding.is_none()
            && !context.record.is_partial
            && slots.len() == plan.columns.len()
            && slots.iter().enumerate().all(is_plain)
    }

    /// Adds an event whose row [is plain](Self::is_plain).
    fn stage(
        &mut self,
        context: &Context<'_, '_>,
        operation: SourceOperation,
        slots: &[Option<Raw<'_>>],
    ) -> Result<()> {
        let (plan, text) = (self.plan, self.text);
        // The same values, borrowed from the chunk instead of the record.
        let values = slots.iter().map(|slot| {
            let value = slot.as_ref()?.0;
            let start = value.as_ptr().addr().wrapping_sub(text.as_ptr().addr());
            text.get(start..start.wrapping_add(value.len()))
        });
        let metadata = |column: usize| context.metadata(plan, column).unwrap_or(Cell::Null);
        self.rows
            .stage(&context.event(plan, operation), values, metadata)
    }

    /// The number of leading columns that a placeholder of a row may stand for. A renamed field gets a column after the
    /// old one, or has none yet.
    fn columns_before_placeholder(&self, row: &RowFields<'_>) -> usize {
        let is_debezium = matches!(
            self.plan.change.source.format,
            SourceFormat::Debezium | SourceFormat::DebeziumFlat
        );
        if !is_debezium || !row.slots.contains(&None) {
            return 0;
        }
        let is_placeholder = |value: Raw<'_>| self.plan.placeholder.matches(value, false);
        if row.unknown.iter().any(|(_, value)| is_placeholder(*value)) {
            return row.slots.len();
        }
        let mut slots = row.slots.iter();
        let last = slots.rposition(|slot| slot.is_some_and(is_placeholder));
        last.unwrap_or(0)
    }

    fn add_delete<'a>(
        &mut self,
        context: &Context<'_, 'a>,
        before: Option<RowFields<'a>>,
    ) -> Result<Scanned<()>> {
        let record = context.record;
        let binding = context.binding.clone();
        if before.is_none() && record.key.is_none() {
            return Ok(Err(Malformed));
        }
        let before_text = before.as_ref().map(|before| before.text.0);
        let row = match before {
            Some(before) => self.image(before, binding.clone()),
            None => Image {
                slots: Vec::new(),
                binding: binding.clone(),
            },
        };
        let key_text = record.key.map(unwrapped);
        let key = match &key_text {
            Some(key) => self.key_image(Raw(key), binding.clone()).map(Some),
            None => Ok(None),
        };
        let Ok(key) = key else {
            return Ok(Err(Malformed));
        };
        let columns = &self.plan.columns;
        if let Some(column) = self.filler_key(record, key.as_ref(), &row, before_text) {
            let detail = "the delete has a filler in this key column, which is not in the source's replica identity; use \
                the primary key as `keys`, or set REPLICA IDENTITY FULL and `source.check_delete_keys: false`";
            self.rows.refuse_field(
                context.place,
                columns.get(column).map(|column| column.name.as_str()),
                detail,
            );
            return Ok(Ok(()));
        }
        let keys = &self.plan.keys;
        let is_key = |column: usize| keys.contains(&column);
        let from_key = |column: usize| {
            is_key(column) && key.as_ref().is_some_and(|key| key.raw(column).is_some())
        };
        let has_key = |key: &Image<'_>| {
            key.binding.is_none()
                && keys
                    .iter()
                    .all(|column| !from_key(*column) || key.raw(*column) == row.raw(*column))
        };
        if key.as_ref().is_none_or(has_key) && self.is_plain(context, &row.slots) {
            self.stage(context, SourceOperation::Delete, &row.slots)?;
        } else {
            let cell = |column: usize| match (&key, row.cell(column)) {
                (Some(key), _) if from_key(column) => key.cell(column),
                (_, Cell::Absent) => Cell::NotAuthored,
                (_, cell) => cell,
            };
            self.push(context, SourceOperation::Delete, cell, None)?;
        }
        let key = key_text.as_deref().or(before_text);
        let half = key.zip(context.source.tie());
        self.first_half = half.map(|(key, tie)| FirstHalf {
            key: key.to_owned(),
            binding,
            tie,
        });
        Ok(Ok(()))
    }

    /// Adds a delete of which only the key is known.
    pub(super) fn delete_key(
        &mut self,
        record: &Record<'_>,
        place: Place,
        position: Option<&Position<'_>>,
        key: &Image<'_>,
    ) -> Result<()> {
        self.first_half = None;
        let source = &SourceBlock::default();
        let name = source_table(self.plan, record, source);
        let context = Context {
            record,
            source,
            source_table: name.as_deref(),
            place,
            position,
            commit_micros: None,
            binding: None,
        };
        let keys = &self.plan.keys;
        let cell = |column: usize| match keys.contains(&column) {
            true => key.cell(column),
            false => Cell::NotAuthored,
        };
        self.push(&context, SourceOperation::Delete, cell, None)
    }

    fn add_truncate(&mut self, context: &Context<'_, '_>) -> Result<Scanned<()>> {
        self.first_half = None;
        self.fields.ddl.has_truncates = true;
        let cell = |_: usize| Cell::NotAuthored;
        self.push(context, SourceOperation::Truncate, cell, None)
            .map(Ok)
    }

    fn push<'c: 'o, 'o>(
        &mut self,
        context: &Context<'_, 'c>,
        operation: SourceOperation,
        cells: impl Fn(usize) -> Cell<'c>,
        old_key: Option<&'o Image<'o>>,
    ) -> Result<()> {
        let plan = self.plan;
        let record = context.record;
        if operation != SourceOperation::Delete {
            self.first_half = None;
        }
        let old_cells = old_key.and_then(|image| old_cells(plan, context, image));
        let format = plan.change.source.format;
        let cell = |index: usize| {
            let planned = plan.columns.get(index);
            if let Some(cell) = context.metadata(plan, index) {
                return cell;
            }
            let cell = cells(index);
            match cell {
                _ if format == SourceFormat::Flat => cell,
                Cell::Absent | Cell::Omitted if record.is_partial => Cell::Unavailable,
                Cell::Typed(raw, source) => {
                    let bytes = matches!(
                        source,
                        super::SourceType::Bytes | super::SourceType::ProtobufBytes
                    );
                    if plan.placeholder.matches(raw, bytes) {
                        Cell::Unavailable
                    } else {
                        cell
                    }
                }
                Cell::Json(raw) if is_decimal_for_text(plan, index, raw) => {
                    Cell::Typed(raw, &VARIABLE_SCALE)
                }
                Cell::Json(raw) => {
                    let bytes = planned.is_some_and(|c| matches!(c.data_type, DataType::Binary));
                    if plan.placeholder.matches(raw, bytes) {
                        Cell::Unavailable
                    } else {
                        cell
                    }
                }
                other => other,
            }
        };
        let unnamed = unnamed_old_key(record, context.source);
        self.rows.push(
            &context.event(plan, operation),
            cell,
            old_cells.as_deref().or(unnamed),
        )
    }
}

/// The table's old key, of a record that changes its own; None where the table's is another one, of which the
/// old record tells nothing.
fn old_cells<'c>(
    plan: &DecodePlan,
    context: &Context<'c, '_>,
    old: &'c Image<'c>,
) -> Option<Vec<Cell<'c>>> {
    let cell = |key: &usize| {
        let column = plan.columns.get(*key)?;
        if let Some(cell) = context.metadata(plan, *key) {
            return Some(cell);
        }
        let cell = old.cell(*key);
        (column.default.is_some() || !cell.is_lacking()).then_some(cell)
    };
    plan.keys.iter().map(cell).collect()
}

static VARIABLE_SCALE: super::SourceType = super::SourceType::VariableScaleDecimal;

/// Whether a schema-less value is a `VariableScaleDecimal` for a string column, which then gets its digits. Keys,
/// sequences and the rows of append tables keep the JSON text, because stored rows are identified by it.
#[inline]
fn is_decimal_for_text(plan: &DecodePlan, column: usize, raw: Raw<'_>) -> bool {
    raw.0.starts_with('{')
        && matches!(
            plan.change.source.format,
            SourceFormat::Debezium | SourceFormat::DebeziumFlat
        )
        && !plan.keys.is_empty()
        && plan
            .columns
            .get(column)
            .is_some_and(|own| own.data_type == DataType::Utf8 && !own.strict)
        && raw.0.matches(':').count() == 2
        && crate::column::variable_scale(raw).is_ok()
}
