//! Serves what a node holds for a job. Rows are produced as fast as the caller takes them.

use std::sync::Arc;

use arrow::array::{ArrayRef, BinaryArray, BooleanArray, RecordBatch, UInt32Array, UInt64Array};
use arrow::buffer::{Buffer, OffsetBuffer};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::{Error, Result};
use tidegate_merge::EventKind;

use super::sources::bytes_of;
use super::{Held, Runner};
use crate::events::event_part::EventPart;
use crate::events::held::HeldEvents;
use crate::events::ranges::piece::Piece;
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
    pieces: std::vec::IntoIter<(Arc<HeldEvents>, Piece)>,
    /// Events of the key range so far.
    passed: usize,
}

impl Runner {
    /// The rows that another task or the coordinator asks for.
    ///
    /// # Errors
    /// [`CallError::Lost`] if they are not held.
    pub fn rows(&self, what: Fetched) -> Called<Rows> {
        Ok(match what {
            Fetched::Events(selection) => self
                .select(selection)?
                .into_rows(|events, parts| events.encode(parts)),
            Fetched::Digests(selection, seed) => self
                .select(selection)?
                .into_rows(move |events, parts| digests(events, parts, seed)),
            Fetched::Output(number, kind) => {
                let mut state = self.state();
                let stage = state
                    .rows
                    .get_mut(&number)
                    .filter(|own| own.kinds().contains(&kind));
                let stage = stage.ok_or_else(|| CallError::not_held(format!("result {number}")))?;
                stream::iter(stage.take(kind)).err_into().boxed()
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
        let mut pieces = Vec::new();
        for events in reads.into_iter().flatten() {
            let own = events.pieces_of(&selection.keys, keys).into_iter();
            pieces.extend(own.map(|piece| (Arc::clone(&events), piece)));
        }
        Ok(Selected {
            selection,
            pieces: pieces.into_iter(),
            passed: 0,
        })
    }
}

impl Selected {
    fn into_rows(
        mut self,
        encode: impl Fn(&HeldEvents, &[EventPart]) -> Result<RecordBatch> + Send + 'static,
    ) -> Rows {
        let next = move || {
            let next = self.next().transpose()?;
            Some(next.and_then(|(events, parts)| encode(&events, &parts)))
        };
        stream::iter(std::iter::from_fn(next)).err_into().boxed()
    }

    /// The events of the next message, with one of the reads that they are from.
    fn next(&mut self) -> Result<Option<(Arc<HeldEvents>, Vec<EventPart>)>> {
        let (mut parts, mut bytes, mut read) = (Vec::new(), 0, None);
        while bytes < MESSAGE_BYTES
            && let Some((events, piece)) = self.pieces.next()
        {
            let part = self.filtered(events.load(&piece, &self.selection.keys)?)?;
            if part.len() > 0 {
                bytes += piece.bytes * part.len() / piece.rows.max(1);
                parts.push(part);
                read = Some(events);
            }
        }
        Ok(read.map(|events| (events, parts)))
    }

    fn filtered(&mut self, part: EventPart) -> Result<EventPart> {
        let first = self.passed;
        self.passed += part.len();
        match &self.selection.filter {
            Filter::All => Ok(part),
            Filter::Keys(keys) => part.retain_keys(|key| keys.contains(key)),
            Filter::Lacking => part.take(&part.lacking_events()),
            Filter::DeletesAt(wanted) => {
                let sequences =
                    SequenceEncoder::new(part.sequence.data_type())?.encode(&part.sequence)?;
                let kinds = part.kinds.clone();
                part.retain(|at| {
                    kinds[at] == EventKind::Delete && wanted.contains(sequences.row(at).data())
                })
            }
            Filter::Bits(bits) => part.retain(|event| {
                let at = first + event;
                bits.get(at / 8)
                    .is_some_and(|byte| byte & (1 << (at % 8)) != 0)
            }),
        }
    }
}

fn digests(events: &HeldEvents, parts: &[EventPart], seed: u64) -> Result<RecordBatch> {
    let mut all = (Vec::new(), Vec::new());
    for part in parts {
        all.extend(event_digests(events.layout(), part, seed)?);
    }
    let kinds = parts.iter().flat_map(|part| &part.kinds);
    let columns: Vec<ArrayRef> = vec![
        Arc::new(UInt64Array::from(all.0)),
        Arc::new(UInt32Array::from(all.1)),
        Arc::new(BooleanArray::new(
            kinds.map(|kind| *kind == EventKind::Upsert).collect(),
            None,
        )),
    ];
    rows_of(&digests_schema(), columns)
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
