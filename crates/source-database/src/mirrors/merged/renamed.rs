//! Removes the rows that a merged table has under the former name of a renamed source, such as a tenant's schema.
//!
//! The source is copied under its new name, and the commit that completes the copy truncates the former one. So no
//! version of the table has its rows twice, and none lacks them.

use std::path::Path;

use tidegate_capture::mirror::member_name;
use tidegate_capture::{CopyPlan, EventFile, Layout, Lsn, Staged};
use tidegate_change::source::SourceOperation;
use tidegate_change::spec::OnTruncate;
use tidegate_change::{Code, Error, Result};
use tidegate_privacy::identity::Descent;

use super::stored_events::of_sources;
use super::{MirrorSession, has_rows};
use crate::progress::{HasDatabase, HasDatabaseTable};
use crate::rows::{MemberEvents, Stored};

impl MirrorSession {
    /// The former names whose rows the copy of a source removes. Fails if the source may lack some of those rows.
    pub(super) async fn replaced_names(
        &self,
        stored: &Stored,
        source: &str,
    ) -> Result<Vec<String>> {
        let spec = &stored.resolved.spec;
        let table = &spec.name;
        let ignores_truncates = self
            .target(table)
            .is_some_and(|target| target.on_truncate == OnTruncate::Ignore);
        let mut names = Vec::new();
        for former in self.former_names(table, source) {
            if !has_rows(&stored.clone().of_source(Some(&former))).await? {
                continue;
            }
            let member = member_name(table, &former);
            let progress = self.checkpoint.tables.get(table);
            let kept_rows =
                progress.and_then(|progress| progress.database().kept_rows.get(&member));
            if ignores_truncates || self.stops().is_halted(&member) || kept_rows == Some(&true) {
                let message = format!(
                    "its source was renamed from {former}, and may lack some of the rows that the table keeps under that name"
                );
                return Err(Error::new(Code::TooManyDeletes, message).with_hint(format!(
                    "save those rows, and run: DELETE FROM {table} WHERE {}",
                    of_sources([former.as_str()])
                )));
            }
            names.push(former);
        }
        Ok(names)
    }

    /// The names that a source had while a table received its rows, unless another source has taken them.
    fn former_names(&self, table: &str, source: &str) -> Vec<String> {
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
