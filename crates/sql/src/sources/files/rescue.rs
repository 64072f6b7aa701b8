//! Values that fit no column. They are taken out of their record, which is then decoded again.

use arrow::datatypes::{DataType, Fields};
use serde_json::{Map, Value};
use tidegate_change::source::InvalidEvent;
use tidegate_change::{Error, Result, SourceBatch};
use tidegate_decode::{DecodePlan, FileFormat, Input};

use super::options::{Mode, original_name};
use super::rejection;

/// The members of a JSON object.
pub(super) type Members = Map<String, Value>;

/// Decoded rows, with the values that were taken out of each.
pub(super) type Repaired = (SourceBatch, Vec<u64>, Vec<Members>);

/// The members of a record, or of its structs, that have no column.
pub(super) fn unknown_members(record: &Members, fields: &Fields) -> Members {
    let mut unknown = Members::new();
    for (name, value) in record.iter().filter(|(_, value)| !value.is_null()) {
        let field = fields
            .iter()
            .find(|own| own.name().eq_ignore_ascii_case(name.trim()));
        let extra = match (field.map(|own| own.data_type()), value) {
            (None, _) => value.clone(),
            (Some(DataType::Struct(fields)), Value::Object(members)) => {
                match unknown_members(members, fields) {
                    members if members.is_empty() => continue,
                    members => members.into(),
                }
            }
            _ => continue,
        };
        unknown.insert(name.clone(), extra);
    }
    unknown
}

/// A record that did not decode.
struct Misfit<'a> {
    event: &'a InvalidEvent,
    record: Members,
    rescued: Members,
}

impl Misfit<'_> {
    /// Sets the field at fault to NULL. Returns false if the fault is not in a value.
    fn take(&mut self, field: Option<&str>) -> bool {
        let is_field = |name: &str| {
            field.is_some_and(|own| original_name(own).eq_ignore_ascii_case(name.trim()))
        };
        let mut members = self.record.iter_mut();
        let Some((name, value)) = members.find(|(name, value)| is_field(name) && !value.is_null())
        else {
            return false;
        };
        self.rescued.insert(name.clone(), value.take());
        true
    }
}

/// Decodes invalid records without their values of another type.
pub(super) struct Repair<'a> {
    /// Decodes JSON lines.
    pub(super) plan: &'a DecodePlan,
    pub(super) fields: &'a Fields,
    pub(super) mode: Mode,
}

impl Repair<'_> {
    /// Each round takes one more value out of the records that still fail, so there is at most one for each column.
    pub(super) fn run(&self, name: &str, events: &[InvalidEvent]) -> Result<Vec<Repaired>> {
        let (mut misfits, mut repaired) = (Vec::new(), Vec::new());
        for event in events {
            let record = serde_json::from_str(&event.raw).unwrap_or_default();
            let misfit = Misfit {
                event,
                rescued: unknown_members(&record, self.fields),
                record,
            };
            misfits.extend(self.without_fault(misfit, event)?);
        }
        while !misfits.is_empty() {
            let lines = misfits
                .iter()
                .map(|own| format!("{}\n", Value::from(own.record.clone())));
            let input = Input::Bytes(lines.collect::<String>().into_bytes().into());
            let mut tried: Vec<_> = misfits.drain(..).map(Some).collect();
            let mut take = |row: u64| {
                let misfit = usize::try_from(row)
                    .ok()
                    .and_then(|row| tried.get_mut(row)?.take());
                misfit.ok_or_else(|| Error::internal("a rescued record has no position"))
            };
            for chunk in
                tidegate_decode::open(self.plan, Some(FileFormat::JsonLines), name, input, None)?
            {
                for batch in self.plan.decode(&chunk?)?.batches {
                    for event in &batch.invalid {
                        misfits.extend(self.without_fault(take(event.place.row)?, event)?);
                    }
                    let fitted = batch.origin.rows.iter().map(|row| {
                        take(*row).map(|misfit| (misfit.event.place.row, misfit.rescued))
                    });
                    let (records, rescued) = fitted.collect::<Result<_>>()?;
                    repaired.push((batch, records, rescued));
                }
            }
        }
        Ok(repaired)
    }

    fn without_fault<'a>(
        &self,
        mut misfit: Misfit<'a>,
        fault: &InvalidEvent,
    ) -> Result<Option<Misfit<'a>>> {
        match (misfit.take(fault.field.as_deref()), self.mode) {
            (true, _) => Ok(Some(misfit)),
            (false, Mode::Drop) => Ok(None),
            (false, _) => Err(rejection(misfit.event)
                .with_hint("correct the file, or skip such records with mode => 'DROPMALFORMED'")),
        }
    }
}
