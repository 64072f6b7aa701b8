//! Serves what a node holds for a job. Rows are produced as fast as the caller takes them.

use std::sync::Arc;

use arrow::array::{ArrayRef, BinaryArray, BooleanArray, RecordBatch, UInt32Array, UInt64Array};
use arrow::buffer::{Buffer, OffsetBuffer};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::{Error, Result};
use tidegate_delta::TableSnapshot;
use tidegate_merge::EventKind;

use super::sources::bytes_of;
use super::{Held, Runner};
use crate::events::event_part::EventPart;
use crate::events::held::{HeldEvents, Portion};
use crate::job::pool::{CallError, Called, Rows};
use crate::job::task::{Fetched, Filter, Selection};
use crate::read::known_rows::event_digests;
use crate::resources::stage::rows_of;

/// Bytes of events that are joined into one message, about.
const MESSAGE_BYTES: usize = 1 << 20;

/// The rows of [`Fetched::Digests`].
pub(super) fn digests_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("digest", DataType::UInt64, false),
        Field::new("key", DataType::UInt32, false),
        Field::new("is_upsert", DataType::Boolean, false),
    ]))
}

/// The events of a selection that are not sent yet.
struct Selected {
    selection: Selection,
    portions: std::vec::IntoIter<(Arc<HeldEvents>, Portion)>,
    /// Events of the key range so far.
    passed: usize,
}

impl Runner {
    /// Sets the result of [`Fetched::Snapshot`]. Returns false if the job already has a snapshot.
    pub fn serve_snapshot(&self, snapshot: &Arc<TableSnapshot>) -> bool {
        self.snapshot.set(Arc::clone(snapshot)).is_ok()
    }

    /// The rows that another task or the coordinator asks for.
    ///
    /// # Errors
    /// [`CallError::Lost`] if they are not held.
    pub fn rows(&self, what: Fetched) -> Called<Rows> {
        Ok(match what {
            Fetched::Events(selection) => self.select(selection)?.into_rows(Selected::next_events),
            Fetched::Digests(selection, seed) => self
                .select(selection)?
                .into_rows(move |selected| selected.next_digests(seed)),
            Fetched::Output(number, kind) => {
                let mut state = self.state();
                let stage = state
                    .rows
                    .get_mut(&number)
                    .filter(|own| own.kinds().contains(&kind));
                let stage = stage.ok_or_else(|| CallError::not_held(format!("result {number}")))?;
                stream::iter(stage.take(kind)).err_into().boxed()
            }
            Fetched::Snapshot => {
                let snapshot = self.snapshot.get();
                let snapshot = snapshot.ok_or_else(|| CallError::not_held("the snapshot"))?;
                let chunks = snapshot.to_chunks().map(|chunk| chunk.and_then(binary));
                stream::iter(chunks).err_into().boxed()
            }
            Fetched::Source(number, range) => {
                let source = self.sources.get(number as usize);
                let source =
                    source.ok_or_else(|| CallError::not_held(format!("source {number}")))?;
                bytes_of(source, range)?
                    .map(|piece| Ok(binary(piece?)?))
                    .boxed()
            }
        })
    }

    fn select(&self, selection: Selection) -> Called<Selected> {
        let held = |number: &u32| match self.state().held.get(number) {
            Some((Held::Events(events), _)) => Ok(events.clone()),
            _ => Err(CallError::not_held(format!("read {number}"))),
        };
        let reads = selection
            .reads
            .iter()
            .map(held)
            .collect::<Called<Vec<_>>>()?;
        let keys = match &selection.filter {
            Filter::Keys(keys) => Some(&**keys),
            _ => None,
        };
        let mut portions = Vec::new();
        for events in reads.into_iter().flatten() {
            let own = events.portions(&selection.keys, keys)?.into_iter();
            portions.extend(own.map(|portion| (Arc::clone(&events), portion)));
        }
        Ok(Selected {
            selection,
            portions: portions.into_iter(),
            passed: 0,
        })
    }
}

impl Selected {
    fn into_rows(
        mut self,
        next: impl Fn(&mut Self) -> Result<Option<RecordBatch>> + Send + 'static,
    ) -> Rows {
        let messages = std::iter::from_fn(move || next(&mut self).transpose());
        stream::iter(messages).err_into().boxed()
    }

    fn next_events(&mut self) -> Result<Option<RecordBatch>> {
        let (mut parts, mut bytes, mut read) = (Vec::new(), 0, None);
        while bytes < MESSAGE_BYTES
            && let Some((events, portion)) = self.portions.next()
        {
            if let Some(part) = self.load(&events, &portion)?.filter(|part| part.len() > 0) {
                bytes += portion.bytes_of(part.len());
                parts.push(part);
                read = Some(events);
            }
        }
        read.map(|events| events.encode(&parts)).transpose()
    }

    /// The events of a portion that pass the filter.
    fn load(&mut self, events: &HeldEvents, portion: &Portion) -> Result<Option<EventPart>> {
        let first = self.passed;
        if let (Portion::Sorted(block, positions), Filter::Bits(bits)) =
            (portion, &self.selection.filter)
        {
            self.passed += positions.len();
            let wanted = (first..)
                .zip(positions.clone())
                .filter(|(at, _)| is_set(bits, *at));
            let wanted: Vec<u32> = wanted
                .map(|(_, position)| block.event_at(position))
                .collect();
            return (!wanted.is_empty())
                .then(|| block.events().take(&wanted))
                .transpose();
        }
        let part = events.load(portion, &self.selection.keys)?;
        self.passed += part.len();
        Ok(Some(match &self.selection.filter {
            Filter::All => part,
            Filter::Keys(keys) => part.retain_keys(|key| keys.contains(key))?,
            Filter::Lacking => part.take(&part.lacking_events())?,
            Filter::DeletesAt(wanted) => {
                let sequences =
                    SequenceEncoder::new(part.sequence.data_type())?.encode(&part.sequence)?;
                let kinds = part.kinds.clone();
                part.retain(|at| {
                    kinds[at] == EventKind::Delete && wanted.contains(sequences.row(at).data())
                })?
            }
            Filter::Bits(bits) => part.retain(|event| is_set(bits, first + event))?,
        }))
    }

    /// The digests of the key range. The filter does not apply, because they decide it.
    fn next_digests(&mut self, seed: u64) -> Result<Option<RecordBatch>> {
        let mut rows: Vec<((u64, u32), EventKind)> = Vec::new();
        while size_of_val(rows.as_slice()) < MESSAGE_BYTES
            && let Some((events, portion)) = self.portions.next()
        {
            let Portion::Sorted(block, positions) = &portion else {
                let part = events.load(&portion, &self.selection.keys)?;
                rows.extend(event_digests(events.layout(), &part, seed)?.zip(part.kinds));
                continue;
            };
            let digests = match block.digests.get() {
                Some(known) => known,
                None => {
                    let all = event_digests(events.layout(), block.events(), seed)?;
                    block.digests.get_or_init(|| all.collect())
                }
            };
            let own = positions.clone().map(|at| block.event_at(at) as usize);
            rows.extend(own.map(|event| (digests[event], block.events().kinds[event])));
        }
        if rows.is_empty() {
            return Ok(None);
        }
        let upserts = rows.iter().map(|(_, kind)| *kind == EventKind::Upsert);
        let columns: Vec<ArrayRef> = vec![
            Arc::new(UInt64Array::from_iter_values(
                rows.iter().map(|((digest, _), _)| *digest),
            )),
            Arc::new(UInt32Array::from_iter_values(
                rows.iter().map(|((_, key), _)| *key),
            )),
            Arc::new(BooleanArray::new(upserts.collect(), None)),
        ];
        rows_of(&digests_schema(), columns).map(Some)
    }
}

fn is_set(bits: &[u8], at: usize) -> bool {
    bits.get(at / 8)
        .is_some_and(|byte| byte & (1 << (at % 8)) != 0)
}

/// Bytes as one row.
fn binary(bytes: Bytes) -> Result<RecordBatch> {
    let values = BinaryArray::try_new(
        OffsetBuffer::from_lengths([bytes.len()]),
        Buffer::from(bytes),
        None,
    );
    let values =
        values.map_err(|e| Error::internal("failed to encode source bytes").with_source(e))?;
    let schema = Schema::new(vec![Field::new("bytes", DataType::Binary, false)]);
    rows_of(&Arc::new(schema), vec![Arc::new(values)])
}
