//! Keeps the rows of sources that were dropped or have failed, when a joint copy replaces their table.

use std::path::Path;

use tidegate_capture::mirror::MirrorName;
use tidegate_capture::{CopyPlan, Lsn, Staged};
use tidegate_change::spec::{SOURCE_TABLE, TableMode};
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_stream::spec::is_plain;

use super::keys::{is_stored_key, source_keys};
use super::stored_events::{Origin, StoredEvents, first_batch, of_sources, read};
use super::{Members, MirrorSession};
use crate::rows::union::{ROW_ID, is_row_id_key};

impl Members {
    /// The condition for the rows of all other sources.
    fn absent_filter(&self) -> String {
        let sources = self
            .layouts
            .keys()
            .filter_map(|name| MirrorName::parse(name).source);
        let former = self.former_names.values().flatten().map(String::as_str);
        format!("NOT ({})", of_sources(sources.chain(former)))
    }
}

impl MirrorSession {
    /// Whether a table has rows of a source that is not among its members.
    pub(super) async fn has_absent_rows(
        &self,
        spec: &TableSpec,
        members: &Members,
    ) -> Result<bool> {
        if !spec.is_merged()
            || members.layouts.is_empty()
            || !self.has_absent_member(&spec.name, members)
        {
            return Ok(false);
        }
        let columns = Some(vec![SOURCE_TABLE.to_owned()]);
        let rows = read(&self.host, &spec.name, columns, members.absent_filter()).await?;
        Ok(first_batch(rows).await?.is_some())
    }

    /// Fails if the table gets a key under which the rows of an absent source may be incomplete or collide.
    pub(super) async fn check_absent_keys(&self, spec: &TableSpec) -> Result<()> {
        let table = &spec.name;
        let (members, union) = self.members(table)?;
        let keys = union.keys();
        let keeps_keys = spec.mode == TableMode::Append
            || is_row_id_key(&keys)
            || is_stored_key(spec, &source_keys(&keys));
        // A table with history has its own error for a new key.
        if keeps_keys || !is_plain(spec) || !self.has_absent_rows(spec, members).await? {
            return Ok(());
        }
        let mut absent = Vec::from_iter(self.absent_sources(table, members));
        absent.dedup();
        let message = format!(
            "the table gets another key, which would remove the rows of {}",
            absent.join(", ")
        );
        Err(Error::new(Code::InvalidAlter, message).with_hint(format!(
            "repair those sources; or save their rows, and run: DELETE FROM {table} WHERE {}",
            of_sources(absent)
        )))
    }

    /// The rows of the absent sources, as events with the columns and the key that the table is about to get.
    pub(in crate::mirrors) async fn absent_events(
        &self,
        table: &str,
        directory: &Path,
    ) -> Result<Option<Staged>> {
        let stored = self.host.sink.resolved(table).await?;
        if !stored.spec.is_merged() {
            return Ok(None);
        }
        self.check_absent_keys(&stored.spec).await?;
        let (members, union) = self.members(table)?;
        let plan = CopyPlan {
            // If such a source returns, its copy has a later epoch.
            epoch: self
                .stored(table)
                .map_or(0, |state| state.next_version().0.cast_signed()),
            start: Lsn(1),
            time_micros: self.host.now_ms().saturating_mul(1000),
            directory: directory.to_owned(),
            ..CopyPlan::default()
        };
        let mut events = StoredEvents::new(&stored, union.clone(), plan)?;
        if is_row_id_key(&union.keys()) {
            let origin = events.origins.entry(ROW_ID.to_owned());
            origin.or_insert_with(|| Origin::RowId(source_keys(&stored.spec.keys)));
        }
        events
            .write(&self.host, &stored, members.absent_filter())
            .await
    }
}
