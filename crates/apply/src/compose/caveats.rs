//! Side effects of schema evolution, value conversion and ties that only show once the batch is merged.

use tidegate_change::source::OldImages;
use tidegate_change::{Code, Counters, Error, Result, WarningCode};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{Domain, TableSnapshot};

use crate::read::settle::Settled;
pub(super) use crate::table::reader_features::report_reader_features;

/// Present once a table has stored a sequence without its digits beyond microseconds.
const TRUNCATED: Domain = Domain::Truncated;

/// Fails a batch with ties if the table's sequence was ever truncated, since the dropped digits may have ordered
/// those events. Returns the action that records the first truncation.
pub(super) fn check_truncated_sequence(
    before: &TableSnapshot,
    settled: &Settled,
    counters: &Counters,
    tie: Option<&str>,
) -> Result<Option<Action>> {
    let (spec, warnings) = (
        &settled.resolved.spec,
        settled.counts.warnings.clone().into_vec(),
    );
    let was_truncated = before.domains.contains_key(TRUNCATED);
    let is_truncated = was_truncated
        || warnings
            .iter()
            .any(|warning| warning.is(WarningCode::SequenceTruncated));
    let Some(column) = spec
        .sequence_by
        .as_ref()
        .and_then(|by| by.names().last())
        .filter(|_| is_truncated)
    else {
        return Ok(None);
    };
    if counters.ties == 0 {
        return Ok((!was_truncated)
            .then(|| Action::Domain(DomainMetadata::set(TRUNCATED, "{}".to_owned()))));
    }
    let position = tie
        .map(|position| format!("{position}, "))
        .unwrap_or_default();
    let message = format!(
        "table {}: {position}sequence column {column}: two events of one key fall in the same microsecond, so truncation could reorder them",
        spec.name
    );
    Err(Error::new(Code::InvalidValue, message)
        .with_hint("remove the older event, or use a table that declares the column as string, which keeps all digits"))
}

/// Fails a batch with a delete that may or may not be an update's old image (R-T8). Returns the action that remembers that
/// the source sends those, once a batch has proven it.
pub(super) fn judge_old_images(settled: &Settled, found: &OldImages) -> Result<Option<Action>> {
    if !settled.ties.checks.judges_deletes || (!found.is_proven && found.doubted_columns.is_empty())
    {
        return Ok(None);
    }
    if found.is_proven {
        return Ok(Some(Action::Domain(DomainMetadata::set(
            Domain::SendsOldImages,
            "{}".to_owned(),
        ))));
    }

    let table = &settled.resolved.spec.name;
    let columns = Vec::from_iter(found.doubted_columns.iter().map(String::as_str)).join(", ");
    let message = format!(
        "table {table}: a delete has the same sequence as its row, but another value of {columns}, so it may delete the row \
         or be the old image of an update"
    );
    Err(Error::new(Code::TableWouldDiffer, message).with_hint(format!(
        "if such an event deletes its row, run `tidegate sql \"ALTER TABLE {table} SET TBLPROPERTIES ('tidegate.tied_deletes' = \
         'delete')\"`; if it is an old image, set that property to 'old_image'"
    )))
}
