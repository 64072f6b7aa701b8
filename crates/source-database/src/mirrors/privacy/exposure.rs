//! Handles the generated columns that are computed from hidden ones.
//!
//! MySQL delivers them all, so a table excludes those that it does not have yet. A column that is stored gets a warning.

use tidegate_capture::Dialect;
use tidegate_change::{Result, WarningCode};
use tidegate_privacy::identity::GeneratedInputs;
use tidegate_stream::spec::Target;

use super::hidden_names::query_of;
use crate::mirrors::MirrorSession;
use crate::rows::renamed;
use crate::spec::DatabaseSpec;
use crate::warnings::{WarningScope, warn_once};

impl MirrorSession {
    /// Records the generated columns of some source tables, and checks their existing targets.
    pub(crate) async fn watch_generated(
        &mut self,
        sources: Vec<(String, GeneratedInputs)>,
    ) -> Result<()> {
        for (source, columns) in sources {
            if columns.is_empty() {
                self.generated.remove(&source);
                continue;
            }
            self.generated.insert(source.clone(), columns);
            for target in self.spec.targets(&source) {
                let mut outcome = Box::pin(self.exclude_generated(&target, &source)).await;
                if !self.checkpoint.tables.contains_key(&target.name)
                    || !self.stops().is_due(&target.name)
                {
                    continue;
                }
                if outcome.is_ok() {
                    outcome = Box::pin(self.warn_of_exposure(&target.name, &source)).await;
                }
                match outcome {
                    Err(error) if !error.code().is_interruption() => {
                        self.stops_mut().fail(&target.name, &error);
                    }
                    outcome => outcome?,
                }
            }
        }
        Ok(())
    }

    /// Has a MySQL target exclude the new columns that are generated from hidden ones, unless its settings name them.
    async fn exclude_generated(&mut self, target: &Target, source: &str) -> Result<()> {
        let database = self.spec.section::<DatabaseSpec>();
        if database.is_none_or(|database| database.dialect != Dialect::Mysql) {
            return Ok(());
        }
        let mut resolved = self.resolved_spec(target).await?;
        let mut followed = self.followed(&target.name);
        followed.apply_to(&mut resolved.spec);
        if let Some(generated) = self.generated.get(source) {
            followed.exclude_generated(&resolved, generated, query_of(target));
        }
        if !followed.generated.is_empty() {
            self.findings[usize::from(target.poll.is_some())]
                .followed
                .insert(target.name.clone(), followed);
        }
        Ok(())
    }

    /// Warns once of each column, so that an acknowledgement holds.
    pub(crate) async fn warn_of_exposure(&mut self, table: &str, source: &str) -> Result<()> {
        let Some(columns) = self
            .generated
            .get(source)
            .filter(|_| self.stored(table).is_some())
            .cloned()
        else {
            return Ok(());
        };
        let stored = self.host.sink.resolved(table).await?;
        // A `column_list` names each column that is wanted.
        if stored.spec.column_list.is_some() {
            return Ok(());
        }
        let hidden = stored.hidden();
        for (column, inputs) in columns {
            let name = renamed(&stored.spec, &column);
            let Some(input) = inputs.iter().find(|input| hidden.get(input).is_some()) else {
                continue;
            };
            let is_clear = stored.find_column(name).is_some() && hidden.get(name).is_none();
            if is_clear {
                let message = format!(
                    "the source generates this column from the hidden column {input}, and its values were stored in clear \
                     text; if they are sensitive, run `tidegate table hide`"
                );
                let scope = WarningScope::Table(table);
                warn_once(
                    self,
                    scope,
                    WarningCode::NewClearColumn,
                    Some(name),
                    message,
                )
                .await?;
            }
        }
        Ok(())
    }
}
