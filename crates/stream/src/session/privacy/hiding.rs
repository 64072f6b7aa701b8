//! Handles a table that hides other columns than the pipeline file does.

use serde_json::json;
use tidegate_change::spec::{RETIRED, ResolvedSpec};
use tidegate_change::{Digest, LastingWarnings, Result, Warning, WarningCode};
use tidegate_delta::Domain;
use tidegate_privacy::pipeline::adopt_hiding;

use crate::session::Session;

/// The code with which earlier releases warned about a column that an entry revealed.
const OVERRIDE_WARNING: &str = "HIDING_OVERRIDDEN";

impl Session {
    /// Stops a table that stores a column which `defaults` or an earlier entry hides, and hides those that it lacks.
    pub(in crate::session) async fn check_overridden_hiding(&mut self, table: &str) -> Result<()> {
        let progress = self.progress(table);
        let (adopted, was_warned) = (progress.adopted_hiding, progress.has_checked_hiding);
        let Some(target) = self.target(table) else {
            return Ok(());
        };
        let names = target.layers.unrepeated(&target.settings()?);
        let digest = Digest::of(json!(names).to_string().as_bytes());
        if !names.is_empty() && adopted != Some(digest) {
            let (snapshot, _) = self.host.sink.latest(table).await?;
            let warnings = snapshot
                .domain::<LastingWarnings>(Domain::Warnings)?
                .into_vec();
            let is_acknowledged = was_warned
                && warnings
                    .iter()
                    .all(|own| own.warning.code != OVERRIDE_WARNING);
            let derive = |stored: &ResolvedSpec| {
                // A table without hidden columns got no warning.
                adopt_hiding(
                    stored,
                    &names,
                    is_acknowledged && stored.spec.hides_columns(),
                )
            };
            self.host.sink.alter(table, &derive).await?;
            self.reread(table).await?;
        }
        let progress = self.progress(table);
        (progress.adopted_hiding, progress.has_checked_hiding) = (Some(digest), false);
        Ok(())
    }

    /// Warns about the columns that stay hidden although an edited file does not hide them.
    pub(in crate::session) async fn check_kept_hiding(
        &mut self,
        stored: &ResolvedSpec,
    ) -> Result<()> {
        let table = &stored.spec.name;
        let Some(target) = self.target(table).filter(|_| stored.spec.hides_columns()) else {
            return Ok(());
        };
        let mut settings = target.settings()?;
        target.layers.add_hiding(&mut settings, None);
        // A field that the file omits is left to the table.
        if !settings.hides_columns() {
            return Ok(());
        }
        let listed = ResolvedSpec::declared(settings).hidden();
        let hidden = self.host.sink.resolved(table).await?.hidden();
        for name in stored.columns.iter().map(|known| &known.column.name) {
            if hidden.get(name).is_some() && listed.get(name).is_none() && !name.contains(RETIRED) {
                let message = "it stays hidden, although the pipeline file does not list it; only a new table can store it";
                let warning = Warning::new(WarningCode::HidingFollowed, message).in_column(name);
                self.warn(Some(table), warning).await?;
                self.reread(table).await?;
            }
        }
        Ok(())
    }
}
