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
//! Where the event has no position, only the order of the two is known: a resync that followed the stop ends it.

use serde_json::{Value, json};
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::text::time::write_timestamp;
use tidegate_change::{Result, Warning, WarningCode, json};

use super::spec::ReadSpec;

/// The member of a DMS sequence that dates a full load.
const COMMIT_TIME: &str = "commit_time";

/// Whether the warning reports DDL that removed rows, which a resync has removed too.
///
/// # Errors
/// `INVALID_SPEC` if the table's stored sequence type is invalid.
pub(super) fn covers_ddl(
    spec: &ReadSpec,
    warning: &Warning,
    sequence: Option<&Value>,
) -> Result<bool> {
    if !warning.is(WarningCode::RowsRemain) {
        return Ok(false);
    }
    match sequence {
        Some(sequence) => is_resynced_at(spec, sequence),
        None => Ok(followed_stop(spec, warning)),
    }
}

/// Whether the warning reports a second load that has been applied as a resync. Its rows are dated when they were sent,
/// which is later than its position, so a resync that followed the stop counts too.
///
/// # Errors
/// As [`covers_ddl`].
pub(super) fn covers_load(
    spec: &ReadSpec,
    warning: &Warning,
    start_ms: Option<i64>,
) -> Result<bool> {
    if !warning.is(WarningCode::SecondSnapshot) {
        return Ok(false);
    }
    if followed_stop(spec, warning) {
        return Ok(true);
    }

    let resync = spec.order.latest_resync();
    let is_dated = spec.resolved.spec.sequence_by.is_none()
        && resync.is_some_and(|sequence| sequence.get(COMMIT_TIME).is_some());
    let Some(start_ms) = start_ms.filter(|_| is_dated) else {
        return Ok(false);
    };
    let mut text = Vec::new();
    write_timestamp(start_ms.saturating_mul(1_000), true, &mut text);
    is_resynced_at(
        spec,
        &json!({ COMMIT_TIME: String::from_utf8_lossy(&text) }),
    )
}

fn followed_stop(spec: &ReadSpec, warning: &Warning) -> bool {
    let accepted = spec.accepted.as_ref();
    accepted.is_some_and(|causes| causes.precedes_resync(warning))
}

/// Whether the table's latest resync is at or after a sequence.
fn is_resynced_at(spec: &ReadSpec, sequence: &Value) -> Result<bool> {
    let Some(resync) = spec.order.latest_resync() else {
        return Ok(false);
    };
    let Some(data_type) = spec.resolved.layout()?.sequence_type else {
        return Ok(false);
    };
    let encoder = SequenceEncoder::new(&data_type)?;
    let event = encoder.encode(&json::scalar(&data_type, sequence)?)?;
    let resync = encoder.encode(&json::scalar(&data_type, resync)?)?;
    Ok(resync.row(0) >= event.row(0))
}
