//! Lasting warnings as messages, and back.

use tidegate_change::{LastingWarning, Warning};

use crate::{time, v1};

impl From<LastingWarning> for v1::LastingWarning {
    fn from(lasting: LastingWarning) -> Self {
        let warning = lasting.warning;
        Self {
            code: warning.code,
            message: warning.message,
            column: warning.column,
            position: warning.position,
            count: warning.count,
            first_seen_at: Some(time::timestamp(lasting.first_seen_ms)),
            last_seen_at: Some(time::timestamp(lasting.last_seen_ms)),
        }
    }
}

impl From<v1::LastingWarning> for LastingWarning {
    fn from(message: v1::LastingWarning) -> Self {
        Self {
            first_seen_ms: message.first_seen_at.as_ref().map_or(0, time::timestamp_ms),
            last_seen_ms: message.last_seen_at.as_ref().map_or(0, time::timestamp_ms),
            warning: Warning {
                code: message.code,
                message: message.message,
                column: message.column,
                position: message.position,
                count: message.count,
            },
        }
    }
}

/// Converts lasting warnings to their messages, or back.
#[must_use]
pub fn convert_warnings<T: Into<U>, U>(warnings: Vec<T>) -> Vec<U> {
    warnings.into_iter().map(Into::into).collect()
}
