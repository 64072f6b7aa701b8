//! Changes a pipeline's checkpoint from outside its run.

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineChange, PipelineRecord};
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::checkpoint::published::StatusFiles;
use tidegate_stream::host::Host;

use super::record;
use crate::spec::empty_checkpoint;

/// A new owner can claim the pipeline between the fence and the save.
const TRIES_MAX: usize = 8;

/// Applies `edit`, which may be called several times. If it changes anything, a running pipeline restarts.
pub(crate) async fn edit_checkpoint<T>(
    host: &Host,
    name: &str,
    edit: impl Fn(&mut Checkpoint) -> T,
) -> Result<T> {
    let _turn = host.foreground_turn(name).await;
    for _ in 1..TRIES_MAX {
        match try_edit(host, name, &edit).await {
            Err(error) if error.code() == Code::Fenced => {}
            outcome => return outcome,
        }
    }
    try_edit(host, name, &edit).await
}

async fn try_edit<T>(host: &Host, name: &str, edit: &impl Fn(&mut Checkpoint) -> T) -> Result<T> {
    let known = record(host, name).await?;
    let (outcome, saves) = plan(&known, edit)?;
    if saves.is_empty() {
        return Ok(outcome);
    }
    // An owner would save its copy of the checkpoint again, so it is fenced first.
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
    let (outcome, saves) = plan(&fenced, edit)?;
    for save in saves {
        host.sink.change(name, save).await?;
    }
    StatusFiles::default().publish(host, name, false)?;
    Ok(outcome)
}

/// Applies `edit` for a run that has ended, unless the pipeline was claimed, changed or dropped since its `epoch`.
pub(super) async fn edit_after_run(
    host: &Host,
    name: &str,
    epoch: u64,
    edit: impl Fn(&mut Checkpoint),
) -> Result<()> {
    let known = host.sink.state().await?.pipelines.get(name).cloned();
    let Some(known) = known.filter(|record| record.epoch == epoch) else {
        return Ok(());
    };
    let ((), saves) = plan(&known, &edit)?;
    for save in saves {
        host.sink.change(name, save).await?;
    }
    StatusFiles::default().publish(host, name, false)
}

/// The result of an edit, and the entries that store it.
fn plan<T>(
    record: &PipelineRecord,
    edit: &impl Fn(&mut Checkpoint) -> T,
) -> Result<(T, Vec<PipelineChange>)> {
    let saved = empty_checkpoint().with_record(record)?;
    let mut edited = saved.clone();
    let outcome = edit(&mut edited);
    if edited == saved {
        return Ok((outcome, Vec::new()));
    }
    let epoch = record.epoch;
    if record.parts.saved().is_empty() {
        let checkpoint = edited.whole_json()?;
        return Ok((outcome, vec![PipelineChange::Save { epoch, checkpoint }]));
    }
    let save = |parts, checkpoint| PipelineChange::SaveParts {
        epoch,
        revision: record.parts.revision(),
        parts,
        checkpoint,
    };
    let mut pieces = edited.pieces(&edited.changed_parts(&saved))?;
    // The head goes last, and applies all pieces.
    let last = save(pieces.pop().unwrap_or_default(), Some(edited.head_json()?));
    let earlier = pieces.into_iter().map(|piece| save(piece, None));
    Ok((outcome, earlier.chain([last]).collect()))
}
