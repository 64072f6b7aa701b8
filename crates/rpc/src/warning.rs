//! Lasting warnings and stops as messages, and back.

use tidegate_change::stop::TableStop;
use tidegate_change::{LastingWarning, StopRemedy, Warning};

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
                remedy: None,
                subject: None,
            },
        }
    }
}

impl From<TableStop> for v1::TableStop {
    fn from(stop: TableStop) -> Self {
        let error = v1::BatchError {
            code: stop.code,
            message: stop.message,
            hint: stop.hint,
            causes: Vec::new(),
            remedy: stop.remedy.as_ref().map(StopRemedy::to_json),
        };
        Self {
            error: Some(error),
            pipeline: stop.pipeline,
        }
    }
}

impl From<v1::TableStop> for TableStop {
    fn from(message: v1::TableStop) -> Self {
        let error = message.error.unwrap_or_default();
        Self {
            code: error.code,
            message: error.message,
            hint: error.hint,
            remedy: error.remedy.as_deref().and_then(StopRemedy::from_json),
            pipeline: message.pipeline,
        }
    }
}

/// Converts lasting warnings to their messages, or back.
#[must_use]
pub fn convert_warnings<T: Into<U>, U>(warnings: Vec<T>) -> Vec<U> {
    warnings.into_iter().map(Into::into).collect()
}
