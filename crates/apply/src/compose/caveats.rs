//! Side effects of schema evolution and value conversion that only show once the batch is merged.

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
