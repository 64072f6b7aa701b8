//! Runs the console's operations on a pipeline, with the commands that the gRPC API uses.

use serde_json::{Value, json};
use tidegate_change::Result;
use tidegate_rpc::v1;
use tidegate_server::extension::PipelineOperation;
use tidegate_source_database::RECOPY;
use tidegate_stream::host::Host;
use tidegate_stream::run::Failure;

use crate::commands::clean::clean;
use crate::commands::seek::seek;
use crate::commands::{manage, selection, verification};

pub(super) async fn operate(
    host: &Host,
    name: String,
    operation: PipelineOperation,
    by: &str,
) -> Result<Value> {
    match operation {
        PipelineOperation::Unselected {} => {
            let sources = selection::unselected(host, &name).await?;
            return Ok(json!({"sources": sources}));
        }
        PipelineOperation::Clean { table_ids } => {
            let request = v1::CleanPipelineRequest {
                name,
                dry_run: table_ids.is_none(),
                keep_files: false,
                confirmed: table_ids.map(|table_ids| v1::ConfirmedTables { table_ids }),
            };
            return Box::pin(clean(host, &request)).await.map(cleaned);
        }
        PipelineOperation::Select {
            add,
            exclude,
            dry_run,
        } => {
            let request = v1::SelectPipelineTablesRequest { name, add, exclude };
            if dry_run {
                let warnings = Box::pin(selection::preview(host, &request)).await?;
                return Ok(json!({"warnings": warnings}));
            }
            Box::pin(selection::select(host, &request, Some(by))).await?;
        }
        PipelineOperation::Recopy { table, source } => {
            let request = v1::SeekPipelineRequest {
                name,
                to: RECOPY.to_owned(),
                table,
                topic: source,
                ..v1::SeekPipelineRequest::default()
            };
            Box::pin(seek(host, &request, Some(by))).await?;
        }
        PipelineOperation::Verify { table } => {
            Box::pin(verification::request(host, &name, table.as_deref())).await?;
        }
        PipelineOperation::Drop { force } => Box::pin(manage::remove(host, &name, force)).await?,
    }
    Ok(json!({}))
}

fn cleaned(response: v1::CleanPipelineResponse) -> Value {
    let table_warnings: usize = response
        .tables
        .iter()
        .map(|table| table.warnings.len())
        .sum();
    let tables = response.tables.into_iter().map(|table| {
        json!({
            "table": table.table,
            "id": table.table_id,
            "dropped": table.dropped,
            "kept_reason": table.kept_reason,
            "dependents_warning": table.dependents_warning,
            "error": table.error.map(Failure::from),
        })
    });
    json!({"warnings": response.warnings.len() + table_warnings, "tables": tables.collect::<Vec<_>>()})
}
