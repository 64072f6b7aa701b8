//! Reports where a table hides other columns than its entry in the pipeline file suggests.

use tidegate_change::spec::{RETIRED, ResolvedSpec};
use tidegate_change::{Result, Warning, WarningCode};

use crate::session::Session;

impl Session {
    /// Warns once about each name that `defaults` or an earlier entry hides, and the table does not.
    pub(in crate::session) async fn check_overridden_hiding(&mut self, table: &str) -> Result<()> {
        let is_checked = self.progress(table).has_checked_hiding;
        let Some(target) = self
            .target(table)
            .filter(|target| !is_checked && !target.layers.is_empty())
        else {
            return Ok(());
        };
        let mut names = target.layers.overridden(&target.settings()?);
        let stored = self.host.sink.resolved(table).await?;
        let hidden = stored.hidden();
        let may_be_stored =
            |name: &str| stored.columns.is_empty() || stored.column_of_field(name).is_some();
        names.retain(|name| hidden.get(name).is_none() && may_be_stored(name));
        for name in names {
            let message = format!(
                "`defaults` or an earlier entry hides it, but a later entry overrides that, so it is stored in clear text; \
                 to hide it, run `tidegate table hide {table} --exclude {name}`"
            );
            let warning = Warning::new(WarningCode::HidingOverridden, message).in_column(name);
            self.warn(Some(table), warning).await?;
            self.reread(table).await?;
        }
        self.progress(table).has_checked_hiding = true;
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
        target.layers.add_masks(&mut settings, None);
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
