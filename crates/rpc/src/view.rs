//! The status of a view as a message, and back.

use tidegate_change::view::{ViewState, ViewStatus};

use crate::v1;

impl From<ViewStatus> for v1::ViewStatus {
    fn from(status: ViewStatus) -> Self {
        Self {
            state: status.state.to_string(),
            name: status.name,
            lag_seconds: status.lag_seconds,
            overdue_seconds: status.overdue_seconds,
            interval_seconds: status.interval_seconds,
            reason: status.reason,
            code: status.code,
            hint: status.hint,
            refresh_seconds: status.refresh_seconds,
            refresh_method: status.refresh_method,
        }
    }
}

impl From<v1::ViewStatus> for ViewStatus {
    fn from(status: v1::ViewStatus) -> Self {
        Self {
            state: ViewState::from_name(&status.state).unwrap_or(ViewState::Unknown),
            name: status.name,
            lag_seconds: status.lag_seconds,
            overdue_seconds: status.overdue_seconds,
            interval_seconds: status.interval_seconds,
            reason: status.reason,
            code: status.code,
            hint: status.hint,
            refresh_seconds: status.refresh_seconds,
            refresh_method: status.refresh_method,
        }
    }
}
