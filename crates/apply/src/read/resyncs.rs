//! Decides whether a resync has already removed the rows that the source deleted without events.
//!
//! A dropped partition or a second full load stops its table, and the remedy is a resync. The stopped batch still has that
//! event afterwards, and must then pass. For example, a partition is dropped at position 20:
//!
//! ```text
//! 10  insert key 1         a resync at 20 removes key 1, and makes this insert late, so the batch passes
//! 20  drop its partition   a resync at 5 lets the insert bring key 1 back, so the table stays stopped
//! ```
//!
//! A resync from the files of a DMS load remembers that load, which is then not reported at all. Where an event has no
//! position, only the order of the two is known: a resync that followed the stop ends it, and leaves a warning.

use serde_json::{Value, json};
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::text::time::write_timestamp;
use tidegate_change::{Result, Warning, WarningCode, json};

use super::spec::ReadSpec;

/// The member of a DMS sequence that dates a full load.
const COMMIT_TIME: &str = "commit_time";

/// What remains of a warning about DDL, which has this sequence if that is known.
///
/// # Errors
/// `INVALID_SPEC` if the table's stored sequence type is invalid.
pub(super) fn of_ddl(
    spec: &ReadSpec,
    (warning, source): (Warning, &str),
    sequence: Option<&Value>,
) -> Result<Option<Warning>> {
    if !warning.is(WarningCode::RowsRemain) {
        return Ok(Some(warning));
    }
    after_resync(
        spec,
        (warning, Some(source)),
        sequence,
        WarningCode::SourceDdl,
    )
}

/// What remains of a warning about the order of a batch, whose full load of DMS started at this time if it has one.
///
/// # Errors
/// As [`of_ddl`].
pub(super) fn of_load(
    spec: &ReadSpec,
    warning: Warning,
    start_ms: Option<i64>,
) -> Result<Option<Warning>> {
    // A load that is applied as a snapshot replaces the rows.
    if spec.snapshot.is_some() {
        return Ok(None);
    }
    if !warning.is(WarningCode::SecondSnapshot) {
        return Ok(Some(warning));
    }

    let resync = spec.order.latest_resyncs(None).next();
    let is_dated = spec.resolved.spec.sequence_by.is_none()
        && resync.is_some_and(|sequence| sequence.get(COMMIT_TIME).is_some());
    let sequence = start_ms.filter(|_| is_dated).map(|start_ms| {
        let mut text = Vec::new();
        write_timestamp(start_ms.saturating_mul(1_000), true, &mut text);
        json!({ COMMIT_TIME: String::from_utf8_lossy(&text) })
    });
    after_resync(
        spec,
        (warning, None),
        sequence.as_ref(),
        WarningCode::Resnapshot,
    )
}

/// `doubt` is the code of the warning that takes the place of the stop if the event has no sequence.
fn after_resync(
    spec: &ReadSpec,
    (warning, source): (Warning, Option<&str>),
    sequence: Option<&Value>,
    doubt: WarningCode,
) -> Result<Option<Warning>> {
    if let Some(sequence) = sequence {
        return Ok((!is_resynced_at(spec, source, sequence)?).then_some(warning));
    }
    let accepted = spec.accepted.as_ref();
    if !accepted.is_some_and(|causes| causes.precedes_resync(&warning)) {
        return Ok(Some(warning));
    }
    let message = format!(
        "{}; the table was resynced since, so rows remain only if that dump or its position was older",
        warning.cause()
    );
    Ok(Some(Warning {
        position: warning.position,
        ..Warning::new(doubt, message)
    }))
}

/// Whether the latest resync of the table or of a source table is at or after a sequence.
fn is_resynced_at(spec: &ReadSpec, source: Option<&str>, sequence: &Value) -> Result<bool> {
    for resync in spec.order.latest_resyncs(source) {
        let Some(data_type) = spec.resolved.layout()?.sequence_type else {
            break;
        };
        let encoder = SequenceEncoder::new(&data_type)?;
        let event = encoder.encode(&json::scalar(&data_type, sequence)?)?;
        if encoder.encode(&json::scalar(&data_type, resync)?)?.row(0) >= event.row(0) {
            return Ok(true);
        }
    }
    Ok(false)
}
