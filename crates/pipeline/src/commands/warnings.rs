//! Shows and acknowledges the lasting warnings of a pipeline and its tables.

use tidegate_change::{Code, LastingWarning, Result};
use tidegate_engine::TableProblems;
use tidegate_rpc::v1;
use tidegate_rpc::warning::convert_warnings;
use tidegate_stream::host::Host;
use tidegate_stream::run::Failure;

use super::checkpoint_edit::edit_checkpoint;

/// Removes and returns the pipeline's own warnings with one of the codes, or all if no code is given.
/// A stored pipeline restarts from its checkpoint.
///
/// # Errors
/// `NOT_FOUND`, or `FENCED` if the pipeline keeps changing owners.
pub async fn acknowledge(host: &Host, name: &str, codes: &[String]) -> Result<Vec<LastingWarning>> {
    edit_checkpoint(host, name, |checkpoint| {
        checkpoint.warnings.acknowledge(codes)
    })
    .await
}

/// Adds the warnings of a table's latest version to its status. A table that cannot be read or published gets that
/// error, unless it has another. A stop that has been accepted since the last attempt is shown as accepted.
pub fn add_table_warnings(
    pipeline: &str,
    table: &mut v1::PipelineTable,
    problems: Result<TableProblems>,
) {
    let failure = match problems {
        Ok(problems) => {
            table.warnings = convert_warnings(problems.warnings.into_vec());
            if let Some(error) = table.error.take() {
                let stop = problems
                    .stops
                    .reviewed(Failure::from(error).into_stop(pipeline));
                table.error = v1::TableStop::from(stop).error;
            }
            problems
                .publication_error
                .as_deref()
                .map(publication_failure)
        }
        Err(error) if error.code() == Code::TableNotFound => None,
        Err(error) => Some(Failure::from(&error)),
    };
    if table.error.is_none() {
        table.error = failure.map(Into::into);
    }
}

fn publication_failure(reason: &str) -> Failure {
    let (code, message) = reason
        .split_once(": ")
        .unwrap_or_else(|| (Code::Unavailable.as_str(), reason));
    Failure {
        code: code.to_owned(),
        message: format!("publication failed: {message}"),
        hint: String::new(),
        remedy: None,
    }
}
