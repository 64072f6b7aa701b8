//! What a run did, table by table.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_change::stop::TableStop;
use tidegate_change::{BatchResult, Error, Result, StopRemedy, Warnings};
use tidegate_cluster::metadata::{PIPELINE_PREFIX, PipelineEvent, TableState};
use tidegate_rpc::status::{causes_of, error_from};

/// Longest stored error message, in characters.
const MESSAGE_CHARS_MAX: usize = 800;

/// An error in a form that can be stored and copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The error code.
    pub code: String,
    /// The message, followed by its causes.
    pub message: String,
    /// How to fix it; may be empty.
    pub hint: String,
    /// The step that the hint names, if a program can take it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<StopRemedy>,
}

impl Failure {
    /// The stop of a table that has this error in a pipeline.
    #[must_use]
    pub fn into_stop(self, pipeline: &str) -> TableStop {
        TableStop {
            code: self.code,
            message: self.message,
            hint: self.hint,
            remedy: self.remedy,
            pipeline: Some(pipeline.to_owned()),
        }
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        let message = [vec![error.to_string()], causes_of(error)]
            .concat()
            .join(": ");
        Self {
            code: error.code().to_string(),
            message: message.chars().take(MESSAGE_CHARS_MAX).collect(),
            hint: error.hint().unwrap_or_default().to_owned(),
            remedy: error.remedy().cloned(),
        }
    }
}

impl From<&PipelineEvent> for Failure {
    fn from(event: &PipelineEvent) -> Self {
        Self {
            code: event.code.clone().unwrap_or_default(),
            message: event.message.clone(),
            hint: event.hint.clone().unwrap_or_default(),
            remedy: None,
        }
    }
}

impl From<&Failure> for Error {
    fn from(failure: &Failure) -> Self {
        error_from(&failure.code, &failure.message, &failure.hint, Vec::new())
            .with_remedy(failure.remedy.clone())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error[{}]: {}", self.code, self.message)
    }
}

/// The outcome of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The target tables, in name order.
    pub tables: Vec<TableReport>,
    /// Why some input could not be assigned to any table.
    pub error: Option<Failure>,
}

/// The outcome of a run for one table.
#[derive(Clone, Debug, Serialize)]
pub struct TableReport {
    /// The last batch, with counters summed over the run.
    #[serde(flatten)]
    pub result: BatchResult,
    /// Batches that were committed.
    pub batches: u64,
    /// Why the table has not caught up.
    pub error: Option<Failure>,
    /// The state of its source, if that is a table of a database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
}

impl Report {
    /// Succeeds if every table caught up.
    ///
    /// # Errors
    /// The first failure.
    pub fn check(&self) -> Result<()> {
        let tables = self.tables.iter().flat_map(|table| &table.error);
        self.error
            .iter()
            .chain(tables)
            .next()
            .map_or(Ok(()), |failure| Err(failure.into()))
    }
}

impl TableReport {
    /// A table for which nothing was committed.
    pub fn unchanged(table: &str, state: Option<&TableState>) -> Result<Self> {
        let version = state.and_then(|state| state.head).unwrap_or_default();
        let mut result =
            BatchResult::from_json(&json!({"table": table, "batch_id": "", "version": version}))?;
        if let Some(state) = state.filter(|state| !state.watermark.json.is_empty()) {
            result.watermark = serde_json::from_str(&state.watermark.json).map_err(|e| {
                Error::corrupt(format!("table {table}: invalid watermark")).with_source(e)
            })?;
        }
        Ok(Self {
            result,
            batches: 0,
            error: None,
            state: None,
        })
    }

    /// The report after one more batch.
    pub fn after(earlier: Option<Self>, mut result: BatchResult) -> Self {
        result
            .offsets
            .retain(|name, _| !name.starts_with(PIPELINE_PREFIX));
        let Some(Self {
            result: earlier,
            batches,
            ..
        }) = earlier
        else {
            return Self {
                result,
                batches: 1,
                error: None,
                state: None,
            };
        };
        result.counters.add(&earlier.counters);
        result.seconds += earlier.seconds;
        result.offsets = earlier.offsets.into_iter().chain(result.offsets).collect();
        for (class, count) in earlier.other {
            *result.other.entry(class).or_default() += count;
        }
        let mut warnings = Warnings::default();
        for warning in earlier.warnings.into_iter().chain(result.warnings) {
            warnings.push(warning);
        }
        result.warnings = warnings.into_vec();
        Self {
            result,
            batches: batches + 1,
            error: None,
            state: None,
        }
    }
}
