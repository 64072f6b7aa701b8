//! Classified events, as columns in memory and as a record batch for files and wires.
//!
//! The record batch has keys, `sequence`, `is_upsert`, `hash` (the key hash), `source` and `row` (where the event came
//! from), `old_key` (R-K6), `clues`, `rank`, then by payload column its `value` and whether it is `authored`. Old keys,
//! clues, ranks and payload columns that no event has are left out.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, RecordBatch, StructArray, UInt32Array, UInt64Array,
};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef, UInt32Type, UInt64Type};
use tidegate_change::spec::TableLayout;
use tidegate_change::{Error, KeyHash, Result};
use tidegate_merge::key_rows;
use tidegate_merge::{EventArrival, EventKind, PayloadColumn};

use crate::events::clues;
use crate::events::source_rank::SourceRank;
use crate::resources::allocated::allocated_bytes;

/// Events of a batch that were classified together or belong together. Every part has one entry per event.
#[derive(Clone, Debug)]
pub(crate) struct EventPart {
    /// Key columns in key order, floats normalised.
    pub keys: Vec<ArrayRef>,
    /// Key hashes.
    pub hashes: Vec<KeyHash>,
    /// Sequences.
    pub sequence: ArrayRef,
    /// Upsert or delete.
    pub kinds: Vec<EventKind>,
    /// Values by payload column of the table.
    pub payload: Vec<PayloadColumn>,
    /// Old keys of key changes (R-K6).
    pub old_keys: Option<StructArray>,
    /// Commit times and unavailable values; see [`clues`].
    pub clues: Option<ArrayRef>,
    /// Where the events came from.
    pub places: Places,
}

/// Sources and records of events.
#[derive(Clone, Debug)]
pub(crate) struct Places {
    /// Positions of the events' sources among those of the batch.
    pub sources: Sources,
    /// Record numbers in the sources, from 0.
    pub rows: Vec<u64>,
    /// Empty unless the table needs them to break ties, and some event has one.
    pub ranks: Vec<SourceRank>,
}

/// Sources of events.
#[derive(Clone, Debug)]
pub(crate) enum Sources {
    /// One for all.
    One(u32),
    /// One for each event.
    Each(Vec<u32>),
}

impl Places {
    /// Where an event stands in its batch (R-T7).
    pub(crate) fn arrival(&self, event: u32) -> EventArrival {
        let (source, row) = self.get(event as usize).unwrap_or_default();
        let rank = self.ranks.get(event as usize);
        (rank.map_or(0, |rank| rank.order()), source, row)
    }

    /// Whether an event is a delete that has yet to get the sequence of its key.
    pub(crate) fn is_undated(&self, event: usize) -> bool {
        self.ranks.get(event).is_some_and(|rank| rank.is_undated())
    }

    /// The places of some events.
    ///
    /// # Errors
    /// `INTERNAL` for an event that is not there.
    pub(crate) fn take(&self, events: &[u32]) -> Result<Self> {
        Ok(Self {
            sources: match &self.sources {
                Sources::One(source) => Sources::One(*source),
                Sources::Each(sources) => Sources::Each(picked(sources, events)?),
            },
            rows: picked(&self.rows, events)?,
            ranks: match self.ranks.is_empty() {
                true => Vec::new(),
                false => picked(&self.ranks, events)?,
            },
        })
    }

    /// The source and record of an event.
    pub(crate) fn get(&self, event: usize) -> Option<(u32, u64)> {
        let row = *self.rows.get(event)?;
        match &self.sources {
            Sources::One(source) => Some((*source, row)),
            Sources::Each(sources) => Some((*sources.get(event)?, row)),
        }
    }
}

impl EventPart {
    /// Bytes of each event outside the Arrow columns.
    pub(crate) const LIST_BYTES: usize =
        size_of::<KeyHash>() + size_of::<EventKind>() + size_of::<u64>();

    /// Number of events.
    pub(crate) fn len(&self) -> usize {
        self.kinds.len()
    }

    /// Bytes that the part takes in memory, about.
    pub(crate) fn bytes(&self) -> usize {
        let payload = self.payload.iter().filter_map(|p| p.values.as_ref());
        let old = self.old_keys.iter().flat_map(|old| old.columns());
        let columns = self.keys.iter().chain([&self.sequence]).chain(&self.clues);
        allocated_bytes(columns.chain(payload).chain(old))
            + self.len() * Self::LIST_BYTES
            + size_of_val(self.places.ranks.as_slice())
    }

    /// Whether the event changes its key and leaves a column open that the old key may fill (R-K6).
    pub(crate) fn lacks_values(&self, event: usize) -> bool {
        self.is_key_change(event)
            && self
                .payload
                .iter()
                .any(|column| match (&column.values, &column.authored) {
                    (None, _) => true,
                    (Some(_), Some(authored)) => !authored.value(event),
                    (Some(_), None) => false,
                })
    }

    /// The events that change their key and leave a column open, ascending.
    pub(crate) fn lacking_events(&self) -> Vec<u32> {
        if self.old_keys.is_none() {
            return Vec::new();
        }
        let all = (0u32..).zip(0..self.len());
        all.filter(|(_, event)| self.lacks_values(*event))
            .map(|(row, _)| row)
            .collect()
    }

    /// Consecutive events, which share their columns with this part.
    pub(crate) fn slice(&self, events: Range<usize>) -> Self {
        let (start, len) = (events.start, events.len());
        let slice = |array: &ArrayRef| array.slice(start, len);
        let payload = self.payload.iter().map(|column| PayloadColumn {
            values: column.values.as_ref().map(slice),
            authored: column.authored.as_ref().map(|bits| bits.slice(start, len)),
        });
        let old_keys = self.old_keys.as_ref().map(|old| old.slice(start, len));
        Self {
            keys: self.keys.iter().map(slice).collect(),
            hashes: self.hashes[events.clone()].to_vec(),
            sequence: slice(&self.sequence),
            kinds: self.kinds[events.clone()].to_vec(),
            payload: payload.collect(),
            old_keys: old_keys.filter(|old| old.null_count() < old.len()),
            clues: self.clues.as_ref().map(slice),
            places: Places {
                sources: match &self.places.sources {
                    Sources::One(source) => Sources::One(*source),
                    Sources::Each(sources) => Sources::Each(sources[events.clone()].to_vec()),
                },
                ranks: self
                    .places
                    .ranks
                    .get(events.clone())
                    .unwrap_or_default()
                    .to_vec(),
                rows: self.places.rows[events].to_vec(),
            },
        }
    }

    /// The events that `keeps` accepts, by their position.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub(crate) fn retain(self, mut keeps: impl FnMut(usize) -> bool) -> Result<Self> {
        let events = (0u32..).take(self.len());
        let kept: Vec<u32> = events.filter(|event| keeps(*event as usize)).collect();
        match kept.len() == self.len() {
            true => Ok(self),
            false => self.take(&kept),
        }
    }

    /// The events that `keeps` accepts, by their key in Arrow's row format.
    ///
    /// # Errors
    /// `INTERNAL` for keys without an order.
    pub(crate) fn retain_keys(self, keeps: impl Fn(&[u8]) -> bool) -> Result<Self> {
        let keys = key_rows(&self.keys)?;
        self.retain(|event| keeps(keys.row(event).data()))
    }

    /// Some of the events.
    ///
    /// # Errors
    /// `INTERNAL` for an event that is not there.
    pub(crate) fn take(&self, events: &[u32]) -> Result<Self> {
        let at = UInt32Array::from(events.to_vec());
        let gather = |array: &ArrayRef| {
            take(array, &at, None)
                .map_err(|e| Error::internal("events cannot be gathered").with_source(e))
        };
        let old_keys = match &self.old_keys {
            Some(old) => {
                let old: ArrayRef = Arc::new(old.clone());
                Some(gather(&old)?.as_struct().clone())
            }
            None => None,
        };
        let payload = self.payload.iter().map(|column| {
            Ok(PayloadColumn {
                values: column.values.as_ref().map(&gather).transpose()?,
                authored: column.authored.as_ref().map(|bits| {
                    events
                        .iter()
                        .map(|event| bits.value(*event as usize))
                        .collect()
                }),
            })
        });
        Ok(Self {
            keys: self.keys.iter().map(&gather).collect::<Result<_>>()?,
            hashes: picked(&self.hashes, events)?,
            sequence: gather(&self.sequence)?,
            kinds: picked(&self.kinds, events)?,
            payload: payload.collect::<Result<_>>()?,
            old_keys,
            clues: self.clues.as_ref().map(&gather).transpose()?,
            places: self.places.take(events)?,
        })
    }
}

fn picked<T: Copy>(values: &[T], at: &[u32]) -> Result<Vec<T>> {
    if at
        .iter()
        .copied()
        .max()
        .is_some_and(|last| last as usize >= values.len())
    {
        return Err(Error::internal("an event that is not there"));
    }
    Ok(at.iter().map(|at| values[*at as usize]).collect())
}

/// The record batches of a table's events.
#[derive(Clone, Debug)]
pub(crate) struct EventSchema {
    schema: SchemaRef,
    keys: usize,
    payload: usize,
    old_key: Fields,
}

/// Columns between keys and payload.
const FIXED: usize = 8;
/// Those of them that every record batch has.
const REQUIRED: usize = 5;

impl EventSchema {
    /// The schema for a layout whose sequence type is known.
    pub(crate) fn new(layout: &TableLayout) -> Self {
        let sequence = layout.sequence_type.clone().unwrap_or(DataType::Int64);
        let key_columns = layout.key_columns().enumerate();
        let mut fields: Vec<Field> = key_columns
            .map(|(at, key)| Field::new(format!("key.{at}"), key.data_type.clone(), false))
            .collect();
        let keys = fields.len();
        let old_key: Fields = layout
            .key_columns()
            .map(|key| Field::new(&key.name, key.data_type.clone(), true))
            .collect();
        fields.extend([
            Field::new("sequence", sequence, false),
            Field::new("is_upsert", DataType::Boolean, false),
            Field::new("hash", DataType::UInt64, false),
            Field::new("source", DataType::UInt32, false),
            Field::new("row", DataType::UInt64, false),
            Field::new("old_key", DataType::Struct(old_key.clone()), true),
            Field::new("clues", clues::data_type(), true),
            Field::new("rank", DataType::UInt64, false),
        ]);
        let mut payload = 0;
        for column in layout.payload_columns() {
            let value = Field::new(format!("value.{payload}"), column.data_type.clone(), true);
            let authored = Field::new(format!("authored.{payload}"), DataType::Boolean, false);
            fields.extend([value, authored]);
            payload += 1;
        }
        Self {
            schema: Arc::new(Schema::new(fields)),
            keys,
            payload,
            old_key,
        }
    }

    /// The events as a record batch.
    ///
    /// # Errors
    /// `INTERNAL` when they are of another layout.
    pub(crate) fn to_batch(&self, part: &EventPart) -> Result<RecordBatch> {
        let len = part.len();
        let upserts = part.kinds.iter().map(|kind| *kind == EventKind::Upsert);
        let upserts: BooleanBuffer = upserts.collect();
        let sources = match &part.places.sources {
            Sources::One(source) => UInt32Array::from_value(*source, len),
            Sources::Each(sources) => UInt32Array::from(sources.clone()),
        };
        let mut columns = part.keys.clone();
        columns.extend([
            Arc::clone(&part.sequence),
            Arc::new(BooleanArray::new(upserts, None)) as ArrayRef,
            Arc::new(UInt64Array::from_iter_values(
                part.hashes.iter().map(|hash| hash.0),
            )),
            Arc::new(sources),
            Arc::new(UInt64Array::from(part.places.rows.clone())),
        ]);
        let mut places: Vec<usize> = (0..columns.len()).collect();
        if let Some(old) = &part.old_keys {
            places.push(columns.len());
            columns.push(self.old_keys(old)?);
        }
        if let Some(clues) = &part.clues {
            places.push(self.keys + REQUIRED + 1);
            columns.push(Arc::clone(clues));
        }
        if !part.places.ranks.is_empty() {
            let ranks = part.places.ranks.iter().map(|rank| rank.0);
            places.push(self.keys + REQUIRED + 2);
            columns.push(Arc::new(UInt64Array::from_iter_values(ranks)));
        }
        for (at, column) in part.payload.iter().enumerate() {
            let Some(values) = &column.values else {
                continue;
            };
            let all = || BooleanBuffer::new_set(len);
            let authored = column.authored.clone().unwrap_or_else(all);
            places.extend(self.places_of(at));
            columns.push(Arc::clone(values));
            columns.push(Arc::new(BooleanArray::new(authored, None)));
        }
        let schema = self.schema.project(&places);
        schema
            .and_then(|schema| RecordBatch::try_new(Arc::new(schema), columns))
            .map_err(|e| other_layout().with_source(e))
    }

    /// Places of a payload column's values and authors.
    fn places_of(&self, column: usize) -> [usize; 2] {
        let first = self.keys + FIXED + 2 * column;
        [first, first + 1]
    }

    /// The columns of a record batch by their places; None for those that it lacks.
    fn columns<'a>(&self, batch: &'a RecordBatch) -> Result<Vec<Option<&'a ArrayRef>>> {
        let mut own = batch.schema_ref().fields().iter().zip(batch.columns());
        let mut next = own.next();
        let columns = self.schema.fields().iter().map(|field| {
            let (_, column) = next.filter(|(own, _)| *own == field)?;
            next = own.next();
            Some(column)
        });
        let columns: Vec<_> = columns.collect();
        let required = columns.iter().take(self.keys + REQUIRED);
        match next.is_none() && required.copied().all(|column| column.is_some()) {
            true => Ok(columns),
            false => Err(wrong_schema()),
        }
    }

    fn old_keys(&self, old: &StructArray) -> Result<ArrayRef> {
        let fields = self.old_key.clone();
        let array = StructArray::try_new(fields, old.columns().to_vec(), old.nulls().cloned());
        array
            .map(|array| Arc::new(array) as ArrayRef)
            .map_err(|e| other_layout().with_source(e))
    }

    /// The events of a record batch; `carried` says which payload columns some source of the batch carries
    /// (R-N5).
    ///
    /// # Errors
    /// `CORRUPT` when the record batch has another schema.
    pub(crate) fn to_part(&self, batch: &RecordBatch, carried: &[bool]) -> Result<EventPart> {
        let columns = self.columns(batch)?;
        let known = |place: usize| columns.get(place).copied().flatten();
        let fixed = |place: usize| known(self.keys + place).ok_or_else(wrong_schema);
        let upserts = fixed(1)?.as_boolean();
        let kind = |is_upsert: bool| match is_upsert {
            true => EventKind::Upsert,
            false => EventKind::Delete,
        };
        let ranks = known(self.keys + 7).map(|ranks| ranks.as_primitive::<UInt64Type>().values());
        let old = known(self.keys + 5).map(|old| old.as_struct());
        let payload = (0..self.payload).map(|column| {
            if !carried.get(column).copied().unwrap_or_default() {
                return PayloadColumn::default();
            }
            let [Some(values), Some(authored)] = self.places_of(column).map(known) else {
                return PayloadColumn::default();
            };
            let authored = authored.as_boolean().values().clone();
            PayloadColumn {
                values: Some(Arc::clone(values)),
                authored: (authored.count_set_bits() < authored.len()).then_some(authored),
            }
        });
        Ok(EventPart {
            keys: batch.columns().iter().take(self.keys).cloned().collect(),
            sequence: Arc::clone(fixed(0)?),
            kinds: upserts.values().iter().map(kind).collect(),
            hashes: fixed(2)?
                .as_primitive::<UInt64Type>()
                .values()
                .iter()
                .map(|hash| KeyHash(*hash))
                .collect(),
            payload: payload.collect(),
            old_keys: old.filter(|old| old.null_count() < old.len()).cloned(),
            clues: known(self.keys + 6).cloned(),
            places: Places {
                sources: Sources::Each(fixed(3)?.as_primitive::<UInt32Type>().values().to_vec()),
                rows: fixed(4)?.as_primitive::<UInt64Type>().values().to_vec(),
                ranks: ranks
                    .into_iter()
                    .flatten()
                    .copied()
                    .map(SourceRank)
                    .collect(),
            },
        })
    }
}

fn wrong_schema() -> Error {
    Error::corrupt("events do not match the table schema")
}

fn other_layout() -> Error {
    Error::internal("events disagree with the table's layout")
}
