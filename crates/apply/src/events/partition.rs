//! The events of a batch, regrouped by key bucket: each slice is merged on its own.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, StructArray, UInt32Array, new_null_array,
};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{concat, interleave};
use arrow::datatypes::DataType;
use rayon::iter::{IntoParallelIterator, ParallelIterator};
use tidegate_change::spec::TableLayout;
use tidegate_change::{Error, KeyHash, Result};
use tidegate_merge::{EventKind, Events, PayloadColumn};

use crate::events::clues;
use crate::events::event_part::{EventPart, Places, Sources};
use crate::events::source_rank::SourceRank;

/// The events of one range of the key hash.
#[derive(Debug)]
pub(crate) struct Slice {
    /// The events, until the merge takes them.
    pub events: Option<Events>,
    /// Where the events came from.
    pub places: Places,
}

impl Slice {
    /// The events, which the merge owns from then on.
    ///
    /// # Errors
    /// `INTERNAL` when they were taken before.
    pub(crate) fn take_events(&mut self) -> Result<Events> {
        self.events
            .take()
            .ok_or_else(|| Error::internal("events of a slice were taken"))
    }
}

/// How a batch is cut.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cut {
    /// Buckets of the table.
    pub buckets: u32,
    /// Slices; each holds a range of buckets.
    pub slices: usize,
}

/// Regroups the parts by bucket range. Order within a slice is order of arrival; the slices share their payload, whose
/// values would otherwise be copied here and again where the merge puts them in order.
///
/// # Errors
/// `INTERNAL` when parts disagree on types.
pub(crate) fn slice_by_bucket(
    parts: &[EventPart],
    layout: &TableLayout,
    cut: Cut,
) -> Result<Vec<Slice>> {
    let slice = |hash: KeyHash| {
        hash.bucket(cut.buckets).0 as usize * cut.slices / cut.buckets.max(1) as usize
    };
    let source = Regrouped { parts, layout };
    let columns: Vec<_> = layout.payload_columns().enumerate().collect();
    let shared = columns.into_par_iter();
    let shared = shared.map(|(at, column)| source.values(&Picked::All, at, &column.data_type));
    let shared: Vec<Option<ArrayRef>> = shared.collect::<Result<_>>()?;
    let starts = parts.iter().scan(0, |next, part| {
        let start = *next;
        *next += part.len();
        Some(start)
    });
    let starts: Vec<usize> = starts.collect();
    let row_of = |(part, event): &(usize, usize)| {
        let row = starts.get(*part).map(|start| start + event);
        row.and_then(|row| u32::try_from(row).ok())
            .ok_or_else(|| Error::internal("a batch in memory has more than 2^32 events"))
    };
    let places = places_by_group(parts, cut.slices, slice);
    let filled = places.into_par_iter().filter(|own| !own.is_empty());
    let slices = filled.map(|own| {
        let rows: Vec<u32> = own.iter().map(row_of).collect::<Result<_>>()?;
        let own = source.gather_with(&Picked::Places(own), shared.clone())?;
        Ok(into_slice(own, Some(rows.into())))
    });
    slices.collect()
}

/// One slice of all events of some parts.
///
/// # Errors
/// `INTERNAL` when parts disagree on types.
pub(crate) fn one_slice(parts: &[EventPart], layout: &TableLayout) -> Result<Slice> {
    let whole = match parts {
        [only] => only.clone(),
        _ => Regrouped { parts, layout }.gather(&Picked::All)?,
    };
    Ok(into_slice(whole, None))
}

fn into_slice(part: EventPart, payload_rows: Option<UInt32Array>) -> Slice {
    Slice {
        events: Some(Events {
            keys: part.keys,
            sequence: part.sequence,
            kinds: part.kinds,
            payload: part.payload,
            payload_rows,
        }),
        places: part.places,
    }
}

/// `(part, event of the part)` by group.
fn places_by_group(
    parts: &[EventPart],
    groups: usize,
    group_of: impl Fn(KeyHash) -> usize,
) -> Vec<Vec<(usize, usize)>> {
    let mut places: Vec<Vec<(usize, usize)>> = vec![Vec::new(); groups];
    for (part, own) in parts.iter().enumerate() {
        for (event, hash) in own.hashes.iter().enumerate() {
            if let Some(places) = places.get_mut(group_of(*hash)) {
                places.push((part, event));
            }
        }
    }
    places
}

/// Which events are gathered.
#[derive(Debug)]
pub(crate) enum Picked {
    /// All, part by part.
    All,
    /// Those at `(part, event of the part)`.
    Places(Vec<(usize, usize)>),
}

/// The masks that were gathered last: deletes of Debezium author no column but the key, so that the masks of all
/// others are the same.
#[derive(Default)]
struct Authors {
    /// By part.
    masks: Vec<BooleanBuffer>,
    gathered: Option<BooleanBuffer>,
}

/// Parts whose events are gathered into others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Regrouped<'a> {
    /// The parts.
    pub parts: &'a [EventPart],
    /// What they are events of.
    pub layout: &'a TableLayout,
}

impl Regrouped<'_> {
    /// Gathers events into one part.
    ///
    /// # Errors
    /// `INTERNAL` when parts disagree on types.
    pub(crate) fn gather(&self, picked: &Picked) -> Result<EventPart> {
        let columns = self.layout.payload_columns().enumerate();
        let values = columns.map(|(at, column)| self.values(picked, at, &column.data_type));
        Ok(EventPart {
            clues: self.clues(picked)?,
            ..self.gather_with(picked, values.collect::<Result<_>>()?)?
        })
    }

    /// Gathers events without their clues, and with these values of the payload columns.
    fn gather_with(&self, picked: &Picked, values: Vec<Option<ArrayRef>>) -> Result<EventPart> {
        let keys = self.layout.key_columns().enumerate().map(|(key, column)| {
            self.column(picked, &column.data_type, |part| {
                part.keys.get(key).cloned()
            })
        });
        let keys = keys.collect::<Result<Vec<_>>>()?;
        let mut authors = Authors::default();
        let payload = values.into_iter().enumerate();
        let payload = payload
            .map(|(column, values)| self.payload(picked, column, values, &mut authors))
            .collect::<Result<Vec<_>>>()?;
        let sequence = self.layout.sequence_type.clone();
        let sequence = sequence.unwrap_or(DataType::Int64);
        Ok(EventPart {
            keys,
            hashes: self.each(picked, |part| Cow::Borrowed(part.hashes.as_slice()))?,
            sequence: self.column(picked, &sequence, |part| Some(Arc::clone(&part.sequence)))?,
            kinds: self.kinds(picked)?,
            payload,
            old_keys: self.old_keys(picked)?,
            clues: None,
            places: self.places(picked)?,
        })
    }

    fn kinds(&self, picked: &Picked) -> Result<Vec<EventKind>> {
        self.each(picked, |part| Cow::Borrowed(part.kinds.as_slice()))
    }

    fn places(&self, picked: &Picked) -> Result<Places> {
        let sources = self.each(picked, |part| match &part.places.sources {
            Sources::One(source) => Cow::Owned(vec![*source; part.len()]),
            Sources::Each(sources) => Cow::Borrowed(sources.as_slice()),
        })?;
        let ranks = match self.parts.iter().all(|part| part.places.ranks.is_empty()) {
            true => Vec::new(),
            false => self.each(picked, |part| match part.places.ranks.as_slice() {
                [] => Cow::Owned(vec![SourceRank::default(); part.len()]),
                ranks => Cow::Borrowed(ranks),
            })?,
        };
        Ok(Places {
            ranks,
            sources: Sources::Each(sources),
            rows: self.each(picked, |part| Cow::Borrowed(part.places.rows.as_slice()))?,
        })
    }

    /// One value of each event, from a list of each part.
    fn each<T: Copy + 'static>(
        &self,
        picked: &Picked,
        of: impl Fn(&EventPart) -> Cow<'_, [T]>,
    ) -> Result<Vec<T>> {
        let lists: Vec<Cow<'_, [T]>> = self.parts.iter().map(of).collect();
        let Picked::Places(places) = picked else {
            return Ok(lists.concat());
        };
        let mut values = Vec::with_capacity(places.len());
        for (part, event) in places {
            let value = lists.get(*part).and_then(|list| list.get(*event));
            values.push(*value.ok_or_else(|| Error::internal("an event of the batch is missing"))?);
        }
        Ok(values)
    }

    /// The values of a payload column; None where no part carries it.
    fn values(
        &self,
        picked: &Picked,
        column: usize,
        data_type: &DataType,
    ) -> Result<Option<ArrayRef>> {
        let of = |part: &EventPart| part.payload.get(column)?.values.clone();
        if self.parts.iter().all(|part| of(part).is_none()) {
            return Ok(None);
        }
        let nulls = |part: &EventPart| new_null_array(data_type, part.len());
        let values = self.column(picked, data_type, |part| {
            Some(of(part).unwrap_or_else(|| nulls(part)))
        })?;
        Ok(Some(values))
    }

    /// A payload column of these values.
    fn payload(
        &self,
        picked: &Picked,
        column: usize,
        values: Option<ArrayRef>,
        authors: &mut Authors,
    ) -> Result<PayloadColumn> {
        let Some(values) = values else {
            return Ok(PayloadColumn::default());
        };
        let of = |part: &EventPart| part.payload.get(column).cloned();
        let partial =
            |part: &EventPart| of(part).is_none_or(|p| p.values.is_none() || p.authored.is_some());
        if !self.parts.iter().any(partial) {
            return Ok(PayloadColumn {
                values: Some(values),
                authored: None,
            });
        }
        let masks = self.parts.iter().map(|part| match of(part) {
            Some(PayloadColumn {
                values: Some(_),
                authored,
            }) => authored.unwrap_or_else(|| BooleanBuffer::new_set(part.len())),
            _ => BooleanBuffer::new_unset(part.len()),
        });
        Ok(PayloadColumn {
            values: Some(values),
            authored: Some(self.authored(picked, masks.collect(), authors)?),
        })
    }

    /// Which of the gathered events author a column, by the masks of the parts.
    fn authored(
        &self,
        picked: &Picked,
        masks: Vec<BooleanBuffer>,
        authors: &mut Authors,
    ) -> Result<BooleanBuffer> {
        if let Some(gathered) = &authors.gathered
            && authors.masks == masks
        {
            return Ok(gathered.clone());
        }
        let mut each = masks.iter().cloned();
        let gathered = self.column(picked, &DataType::Boolean, |_| {
            let mask: ArrayRef = Arc::new(BooleanArray::new(each.next()?, None));
            Some(mask)
        })?;
        let gathered = gathered.as_boolean().values().clone();
        *authors = Authors {
            masks,
            gathered: Some(gathered.clone()),
        };
        Ok(gathered)
    }

    fn clues(&self, picked: &Picked) -> Result<Option<ArrayRef>> {
        if self.parts.iter().all(|part| part.clues.is_none()) {
            return Ok(None);
        }
        let data_type = clues::data_type();
        let nulls = |part: &EventPart| Some(new_null_array(&data_type, part.len()));
        let of = |part: &EventPart| part.clues.clone().or_else(|| nulls(part));
        self.column(picked, &data_type, of).map(Some)
    }

    fn old_keys(&self, picked: &Picked) -> Result<Option<StructArray>> {
        let Some(data_type) = self
            .parts
            .iter()
            .find_map(|p| Some(p.old_keys.as_ref()?.data_type().clone()))
        else {
            return Ok(None);
        };
        let old = self.column(picked, &data_type, |part| match &part.old_keys {
            Some(old) => {
                let old: ArrayRef = Arc::new(old.clone());
                Some(old)
            }
            None => Some(new_null_array(&data_type, part.len())),
        })?;
        Ok((old.null_count() < old.len()).then(|| old.as_struct().clone()))
    }

    fn column(
        &self,
        picked: &Picked,
        data_type: &DataType,
        mut of: impl FnMut(&EventPart) -> Option<ArrayRef>,
    ) -> Result<ArrayRef> {
        let lacking = || Error::internal("a part of the batch lacks a column");
        let arrays: Vec<ArrayRef> = self
            .parts
            .iter()
            .map(|part| of(part).ok_or_else(lacking))
            .collect::<Result<_>>()?;
        let borrowed: Vec<&dyn Array> = arrays.iter().map(AsRef::as_ref).collect();
        let gathered = match (picked, arrays.as_slice()) {
            (_, []) => Ok(new_null_array(data_type, 0)),
            (Picked::All, [only]) => Ok(Arc::clone(only)),
            (Picked::All, _) => concat(&borrowed),
            (Picked::Places(places), _) => interleave(&borrowed, places),
        };
        gathered.map_err(|e| Error::internal("parts of the batch disagree on types").with_source(e))
    }
}
