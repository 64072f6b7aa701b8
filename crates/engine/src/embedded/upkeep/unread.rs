//! The changes of a table that its own flows and pipelines have not read, which vacuum keeps beyond the retention.

use tidegate_change::quoting::shell_word;
use tidegate_change::{LastingWarnings, Result, TableVersion, Warning, WarningCode};
use tidegate_cluster::coordinator::UNREAD_DAYS_MAX;
use tidegate_cluster::metadata::{PIPELINE_PREFIX, State, TableId};

use super::spec_of;
use crate::embedded::TableEngine;

/// How far a flow or pipeline has read a feed for one of its tables.
pub(crate) struct FeedOffset<'a> {
    pub table: &'a str,
    pub pipeline: &'a str,
    /// The first version that the table lacks. The pipeline's checkpoint can be further.
    pub next_version: u64,
}

/// The offsets that tables have committed in the feed of a source, including those of dropped pipelines.
pub(crate) fn feed_offsets<'a>(state: &'a State, source: &TableId) -> Vec<FeedOffset<'a>> {
    let suffix = format!(":delta/{source}");
    let mut found = Vec::new();
    for table in state.tables.values() {
        for (position, next) in &table.offsets {
            let rest = position.strip_prefix(PIPELINE_PREFIX);
            let pipeline = rest.and_then(|rest| rest.strip_suffix(&suffix));
            found.extend(pipeline.map(|pipeline| FeedOffset {
                table: &table.name,
                pipeline,
                next_version: u64::try_from(*next).unwrap_or(0),
            }));
        }
    }
    found
}

/// The reader of a feed that is furthest behind.
pub(super) struct SlowestReader {
    /// The table that it fills.
    target: String,
    pipeline: String,
    pub last_read: TableVersion,
}

impl SlowestReader {
    fn warning(&self) -> Warning {
        let message = format!(
            "table {} has not read changes that are older than the retention, and vacuum keeps them only until they are \
             {UNREAD_DAYS_MAX} days old; run the flow or pipeline that fills it, or `tidegate pipeline drop {}`",
            self.target,
            shell_word(&self.pipeline)
        );
        Warning::new(WarningCode::UnreadChanges, message)
    }
}

impl TableEngine {
    pub(super) async fn slowest_reader(&self, table: &str) -> Result<Option<SlowestReader>> {
        let (id, _) = self.cluster().table_named(table).await?;
        let state = self.member().state();
        let mut readers = Vec::new();
        for offset in feed_offsets(&state, &id) {
            if !state.pipelines.contains_key(offset.pipeline) {
                continue;
            }
            let position = self.feed_position(offset.pipeline, offset.table)?;
            let passed = position.filter(|position| position.source == id);
            let passed = passed.map_or(0, |position| position.next_version);
            readers.push(SlowestReader {
                target: offset.table.to_owned(),
                pipeline: offset.pipeline.to_owned(),
                last_read: TableVersion(offset.next_version.max(passed).saturating_sub(1)),
            });
        }
        Ok(readers.into_iter().min_by_key(|reader| reader.last_read))
    }

    /// Raises `UNREAD_CHANGES` if the reader lacks a change that the retention alone would not keep, and ends it otherwise.
    pub(super) async fn report_unread(
        &self,
        table: &str,
        slowest: Option<SlowestReader>,
        retention_ms: Option<i64>,
    ) -> Result<()> {
        let snapshot = self.cluster().snapshot(table).await?;
        let retention_ms = retention_ms.or(spec_of(table, &snapshot)?.deleted_file_retention.ms());
        let mut overdue = None;
        if let Some((slowest, retention_ms)) = slowest.zip(retention_ms) {
            let reader = self.reader();
            let first_ms = reader.first_change_ms(table, slowest.last_read, snapshot.version);
            let begin_ms = self.options.clock.now_ms().saturating_sub(retention_ms);
            let is_overdue = first_ms.await?.is_some_and(|first_ms| first_ms <= begin_ms);
            overdue = is_overdue.then(|| slowest.warning());
        }

        let notes = &self.coordinator.notes;
        let stored = snapshot
            .domain::<LastingWarnings>(LastingWarnings::DOMAIN)?
            .into_vec();
        let is_unread = |warning: &Warning| warning.is(WarningCode::UnreadChanges);
        let reported = stored
            .iter()
            .map(|own| &own.warning)
            .find(|own| is_unread(own));
        if reported == overdue.as_ref() {
            return Ok(());
        }
        if reported.is_some() {
            notes.withdraw(table, &is_unread).await?;
        }
        if let Some(warning) = overdue {
            tracing::warn!(table, "{warning}");
            notes.warn(table, &warning).await?;
        }
        Ok(())
    }
}
