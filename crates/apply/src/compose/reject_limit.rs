//! Fails a batch that would quarantine too many events.

use tidegate_change::{Code, Error, Result, TableSpec};

pub(super) fn check(spec: &TableSpec, rejects: u64, events: u64) -> Result<()> {
    let setting = match (spec.max_rejects, spec.max_reject_fraction) {
        (Some(limit), _) if rejects > limit => format!("max_rejects: {limit}"),
        (_, Some(limit)) if rejects as f64 / events.max(1) as f64 > limit => {
            format!("max_reject_fraction: {limit}")
        }
        _ => return Ok(()),
    };
    let message = format!(
        "table {}: {rejects} of {events} events are invalid, which exceeds {setting}",
        spec.name
    );
    Err(Error::new(Code::TooManyRejects, message).with_hint(
        "nothing was applied; raise the limit, or set `on_invalid: fail` to see the first error",
    ))
}
