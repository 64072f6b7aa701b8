//! Flows need pipelines, which this build does not have.

use tidegate_change::Result;

use crate::error::unsupported;
use crate::outcome::Outcome;

pub(crate) fn refuse() -> Result<Outcome> {
    Err(unsupported("a flow or streaming table"))
}
