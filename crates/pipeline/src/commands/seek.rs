//! `pipeline seek`: takes a pipeline from its owner, moves positions, and hands it back.

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineChange, PipelineRecord};
use tidegate_rpc::v1;
use tidegate_source_database::RECOPY;
use tidegate_stream::host::Host;
use tidegate_stream::run::RunOptions;
use tidegate_stream::session::Session;
use tidegate_stream::spec::StreamSpec;

use crate::saved::local;
use crate::spec::{self, empty_checkpoint, source_of};

/// Moves the positions of a pipeline's tables in its source, and returns the moves. `by` names the client.
///
/// # Errors
/// `NOT_FOUND` if the request selects nothing, `INVALID_ARGUMENT` for an invalid target, `UNSUPPORTED` for a source
/// without offsets, or an error of the source or a table.
pub async fn seek(
    host: &Host,
    request: &v1::SeekPipelineRequest,
    by: Option<&str>,
) -> Result<Vec<v1::PipelineMove>> {
    let name = &request.name;
    let _turn = host.foreground_turn(name).await;
    let known = record(host, name).await?;
    let spec = spec_of(host, request, &known)?;
    if request.to == RECOPY && !spec.reads_database() {
        let message = format!("pipeline {name}: only a database source can be copied again");
        return Err(Error::new(Code::Unsupported, message));
    }
    let source = source_of(&spec);
    // Planned first, so that an invalid request disturbs nothing.
    let plan = v1::SeekPipelineRequest {
        dry_run: true,
        ..request.clone()
    };
    let mut session = Session::of(
        host.clone(),
        spec.clone(),
        RunOptions::default(),
        empty_checkpoint(),
        &known,
    )?;
    session.is_read_only = true;
    let moves = source.seek(&mut session, &plan, by).await?;
    if request.dry_run {
        return Ok(moves);
    }
    if known.definition.is_none() {
        let _running = local::mark_running(host, &spec)?;
        let mut session = Session::claim(
            host.clone(),
            spec.clone(),
            RunOptions::default(),
            empty_checkpoint(),
        )
        .await?;
        return source.seek(&mut session, request, by).await;
    }
    // Pausing fences the owner, and leaves an epoch that nobody else holds.
    host.sink
        .change(name, PipelineChange::SetPaused(true))
        .await?;
    let moved = async {
        let paused = record(host, name).await?;
        if !paused.is_paused || paused.definition != known.definition {
            let message = format!("pipeline {name}: it was changed during the seek");
            return Err(Error::new(Code::Fenced, message));
        }
        let mut session = Session::of(
            host.clone(),
            spec.clone(),
            RunOptions::default(),
            empty_checkpoint(),
            &paused,
        )?;
        source.seek(&mut session, request, by).await
    };
    let moved = Box::pin(moved).await;
    // An operator may have paused it meanwhile.
    let current = host.sink.local_state().pipelines.get(name).cloned();
    let is_paused = known.is_paused || current.is_some_and(|record| record.pause.is_some());
    let resume = PipelineChange::SetPaused(is_paused);
    let resumed = host.sink.change(name, resume).await;
    moved.and_then(|moves| resumed.map(|_| moves))
}

async fn record(host: &Host, name: &str) -> Result<PipelineRecord> {
    let state = host.sink.state().await?;
    let record = state.pipelines.get(name).map(|record| (**record).clone());
    Ok(record.unwrap_or_default())
}

fn spec_of(
    host: &Host,
    request: &v1::SeekPipelineRequest,
    record: &PipelineRecord,
) -> Result<StreamSpec> {
    let name = &request.name;
    let spec = match (&record.definition, &request.spec) {
        (Some(text), None) | (None, Some(text)) => spec::parse(text)?,
        (Some(_), Some(_)) => {
            let message = format!("pipeline {name}: it is stored in the cluster");
            let error = Error::new(Code::InvalidArgument, message);
            return Err(error.with_hint("give its name instead of a file"));
        }
        (None, None) if request.to == RECOPY || host.foreground(name).is_some() => {
            local::spec_of(host, name, record)?
        }
        (None, None) => {
            let message = format!("pipeline {name}: it is not stored in a cluster");
            return Err(Error::new(Code::NotFound, message).with_hint("give its file with -f"));
        }
    };
    if spec.name() != name {
        let message = format!(
            "expected the file of pipeline {name}, found {}",
            spec.name()
        );
        return Err(Error::new(Code::InvalidArgument, message));
    }
    Ok(spec)
}
