//! The parts of a record: bare value or dumped Kafka record, each with schema or without.

use std::sync::Arc;

use tidegate_change::source::{SourceOperation, TransactionPlace};

use super::folding::Shapes;
use super::schema::Schemas;
use super::source_block::{SourceBlock, whole};
use crate::order::{Digests, LogEntry, PositionKind};
use crate::plan::DecodePlan;
use crate::scan::{Malformed, Raw, Scanned, Scanner};

/// The parts of a record.
#[derive(Debug, Default)]
pub(crate) struct Record<'a> {
    pub(crate) topic: Option<Raw<'a>>,
    /// The source table to which a pipeline has routed it.
    pub(crate) routed_table: Option<Raw<'a>>,
    pub(crate) partition: Option<Raw<'a>>,
    pub(crate) offset: Option<Raw<'a>>,
    pub(crate) key: Option<Raw<'a>>,
    pub(crate) headers: Option<Raw<'a>>,
    pub(crate) op: Option<Raw<'a>>,
    pub(crate) before: Option<RowFields<'a>>,
    pub(crate) after: Option<RowFields<'a>>,
    /// The values of `before` and `after`, if they are neither objects nor null.
    pub(crate) before_text: Option<Raw<'a>>,
    pub(crate) after_text: Option<Raw<'a>>,
    pub(crate) source: Option<SourceBlock<'a>>,
    pub(crate) transaction: Option<Raw<'a>>,
    pub(crate) ts_ms: Option<Raw<'a>>,
    /// Whether the value came with a schema.
    pub(crate) has_schema: bool,
    /// Whether there is no value: the record that follows a delete.
    pub(crate) is_null: bool,
    /// Text that holds the value as JSON, as some dumps write it.
    pub(crate) wrapped: Option<Raw<'a>>,
    /// Whether an update lists only the columns that changed, so that the others keep their values.
    pub(crate) is_partial: bool,
    pub(crate) signs: Signs,
}

/// The fields of a row's object.
#[derive(Debug)]
pub(crate) struct RowFields<'a> {
    /// The object itself.
    pub(crate) text: Raw<'a>,
    /// Values by column; of two with one name the last.
    pub(crate) slots: Vec<Option<Raw<'a>>>,
    /// Names and values that have none.
    pub(crate) unknown: Vec<(Arc<str>, Raw<'a>)>,
}

impl RowFields<'_> {
    /// Takes the columns that this image lacks from another.
    pub(crate) fn fill_from(&mut self, other: &Self) {
        for (slot, other) in self.slots.iter_mut().zip(&other.slots) {
            *slot = slot.or(*other);
        }
    }

    fn digest(&self, plan: &DecodePlan, columns: impl Iterator<Item = usize>) -> u64 {
        columns.fold(0, |digest, column| match self.slots.get(column) {
            Some(Some(value)) => plan.chain_value(digest, column, value.0.as_bytes()),
            _ => digest,
        })
    }
}

/// Fields that tell records which are no row events.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Signs {
    pub(crate) status: bool,
    pub(crate) id: bool,
    pub(crate) ddl: bool,
    pub(crate) message: bool,
    /// Any other field of the value.
    pub(crate) other: bool,
    /// Any other field around it.
    pub(crate) outer: bool,
    /// Any other field around it that no dump tool writes.
    pub(crate) unknown: bool,
}

impl Signs {
    /// Whether the value has more than its time.
    pub(crate) fn any(&self) -> bool {
        self.status || self.id || self.ddl || self.message || self.other
    }
}

/// What is known of the lines before.
pub(crate) struct Known<'k, 'p> {
    pub(crate) plan: &'p DecodePlan,
    pub(crate) schemas: &'k mut Schemas,
    pub(crate) shapes: &'k mut Shapes,
}

impl<'a> Record<'a> {
    /// Scans a line, whatever the record held.
    pub(crate) fn scan(&mut self, known: &mut Known<'_, '_>, line: &'a str) -> Scanned<()> {
        match Scanner::new(line).peek() {
            Some(b'{') => known.shapes.read(known.plan, known.schemas, line, self)?,
            Some(_) if !Scanner::document(line)?.is_null() => return Err(Malformed),
            _ => {
                *self = Self {
                    is_null: true,
                    ..Self::default()
                }
            }
        }
        // A dumped record may leave out a value that is null. A row with a column `key` is none.
        let empty = self.op.is_none() && self.wrapped.is_none() && self.source.is_none();
        let empty = empty && !self.signs.unknown;
        if self.is_dumped() && empty && !self.signs.any() && self.ts_ms.is_none() {
            self.is_null = true;
        }
        Ok(())
    }

    /// A field of the transaction metadata.
    pub(crate) fn of_transaction(&self, field: &str) -> Option<Raw<'a>> {
        let mut found = None;
        let scanned = self.transaction?.members(|name, value| {
            if name.plain() == Some(field) {
                found = Some(value);
            }
            Ok(())
        });
        scanned.ok().and(found)
    }

    /// What the table needs to know about the event's transaction.
    #[inline]
    pub(super) fn transaction_place(&self, plan: &DecodePlan) -> Option<TransactionPlace> {
        let source = self.source.as_ref()?;
        let mut place = TransactionPlace::default();
        if plan.keys.is_empty() {
            place.number = whole(
                source
                    .ordinal
                    .or_else(|| self.of_transaction("total_order")),
            );
        } else if plan.change.holds_documents && plan.change.source.shard_key.is_none() {
            place.id = source.session_digest();
        }
        (place != TransactionPlace::default()).then_some(place)
    }

    /// The ordering fields of a Debezium event, if its connector is supported.
    pub(crate) fn entry(&self, operation: SourceOperation) -> Option<LogEntry<'a>> {
        let mut entry = self.source.as_ref()?.entry(operation)?;
        entry.processed_ms = whole(self.ts_ms);
        if entry.kind != PositionKind::Postgres {
            entry.ordinal = entry
                .ordinal
                .or_else(|| whole(self.of_transaction("total_order")));
        }
        Some(entry)
    }

    pub(crate) fn digests(&self, operation: SourceOperation, plan: &DecodePlan) -> Digests {
        let row = self.after.as_ref().or(self.before.as_ref());
        let [before, after] = [&self.before, &self.after]
            .map(|row| row.as_ref().map(|row| row.digest(plan, 0..row.slots.len())));
        Digests::of(
            operation,
            row.map_or(0, |row| row.digest(plan, plan.keys.iter().copied())),
            before,
            after,
        )
    }

    /// Whether the line is a dumped Kafka record, not the value alone.
    pub(crate) fn is_dumped(&self) -> bool {
        self.topic.is_some() || self.offset.is_some() || self.key.is_some()
    }
}
