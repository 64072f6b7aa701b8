//! The old keys of key changes (R-K5).

use arrow::array::StructArray;
use arrow::array::builder::BooleanBufferBuilder;
use arrow::buffer::NullBuffer;
use arrow::datatypes::{Field, Fields};
use tidegate_change::text::{Failure, Parsed};
use tidegate_change::{Code, Error, Result};

use super::fault::Fault;
use super::{Cell, Rows};
use crate::column::{Column, note};
use crate::debezium::append_typed;
use crate::scan::Raw;

impl Rows<'_> {
    #[inline]
    pub(super) fn push_old_key(
        &mut self,
        cells: Option<&[Cell<'_>]>,
        fault: &mut Option<Fault>,
    ) -> Result<()> {
        let plan = self.plan;
        let Some(cells) = cells else {
            if let Some((keys, validity)) = &mut self.old_keys {
                keys.iter_mut().for_each(Column::append_null);
                validity.append(false);
            }
            return Ok(());
        };
        if self.old_keys.is_none() {
            let columns = plan.keys.iter().filter_map(|key| plan.columns.get(*key));
            let mut keys = columns.map(|c| c.builder()).collect::<Result<Vec<_>>>()?;
            let length = self.operations.len();
            keys.iter_mut()
                .for_each(|key| (0..length).for_each(|_| key.append_null()));
            let mut validity = BooleanBufferBuilder::new(length);
            validity.append_n(length, false);
            self.old_keys = Some((keys, validity));
        }
        let Some((keys, validity)) = &mut self.old_keys else {
            return Err(Error::internal("old keys have no columns"));
        };
        if is_unnamed(cells) {
            keys.iter_mut().for_each(Column::append_null);
            validity.append(true);
            return Ok(());
        }
        let mut whole = Ok(());
        for (position, key) in keys.iter_mut().enumerate() {
            let default = plan
                .keys
                .get(position)
                .and_then(|key| plan.columns.get(*key));
            let default = default.and_then(|column| column.default.as_deref());
            let cell = cells.get(position).copied().unwrap_or(Cell::Absent);
            note(&mut whole, append_key(key, cell, default));
        }
        validity.append(whole.is_ok());
        if whole.is_err() && fault.is_none() {
            *fault = Some(Fault {
                field: "__debezium.oldkey".into(),
                code: Code::InvalidValue,
                detail: "failed to read the old key of a key change".into(),
                policy: None,
            });
        }
        Ok(())
    }

    pub(super) fn finish_old_keys(&mut self) -> Result<Option<StructArray>> {
        let plan = self.plan;
        let Some((mut keys, mut validity)) = self.old_keys.take() else {
            return Ok(None);
        };
        let planned = plan.keys.iter().filter_map(|key| plan.columns.get(*key));
        let fields: Fields = planned
            .map(|c| Field::new(&c.name, c.data_type.clone(), true))
            .collect();
        let arrays = keys
            .iter_mut()
            .map(Column::finish)
            .collect::<Result<Vec<_>>>()?;
        let length = validity.len();
        let nulls = Some(NullBuffer::new(validity.finish()));
        StructArray::try_new_with_length(fields, arrays, nulls, length)
            .map(Some)
            .map_err(|e| Error::internal("old keys are out of step").with_source(e))
    }
}

pub(super) fn is_unnamed(old_key: &[Cell<'_>]) -> bool {
    matches!(old_key, [Cell::Unavailable])
}

fn append_key(key: &mut Column, cell: Cell<'_>, default: Option<&str>) -> Parsed<()> {
    match (cell, default) {
        (Cell::Json(raw), _) if !raw.is_null() => key.append_json(raw),
        (Cell::Typed(raw, source), _) if !raw.is_null() => append_typed(key, raw, source),
        (Cell::Envelope(Some(value)), _) => key.append(value),
        (Cell::Absent | Cell::NotAuthored, Some(default)) => key.append_json(Raw(default)),
        _ => {
            key.append_null();
            Err(Failure::Invalid)
        }
    }
}
