//! PostgreSQL and MySQL for the driver of a mirror.
//!
//! `adapt` gives their tables the keys of the targets, and `divided` has the workers of a cluster read the key ranges of
//! a copy.

pub(crate) mod adapt;
pub(crate) mod changed_url;
mod clock;
pub(crate) mod divided;
mod listing;
pub(crate) mod mysql;
pub(crate) mod postgres;
pub(crate) mod recovery;

use tidegate_capture::SpoolLimits;
use tidegate_capture::mirror::{Database, SourceTable};
use tidegate_change::{Error, Result, Warning, WarningCode};
use tidegate_stream::checkpoint::parts;
use tidegate_stream::host::Host;
use tidegate_stream::session::Session;
use tidegate_stream::spec::{StreamSpec, invalid};

/// About what the checkpoint holds for a mirrored table, apart from names and its source's definition.
const PROGRESS_BYTES: usize = 550;

pub(crate) fn no_match() -> Error {
    invalid("no entry in `tables` matches a table of the database")
        .with_hint("`match` applies to schema.table, as in public.orders or public.*; in MySQL, to database.table")
}

fn spool_limits(spec: &StreamSpec) -> SpoolLimits {
    let events = spec.trigger.max_events.get();
    if spec.trigger.is_paced() {
        SpoolLimits::paced(events)
    } else {
        SpoolLimits::new(events)
    }
}

/// Raises the pipeline's warning about a setting, or withdraws it if there is none.
async fn set_warning(
    session: &mut Session,
    code: WarningCode,
    warning: Option<Warning>,
) -> Result<()> {
    if let Some(warning) = warning {
        return session.warn(None, warning).await;
    }
    session
        .checkpoint
        .warnings
        .withdraw_if(|known| known.is(code));
    Ok(())
}

/// Checks that the state of the cluster has room for a mirror of all these tables.
pub(crate) fn check_room<D: Database>(
    host: &Host,
    spec: &StreamSpec,
    sources: &[D::Table],
) -> Result<()> {
    let bytes = |source: &D::Table| {
        let (name, tracked) = (source.name(), D::tracked_bytes(source));
        let targets = spec.targets(&name).into_iter();
        let sizes = targets.map(|own| tracked + PROGRESS_BYTES + own.name.len() + 2 * name.len());
        sizes.sum::<usize>()
    };
    let (state, bytes) = (host.sink.local_state(), sources.iter().map(bytes).sum());
    parts::check_room(&state, Some(spec.name()), bytes)
}
