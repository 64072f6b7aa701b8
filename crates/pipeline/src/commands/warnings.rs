//! Shows and acknowledges the lasting warnings of a pipeline and its tables.

use tidegate_change::{Code, Error, LastingWarning, LastingWarnings, Result};
use tidegate_cluster::metadata::{PartChanges, PipelineChange, PipelineRecord};
use tidegate_rpc::v1;
use tidegate_rpc::warning::convert_warnings;
use tidegate_stream::checkpoint::published::StatusFiles;
use tidegate_stream::host::Host;
use tidegate_stream::run::Failure;
use tidegate_stream::status;

use crate::saved::parse_head;

/// A new owner can claim the pipeline between the fence and the save.
const TRIES_MAX: usize = 8;

/// Removes and returns the pipeline's own warnings with one of the codes, or all if no code is given.
/// A stored pipeline restarts from its checkpoint.
///
/// # Errors
/// `NOT_FOUND`, or `FENCED` if the pipeline keeps changing owners.
pub async fn acknowledge(host: &Host, name: &str, codes: &[String]) -> Result<Vec<LastingWarning>> {
    let _turn = host.foreground_turn(name).await;
    for _ in 1..TRIES_MAX {
        match try_acknowledge(host, name, codes).await {
            Err(error) if error.code() == Code::Fenced => {}
            outcome => return outcome,
        }
    }
    try_acknowledge(host, name, codes).await
}

async fn try_acknowledge(host: &Host, name: &str, codes: &[String]) -> Result<Vec<LastingWarning>> {
    let known = record(host, name).await?;
    let mut warnings = parse_head(&known.checkpoint)?.warnings;
    if warnings.acknowledge(codes).is_empty() {
        return Ok(Vec::new());
    }
    // An owner would save its own copy of the warnings again, so it is fenced first.
    let fence = match known.definition {
        Some(_) => PipelineChange::SetPaused(known.is_paused),
        None => PipelineChange::Undefine,
    };
    host.sink.change(name, fence).await?;
    let fenced = record(host, name).await?;
    if fenced.owner.is_some() {
        let message = format!("pipeline {name}: it has a new owner");
        return Err(Error::new(Code::Fenced, message));
    }
    let mut checkpoint = parse_head(&fenced.checkpoint)?;
    let acknowledged = checkpoint.warnings.acknowledge(codes);
    let save = match fenced.parts.saved().is_empty() {
        true => PipelineChange::Save {
            epoch: fenced.epoch,
            checkpoint: checkpoint.whole_json()?,
        },
        false => PipelineChange::SaveParts {
            epoch: fenced.epoch,
            revision: fenced.parts.revision(),
            parts: PartChanges::new(),
            checkpoint: Some(checkpoint.head_json()?),
        },
    };
    host.sink.change(name, save).await?;
    StatusFiles::default().publish(host, name, false)?;
    Ok(acknowledged)
}

async fn record(host: &Host, name: &str) -> Result<PipelineRecord> {
    let state = host.sink.state().await?;
    let record = state.pipelines.get(name).map(|record| (**record).clone());
    record.ok_or_else(|| status::not_found(name))
}

/// Adds a table's warnings to its status. A table that cannot be read gets that error, unless it has another.
pub fn add_table_warnings(table: &mut v1::PipelineTable, warnings: Result<LastingWarnings>) {
    match warnings {
        Ok(warnings) => table.warnings = convert_warnings(warnings.into_vec()),
        Err(error) if error.code() == Code::TableNotFound || table.error.is_some() => {}
        Err(error) => table.error = Some(Failure::from(&error).into()),
    }
}
