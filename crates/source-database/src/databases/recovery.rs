//! What a mirror keeps in the lake, so that it can resume without its data directory.

use tidegate_capture::mirror::{Capture, MirrorName, Tracking};
use tidegate_change::Result;
use tidegate_change::pipeline::HaltCause;
use tidegate_stream::checkpoint::{Checkpoint, StateKind};
use tidegate_stream::session::Session;
use tidegate_stream::spec::{StreamSpec, invalid};

use crate::progress::{HasDatabase, HasDatabaseTable};

/// Reconciles a mirror with its lake. This precedes any change to its checkpoint or its database.
pub(crate) async fn resume(session: &mut Session) -> Result<()> {
    session
        .resume_from_lake(backed_up, require_same_selection)
        .await
}

/// The pipeline file was lost or restored with the metadata. An outdated one would copy what the latest one kept out of
/// the lake, or let the log pass the changes of a table that it lacks.
fn require_same_selection(spec: &StreamSpec, backup: &Checkpoint) -> Result<()> {
    let database = backup.database();
    let selection_of = |name: &str| {
        let postgres = database.postgres.get(name).map(|mirror| mirror.selection);
        postgres.or_else(|| database.mysql.get(name).map(|mirror| mirror.selection))
    };
    for (name, state) in &backup.states {
        let Some((table, source)) = MirrorName::parse(name).member() else {
            continue;
        };
        let target = spec
            .targets(source)
            .into_iter()
            .find(|target| target.name == table);
        let polled = backup
            .tables
            .get(table)
            .and_then(|progress| progress.database().poll_settings);
        let selection = selection_of(name)
            .or_else(|| selection_of(table))
            .or_else(|| polled.map(|settings| settings.selection));
        let difference = match target {
            Some(_) if state.kind == StateKind::Excluded => format!("excludes {source}"),
            Some(target) if selection.is_some_and(|stored| stored != target.selection()) => {
                format!("has another filter, transform or column list for table {table}")
            }
            None if state.kind.is_active() => format!("also writes {source} to table {table}"),
            Some(_) | None => continue,
        };
        let message = format!(
            "pipeline {}: these settings differ from its checkpoint in the lake, which {difference}",
            spec.name()
        );
        return Err(invalid(message).with_hint("resume with the latest pipeline file or flags, such as --exclude, and change them afterwards"));
    }
    Ok(())
}

/// Leaves out the pipeline file, the cursors of reads, the defaults of columns that are being added, and errors.
/// They can hold values of rows, which masks and erasures would not reach in the backup.
fn backed_up(checkpoint: &Checkpoint) -> Option<Checkpoint> {
    let database = checkpoint.database();
    if database.postgres.log.slot.name.is_empty() && checkpoint.tables.is_empty() {
        return None;
    }
    let mut backup = checkpoint.clone();
    backup.file = None;
    let database = backup.database_mut();
    reset_copies(&mut database.postgres);
    reset_copies(&mut database.mysql);
    database.postgres.remove_repair_bounds();
    database.mysql.remove_repair_bounds();
    for (table, progress) in &checkpoint.tables {
        let progress = progress.database();
        if progress.verify.pass.is_some() {
            backup.table_mut(table).database_mut().verify.pass = None;
        }
        let hides_watermark = progress
            .poll_settings
            .is_none_or(|settings| settings.hides_column);
        if progress.poll.as_ref().is_some_and(|poll| {
            poll.copy.is_some()
                || poll
                    .watermark
                    .is_some_and(|watermark| hides_watermark || watermark.is_key)
        }) {
            backup.table_mut(table).database_mut().poll = None;
        }
    }
    remove_errors(checkpoint, &mut backup);
    Some(backup)
}

/// The next run finds these errors again.
fn remove_errors(checkpoint: &Checkpoint, backup: &mut Checkpoint) {
    backup.error = None;
    for (table, progress) in &checkpoint.tables {
        if progress.error.is_some() {
            backup.table_mut(table).error = None;
        }
        let lasting = progress
            .halts
            .iter()
            .filter(|(_, halt)| halt.cause == HaltCause::LastingFailure);
        for (name, halt) in lasting {
            let mut halt = halt.clone();
            halt.failure.message = format!("table {table}: it kept failing");
            backup.table_mut(table).halts.insert(name.clone(), halt);
        }
        let verification = progress.database().verification.as_ref();
        if verification.is_some_and(|result| result.reason.is_some()) {
            backup.table_mut(table).database_mut().verification = None;
        }
    }
    for (name, state) in &checkpoint.states {
        if state.kind == StateKind::Failed {
            let mut state = state.clone();
            state.reason.clear();
            state.remedy.clear();
            backup.states.insert(name.clone(), state);
        }
    }
}

fn reset_copies<L: Clone, T: Tracking>(capture: &mut Capture<L, T>) {
    let copying = capture
        .tables
        .iter()
        .filter(|(_, mirror)| mirror.is_copying() || mirror.source.has_fills());
    for name in Vec::from_iter(copying.map(|(name, _)| name.clone())) {
        capture.reset(Some(&name));
    }
}
