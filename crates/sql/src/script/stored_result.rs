//! The result of a write as its job stores it, so that a retry gets the same answer.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::{Result, json, types};
use tidegate_query::Rows;

use super::kept_variables::KeptVariables;
use crate::delegation::{from_json, to_json};
use crate::outcome::{Outcome, rows_of};

/// Jobs are part of the replicated state. Only a list of files is longer than this, and its statement may be repeated.
const BYTES_MAX: usize = 16 << 10;

#[derive(Debug, Serialize, Deserialize)]
struct StoredResult {
    message: Option<String>,
    /// The name and the type of each column.
    columns: Vec<(String, String)>,
    rows: Vec<Value>,
    #[serde(flatten)]
    variables: KeptVariables,
}

/// Returns the text to store, which is empty if the result is too long. The outcome keeps its rows.
pub(super) async fn encode(outcome: &mut Outcome, variables: KeptVariables) -> Result<String> {
    let schema = Arc::clone(outcome.rows.schema());
    let mut stored = StoredResult {
        message: outcome.message.clone(),
        columns: Vec::new(),
        rows: Vec::new(),
        variables,
    };
    for field in schema.fields() {
        let type_name = types::type_name(field.data_type())?;
        stored.columns.push((field.name().clone(), type_name));
    }

    let mut batches = Vec::new();
    while let Some(batch) = outcome.rows.next_batch().await? {
        for row in 0..batch.num_rows() {
            let values = batch
                .columns()
                .iter()
                .map(|column| json::value_at(column, row));
            stored.rows.push(values.collect::<Result<_>>()?);
        }
        batches.push(Ok(batch));
    }
    outcome.rows = Rows::new(schema, futures::stream::iter(batches));

    let mut text = to_json(&stored)?;
    if text.len() > BYTES_MAX && stored.variables.sealed.take().is_some() {
        text = to_json(&stored)?;
    }
    Ok(if text.len() <= BYTES_MAX {
        text
    } else {
        String::new()
    })
}

pub(super) fn decode(text: &str, job_id: &str) -> Result<(Outcome, KeptVariables)> {
    let stored: StoredResult = from_json(text)?;
    let mut columns = Vec::new();
    for (name, type_name) in &stored.columns {
        columns.push((name.as_str(), types::parse_type(type_name)?));
    }

    let rows = rows_of(&columns, &stored.rows)?;
    let note = format!("already done, by job {job_id}");
    let outcome = Outcome::summary(rows, stored.message.unwrap_or_default());
    Ok((outcome.with_notes(vec![note]), stored.variables))
}
