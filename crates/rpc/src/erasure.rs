//! The two forms of an erasure's request. Stored jobs have the short form if they have no options.

use crate::v1::submit_job_request::Work;
use crate::v1::{Erasure, ErasureJob};

impl ErasureJob {
    /// Whether it has more than an [`Erasure`].
    #[must_use]
    pub fn has_options(&self) -> bool {
        self.require_match || self.cascade || self.allow_remains || self.hide.is_some()
    }
}

impl From<Erasure> for ErasureJob {
    fn from(erasure: Erasure) -> Self {
        Self {
            erasure: Some(erasure),
            ..Self::default()
        }
    }
}

impl From<ErasureJob> for Work {
    fn from(job: ErasureJob) -> Self {
        Self::EraseWith(job)
    }
}

impl Work {
    /// The form in which a job stores the work, so that either form of an erasure has the same fingerprint.
    #[must_use]
    pub fn into_stored_form(self) -> Self {
        match self {
            Self::EraseWith(job) if !job.has_options() => {
                Self::Erase(job.erasure.unwrap_or_default())
            }
            other => other,
        }
    }

    /// The erasure, in either form.
    pub fn erasure_mut(&mut self) -> Option<&mut Erasure> {
        match self {
            Self::Erase(erasure) => Some(erasure),
            Self::EraseWith(job) => Some(job.erasure.get_or_insert_default()),
            _ => None,
        }
    }
}
