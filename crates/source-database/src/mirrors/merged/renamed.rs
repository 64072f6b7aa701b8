//! Removes the rows that a merged table has under the former name of a renamed source, such as a tenant's schema.
//!
//! The source is copied under its new name, and the commit that completes the copy truncates the former one. So no
//! version of the table has its rows twice, and none lacks them.

use std::path::Path;

use tidegate_capture::mirror::member_name;
use tidegate_capture::{CopyPlan, EventFile, Layout, Lsn, Staged};
use tidegate_change::Result;
use tidegate_change::source::SourceOperation;
use tidegate_privacy::identity::Descent;

use super::MirrorSession;
use crate::progress::HasDatabase;
use crate::rows::MemberEvents;

impl MirrorSession {
    /// The names that a source had while a table received its rows, unless another source has taken them.
    pub(super) fn former_names(&self, table: &str, source: &str) -> Vec<String> {
        let identities = self.checkpoint.database().identities(false);
        let Some((identity, members)) = identities.get(source).zip(self.merged.get(table)) else {
            return Vec::new();
        };
        let is_vacant = |name: &String| {
            !members.layouts.contains_key(&member_name(table, name))
                && identities
                    .get(name)
                    .is_none_or(|known| known.is_gone && known.id == identity.id)
        };
        let renamed = identity
            .ancestors
            .iter()
            .filter(|(_, descent)| **descent == Descent::Renamed);
        renamed
            .map(|(name, _)| name.clone())
            .filter(|name| {
                is_vacant(name) && self.stored_sources(table).any(|stored| stored == name)
            })
            .collect()
    }

    /// The event that removes the rows of a former name. Its mirror ends, because it would be ranked below that event.
    pub(in crate::mirrors) async fn truncate_former(
        &mut self,
        table: &str,
        former: &str,
        layout: &Layout,
        directory: &Path,
    ) -> Result<Option<Staged>> {
        let (name, database) = (member_name(table, former), self.checkpoint.database_mut());
        database.postgres.remove(&name);
        database.mysql.remove(&name);

        let plan = CopyPlan {
            // If the name returns, its copy has a later epoch.
            epoch: self
                .stored(table)
                .map_or(0, |state| state.next_version().0.cast_signed()),
            start: Lsn(1),
            time_micros: self.host.now_ms().saturating_mul(1000),
            ..CopyPlan::default()
        };
        let mut file = EventFile::new(layout, plan.epoch, directory);
        file.push(SourceOperation::Truncate, plan.stamp(), &[], None)?;
        let events = MemberEvents::of(former, layout, &self.host.sink.resolved(table).await?);
        file.finish()?
            .map_or(Ok(None), |file| events.convert_file(&file))
    }
}
