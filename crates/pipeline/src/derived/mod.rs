//! Views and flows over the tables of a pipeline.
//!
//! `points` finds the versions of mirrored tables at the last recorded source transaction, which views read. Statements
//! read the latest versions: `torn_reads` checks whether those belong to one transaction, and `consistent` first waits
//! for them on request. `declared` creates the views of a pipeline file, and `states` reports how current views are.
//! `dependents` finds what reads a table.

mod consistent;
pub(crate) mod declared;
mod dependents;
mod points;
pub(crate) mod states;
mod torn_reads;

use std::path::Path;

use tidegate_change::Result;
use tidegate_cluster::metadata::TableId;
use tidegate_engine::FeedPosition;
use tidegate_source_delta::feed_position;
use tidegate_stream::checkpoint::published;
use tidegate_stream::run::{Event, RunOptions};

use crate::saved::parse_head;
pub use consistent::ConsistentRead;
pub use dependents::Dependents;
pub use points::{MirroredTable, Point, mirrored_table};
pub use states::{add_local_views, local_view_survey};
pub use torn_reads::{TornRead, find_torn_reads};

/// How far a pipeline in a local data directory has read the feed from which it writes a table. Takes no lock.
///
/// # Errors
/// `IO` or `CORRUPT`.
pub fn local_feed_position(
    data: &Path,
    pipeline: &str,
    table: &str,
) -> Result<Option<FeedPosition>> {
    let (head, parts) = published::read_checkpoint(data, pipeline)?;
    let checkpoint = parse_head(&head)?.with_table_part(&parts, table)?;
    let position = checkpoint.tables.get(table).and_then(feed_position);
    Ok(position.map(|(source, next_version)| FeedPosition {
        source: TableId(source.clone()),
        next_version: *next_version,
    }))
}

pub(crate) fn notify(options: &RunOptions, event: Event<'_>) {
    match (&options.observer, event) {
        (Some(observer), _) => observer(event),
        (None, Event::Warned(text)) => tracing::warn!("{text}"),
        (None, _) => tracing::debug!(?event, "progress of a view"),
    }
}
