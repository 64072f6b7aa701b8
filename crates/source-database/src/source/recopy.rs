//! `pipeline recopy`: has tables copied again, and continues those that are halted.

use tidegate_capture::mirror::{MirrorName, member_name};
use tidegate_change::spec::{OnTruncate, ScdType};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};
use tidegate_rpc::v1;
use tidegate_stream::session::Session;
use tidegate_stream::spec::Target;
use tidegate_stream::status::history;

use super::RECOPY;
use crate::progress::{self, HasDatabase, HasDatabaseTable};

/// Marks one table or one source to be copied again, or all of them together with the stream. The request's `topic`
/// is the source.
pub(super) fn recopy(
    session: &mut Session,
    request: &v1::SeekPipelineRequest,
    by: Option<&str>,
) -> Result<Vec<v1::PipelineMove>> {
    let (name, table, source) = (
        &request.name,
        request.table.as_ref(),
        request.topic.as_ref(),
    );
    if request.to != RECOPY || request.partition.is_some() {
        let message = format!("pipeline {name}: a database source has no positions to move");
        return Err(Error::new(Code::Unsupported, message).with_hint(format!(
            "to copy its tables again, run `tidegate pipeline recopy {name}`"
        )));
    }
    let (state, checkpoint) = (session.host.sink.local_state(), &mut session.checkpoint);
    let (is_all, mut moves) = (table.is_none() && source.is_none(), Vec::new());
    let mut mirrors = Vec::new();
    for (own, progress) in checkpoint.tables.iter_mut() {
        // A source may have been dropped or renamed since it halted.
        let mut sources = progress.sources.clone();
        let halted = progress.halts.keys().filter(|_| !is_all);
        sources.extend(halted.filter_map(|name| Some(MirrorName::parse(name).source?.to_owned())));
        if table.is_some_and(|table| table != own)
            || source.is_some_and(|source| !sources.contains(source))
        {
            continue;
        }
        progress.database_mut().poll = None;
        progress.database_mut().verification = None;
        let member = source.filter(|_| progress.database().merged.is_some());
        mirrors.push(member.map_or_else(|| own.clone(), |source| member_name(own, source)));
        if let Some((stream, (_, stored))) = progress
            .database_mut()
            .merged
            .as_mut()
            .filter(|_| is_all)
            .zip(state.table_named(own))
        {
            *stream = stored.next_version().0.cast_signed();
        }
        let count = progress.database().merged.map_or(1, |_| usize::MAX);
        let sources = sources
            .iter()
            .filter(|own| source.is_none_or(|source| source == *own));
        moves.extend(sources.take(count).map(|source| v1::PipelineMove {
            table: Some(own.clone()),
            topic: source.clone(),
            ..v1::PipelineMove::default()
        }));
    }
    if is_all {
        // A new stream may have other positions.
        checkpoint.completed = None;
        for (table, progress) in checkpoint.tables.clone().iter() {
            let mut targets = progress
                .sources
                .iter()
                .flat_map(|source| session.spec.targets(source));
            if targets.any(|target| target.name == *table && target.guards_rows()) {
                checkpoint.database_mut().postgres.guard_all(table);
                checkpoint.database_mut().mysql.guard_all(table);
            }
        }
        checkpoint.database_mut().reset(None);
    } else if moves.is_empty() {
        let source = source.map(|own| format!("with source {own}"));
        let wanted = Vec::from_iter(table.cloned().into_iter().chain(source)).join(" ");
        let message = format!("pipeline {name}: it has no table {wanted}");
        return Err(Error::new(Code::NotFound, message));
    }
    // A copy of everything follows a gap in the log, and accepts no loss of rows that a table's settings protect.
    for mirror in mirrors.iter().filter(|_| !is_all) {
        accept_copy(session, mirror);
    }
    let of_source = source.map(|own| format!(" of {own}")).unwrap_or_default();
    let (now_ms, message) = (
        session.host.now_ms(),
        format!("a new copy{of_source} was requested"),
    );
    session.note(PipelineEvent {
        table: table.cloned(),
        ..history::requested(now_ms, PipelineEventKind::Seek, &message, by)
    });
    Ok(moves)
}

/// Whether a table keeps earlier versions of its rows, and a comparison can correct the current ones.
fn has_history(target: &Target) -> bool {
    let keeps_versions = target
        .settings()
        .is_ok_and(|spec| spec.stored_as_scd_type == ScdType::Two || spec.is_soft_delete());
    keeps_versions && target.on_truncate != OnTruncate::Ignore
}

/// Accepts whatever a new copy of a table or member removes.
///
/// A halted table with history continues from its position instead, and is then compared with its source. That gives the
/// same rows, and keeps the changes in between.
fn accept_copy(session: &mut Session, name: &str) {
    let table = MirrorName::parse(name).table;
    let sources = session.progress(table).sources.clone();
    let mut targets = sources
        .iter()
        .flat_map(|source| session.spec.targets(source));
    let has_history = targets.any(|target| target.name == table && has_history(&target));
    let halted = session.stops_mut().end_halts(name);

    let database = session.checkpoint.database();
    let mirrors = [
        database.postgres.mirror_names(name),
        database.mysql.mirror_names(name),
    ]
    .concat();
    for mirror in mirrors {
        let database = session.checkpoint.database_mut();
        let is_halted = halted
            .iter()
            .any(|halted| *halted == mirror || halted == table);
        let continues = has_history
            && is_halted
            && (database.postgres.accept_truncates(&mirror)
                || database.mysql.accept_truncates(&mirror));
        if continues {
            progress::request_comparison(&mut session.checkpoint, &mirror);
        } else {
            database.reset(Some(&mirror));
            database.postgres.unguard(&mirror);
            database.mysql.unguard(&mirror);
        }
    }

    let progress = session.progress(table);
    // A copy supersedes the parked changes of any other table, and those whose replay has failed.
    let is_superseded =
        progress.halts.is_empty() && name == table && (!has_history || halted.is_empty());
    if progress.has_parked && is_superseded {
        progress.database_mut().discards_parked = true;
    }
    let kept_rows = &mut progress.database_mut().kept_rows;
    kept_rows.retain(|kept, _| name != table && kept != name);
}
