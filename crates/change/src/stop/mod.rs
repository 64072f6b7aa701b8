//! Why a table is stopped, how it continues, and what an operator has accepted.
//!
//! A detector reports a [`Warning`](crate::Warning). If its code is a cause in `causes`, the batch fails before its commit,
//! whatever `on_invalid` says, and the table notes that in its [`StopRecord`]. The error has a [`StopRemedy`], from which
//! hints, buttons and alerts are made.

mod causes;
mod record;
mod remedy;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use causes::AcceptedCauses;
pub use record::{AcceptanceTerm, BatchOwner, PendingStops, StandingCauses, StopRecord};
pub use remedy::StopRemedy;

use crate::Error;

/// Why a table did not take a batch. `table describe`, a pipeline's status and the console all show this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableStop {
    /// The error code.
    pub code: String,
    /// The cause. It never contains a row's values.
    pub message: String,
    /// How to continue; may be empty.
    pub hint: String,
    /// The step that the hint names, if a program can take it.
    #[serde(default)]
    pub remedy: Option<StopRemedy>,
    /// The pipeline that failed to write the table. It is none for a batch that was submitted directly.
    #[serde(default)]
    pub pipeline: Option<String>,
}

impl TableStop {
    /// The stop that an error of a submitted batch describes.
    #[must_use]
    pub fn of(error: &Error) -> Self {
        Self {
            code: error.code().to_string(),
            message: error.to_string(),
            hint: error.hint().unwrap_or_default().to_owned(),
            remedy: error.remedy().cloned(),
            pipeline: None,
        }
    }

    /// Whether its cause no longer stops the table, so that only another attempt is needed.
    #[must_use]
    pub fn is_accepted(&self) -> bool {
        matches!(self.remedy, Some(StopRemedy::Retry { accepted: Some(_) }))
    }
}

impl fmt::Display for TableStop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error[{}]: {}", self.code, self.message)
    }
}
