//! Computes how the result of a plan changed between two sets of input versions.
//!
//! - `strategy` decides which operators of a plan are maintained, from its `obstacles`. `rewrite` gives them simpler
//!   forms, with `aggregates`, `grouping_sets` and `percentiles`.
//! - `log` reads the change of a table. `evaluator` passes it up the plan, with `joins` and `subqueries`.
//! - `matching` finds the current rows of a plan by key. Earlier rows are those with the change undone, so no earlier
//!   version is ever searched.
//! - `state` stores the result of an aggregate or a window, and `groups` merges changes into it.
//!
//! A change is held in memory. One that does not fit is a reason to recompute, and so are lookups beyond the `budget`.

mod aggregates;
mod budget;
mod evaluator;
mod exact_sum;
mod grouping_sets;
mod groups;
mod joins;
mod log;
mod matching;
mod obstacles;
mod percentiles;
mod rewrite;
mod rows;
mod state;
mod strategy;
mod subqueries;

use arrow::error::ArrowError;
use datafusion::common::DataFusionError;
use tidegate_change::{Code, Error};

use crate::error::{from_arrow, from_datafusion};
pub(super) use budget::ReadBudget;
pub(super) use evaluator::Evaluator;
pub(super) use state::StateTable;
pub(super) use strategy::Strategy;

const OUT_OF_MEMORY: &str = "the changed rows exceed its memory limit";

/// Why a change was not computed.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The reason is stored, so it never quotes a value.
    Recompute(String),
    Failed(Error),
}

pub(super) type Attempt<T> = Result<T, Stop>;

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        let reason = match error.code() {
            Code::Expired | Code::NotFound => "the changes of an input have expired",
            Code::ResourceExhausted => OUT_OF_MEMORY,
            // Recomputing reports the error if the current rows cause it too.
            Code::InvalidValue => "an expression failed on a changed row",
            _ => return Self::Failed(error),
        };
        Self::Recompute(reason.to_owned())
    }
}

impl From<DataFusionError> for Stop {
    fn from(error: DataFusionError) -> Self {
        from_datafusion(error).into()
    }
}

impl From<ArrowError> for Stop {
    fn from(error: ArrowError) -> Self {
        from_arrow(error).into()
    }
}
