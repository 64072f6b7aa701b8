//! Collects the records that timelines produce and turns them into rows.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanArray, Int32Array, Int64Array, RecordBatch, Scalar, StringArray,
    TimestampMicrosecondArray, UInt32Array, new_null_array,
};
use arrow::compute::kernels::zip::zip;
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};
use tidegate_change::history::flags;
use tidegate_change::source::OldImages;
use tidegate_change::{Counters, hidden, types};

use super::record::{Bound, PATH_SEPARATOR};
use super::{HistoryRules, Record, RecordPlace, failed, image};
use crate::{CHANGE_TYPE, Result};

/// The number of a record's key, and its slot.
pub type Identity = (u32, i32);

/// Pending output of the timelines of some keys.
#[derive(Debug, Default)]
pub struct Sink {
    visible: Vec<(u32, Record)>,
    hidden: Vec<(u32, Record)>,
    feed: Vec<(u32, Record)>,
    change_types: Vec<&'static str>,
    bytes: usize,
    pub(super) dead: Vec<RecordPlace>,
    pub(super) counters: Counters,
    pub(super) tie_example: Option<u32>,
    pub(super) old_images: OldImages,
}

/// What must be written.
#[derive(Debug)]
pub struct Writes {
    /// Rows for data files.
    pub visible: (RecordBatch, Vec<Identity>),
    /// Rows for a state file: the columns of a data file and [`hidden::ARRIVED`].
    pub hidden: (RecordBatch, Vec<Identity>),
    /// Replaced rows of data files.
    pub dead: Vec<RecordPlace>,
    /// Change rows; empty unless the table materializes its feed.
    pub feed: RecordBatch,
    /// Counts of versions and events.
    pub counters: Counters,
    /// A key with a tie (R-T5).
    pub tie_example: Option<u32>,
    /// What the tied deletes have shown (R-T8).
    pub old_images: OldImages,
}

impl Sink {
    /// Approximate bytes of the pending output.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn count_bytes(&mut self, rules: &HistoryRules, record: &Record) {
        self.bytes += size_of::<Record>() + record.image.as_ref().map_or(0, |own| own.bytes(rules));
    }

    pub(super) fn write(&mut self, rules: &HistoryRules, key: u32, record: Record) {
        self.count_bytes(rules, &record);
        match record.span {
            Some(_) => self.visible.push((key, record)),
            None => self.hidden.push((key, record)),
        }
    }

    pub(super) fn change(
        &mut self,
        rules: &HistoryRules,
        key: u32,
        kind: &'static str,
        record: &Record,
    ) {
        if rules.merge.feed {
            self.count_bytes(rules, record);
            self.feed.push((key, record.clone()));
            self.change_types.push(kind);
        }
    }

    /// Builds the rows; `keys` are the key columns that the timelines' key numbers refer to.
    ///
    /// # Errors
    /// `INTERNAL` if the records do not match the layout.
    pub fn finish(self, rules: &HistoryRules, keys: &[ArrayRef]) -> Result<Writes> {
        let (file, table) = (
            rules.merge.layout.file_schema(),
            rules.merge.layout.table_schema(),
        );
        let columns = |records| Columns::of(rules, keys, records);
        let identities = |records: &[(u32, Record)]| {
            records
                .iter()
                .map(|(key, own)| (*key, own.slot_number()))
                .collect()
        };
        let arrivals = self.hidden.iter().map(|(_, own)| own.arrived_ms());
        let mut state = columns(&self.hidden)?;
        state.set(
            hidden::ARRIVED,
            Arc::new(Int64Array::from_iter_values(arrivals)),
        );
        let mut feed = columns(&self.feed)?;
        feed.set(CHANGE_TYPE, Arc::new(StringArray::from(self.change_types)));
        let arrived = Field::new(hidden::ARRIVED, DataType::Int64, true);
        Ok(Writes {
            visible: (
                columns(&self.visible)?.batch(&file, None)?,
                identities(&self.visible),
            ),
            hidden: (state.batch(&file, Some(arrived))?, identities(&self.hidden)),
            feed: feed.batch(&table, Some(Field::new(CHANGE_TYPE, DataType::Utf8, false)))?,
            dead: self.dead,
            counters: self.counters,
            tie_example: self.tie_example,
            old_images: self.old_images,
        })
    }
}

/// The columns of some records, by name.
struct Columns<'a> {
    rules: &'a HistoryRules,
    records: &'a [(u32, Record)],
    named: HashMap<&'a str, ArrayRef>,
}

impl<'a> Columns<'a> {
    fn of(
        rules: &'a HistoryRules,
        keys: &[ArrayRef],
        records: &'a [(u32, Record)],
    ) -> Result<Self> {
        let mut columns = Self {
            rules,
            records,
            named: HashMap::new(),
        };
        if !records.is_empty() {
            columns.add_values(keys)?;
            columns.add_spans()?;
            columns.add_hidden()?;
        }
        Ok(columns)
    }

    fn set(&mut self, name: &'a str, values: ArrayRef) {
        self.named.insert(name, values);
    }

    fn each(&self) -> impl Iterator<Item = &'a Record> + use<'a> {
        self.records.iter().map(|(_, record)| record)
    }

    fn add_values(&mut self, keys: &[ArrayRef]) -> Result<()> {
        let merge = &self.rules.merge;
        let numbers = UInt32Array::from_iter_values(self.records.iter().map(|(key, _)| *key));
        for (column, values) in merge.layout.key_columns().zip(keys) {
            self.set(&column.name, take(values, &numbers, None).map_err(failed)?);
        }
        let images: Vec<_> = self.each().map(|own| own.image.as_ref()).collect();
        let leaves = image::gather(self.rules, &images)?;
        for (at, column) in merge.payload.iter().enumerate() {
            if column.name != hidden::COMMIT_TIME {
                self.set(
                    &column.name,
                    merge.leaves.assemble(at, &column.data_type, &leaves)?,
                );
            }
        }
        Ok(())
    }

    fn add_bound(
        &mut self,
        name: &'a str,
        time: Option<&'a String>,
        of: fn(&Record) -> Option<&Bound>,
    ) -> Result<()> {
        let sequences = self.each().map(|own| of(own).map(|bound| &bound.sequence));
        self.set(name, self.rules.merge.encoder.decode_bytes(sequences)?);
        if let Some(name) = time {
            let times: TimestampMicrosecondArray = self.each().map(|own| of(own)?.time).collect();
            self.set(name, Arc::new(times.with_data_type(types::timestamp_utc())));
        }
        Ok(())
    }

    fn add_spans(&mut self) -> Result<()> {
        let layout = &self.rules.layout;
        let (start_time, end_time) = layout
            .times
            .as_ref()
            .map(|(start, end)| (start, end))
            .unzip();
        self.add_bound(&layout.start, start_time, |own| {
            Some(&own.span.as_ref()?.start)
        })?;
        self.add_bound(&layout.end, end_time, |own| own.span.as_ref()?.end.as_ref())?;
        let current: BooleanArray = self
            .each()
            .map(|own| Some(own.flags() & flags::CURRENT != 0))
            .collect();
        if let Some((name, value)) = layout.open_end_value(&self.rules.merge.sequence_type)?
            && let Some(ends) = self.named.get_mut(name)
        {
            *ends = zip(&current, &Scalar::new(value), &*ends).map_err(failed)?;
        }
        if let Some(name) = &layout.current {
            self.set(name, Arc::new(current));
        }
        Ok(())
    }

    fn add_integers(&mut self, name: &'a str, of: impl Fn(&Record) -> i32) {
        self.set(
            name,
            Arc::new(Int32Array::from_iter_values(self.each().map(of))),
        );
    }

    fn add_hidden(&mut self) -> Result<()> {
        let rules = self.rules;
        let time = rules.layout.commit_time.as_ref().map(|column| &column.name);
        self.add_bound(hidden::SEQUENCE, time, |own| Some(&own.at))?;
        let floors = self.each().map(|own| own.key_state()?.floor.as_ref());
        self.set(hidden::FLOOR, rules.merge.encoder.decode_bytes(floors)?);
        self.add_integers(hidden::SCHEMA, |own| match &own.image {
            Some(image) if image.authors_future => hidden::EVERY_SCHEMA,
            Some(_) | None => rules.merge.layout.schema_number.cast_signed(),
        });
        self.add_integers(hidden::SLOT, Record::slot_number);
        self.add_integers(hidden::SLOTS, Record::slots);
        self.add_integers(hidden::FLAGS, Record::flags);
        let inherited = self.each().map(|own| {
            let leaves = own.image.as_ref()?.inherited.iter();
            let paths: Vec<&str> = leaves
                .map(|leaf| rules.leaves[*leaf].path.as_str())
                .collect();
            (!paths.is_empty()).then(|| paths.join(PATH_SEPARATOR))
        });
        self.set(
            hidden::INHERITED,
            Arc::new(inherited.collect::<StringArray>()),
        );
        Ok(())
    }

    /// The columns of a schema and one more; those that records do not have are NULL.
    fn batch(&self, schema: &Schema, extra: Option<Field>) -> Result<RecordBatch> {
        let fields: Fields = schema
            .fields()
            .iter()
            .cloned()
            .chain(extra.map(Arc::new))
            .collect();
        let column = |field: &FieldRef| match self.named.get(field.name().as_str()) {
            Some(values) => Arc::clone(values),
            None => new_null_array(field.data_type(), self.records.len()),
        };
        let columns = fields.iter().map(column).collect();
        RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(failed)
    }
}
