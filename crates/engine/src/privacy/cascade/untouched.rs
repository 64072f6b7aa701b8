//! Decides whether a derived table keeps values, if the order may not change that table.

use tidegate_apply::VerifyWork;
use tidegate_apply::erasure::Erasures;
use tidegate_change::spec::{HideRequest, Hiding, ScdType, TableMode};
use tidegate_change::{Result, TableVersion};
use tidegate_delta::TableSnapshot;
use tidegate_privacy::erasure::outcome::NotReached;
use tidegate_privacy::erasure::plan::CascadeStep;

use super::Cascade;

impl Cascade<'_, '_> {
    /// Returns why the step's table counts as not reached, unless it is known to be clean.
    pub(super) async fn check_untouched(
        &mut self,
        step: &CascadeStep,
    ) -> Result<Option<NotReached>> {
        let table = step.table.as_str();
        let work = self.eraser.latest(table).await?;
        if let Some(request) = self.hidden {
            return self.check_hidden(request, table, &work).await;
        }
        let selection = self.request.values.select(&work, &step.carriers).await?;
        let reason = if self.matches(table, &work, &selection).await? {
            "it has the erased rows"
        } else if self.has_match && step.untraced_input.is_some() {
            "it has rows from the erased table, among which the erased ones cannot be recognized"
        } else if self.erasures_of_inputs(step, &work.snapshot).await?.1 {
            "its earlier versions have rows from the erased table"
        } else {
            return Ok(None);
        };
        Ok(Some(NotReached {
            table: step.table.clone(),
            reason: reason.to_owned(),
            command: self.repetition(),
        }))
    }

    /// The lineage does not show which values were computed from a column. A table is therefore clean only if it hides the
    /// same columns itself, or if it is a replica that has lost the versions from before it received the masked values.
    async fn check_hidden(
        &self,
        request: &HideRequest,
        table: &str,
        work: &VerifyWork,
    ) -> Result<Option<NotReached>> {
        let (root, spec, hidden) = (self.root, &work.resolved.spec, work.resolved.hidden());
        if spec.hides_columns()
            && request
                .columns
                .keys()
                .all(|name| hidden.get(name).is_some())
        {
            return Ok(None);
        }
        let missed = |reason, command| {
            Ok(Some(NotReached {
                table: table.to_owned(),
                reason,
                command,
            }))
        };

        // Masking a replica's column would hash the hashes that it receives.
        let source = self.eraser.latest(root).await?.snapshot;
        let only_masks = request.columns.values().all(|own| *own != Hiding::Excluded);
        let keeps_former_rows = spec.stored_as_scd_type != ScdType::One
            || spec.is_soft_delete()
            || spec.mode != TableMode::default();
        if !only_masks || keeps_former_rows || next_version_of(&source, &work.snapshot).is_none() {
            let reason = format!(
                "it shares rows with {root}, and may store the hidden values; check that it has them in clear text before you hash them"
            );
            return missed(reason, format!("tidegate table hide {table} OPTIONS"));
        }

        if let Some(masked) = Erasures::of(&source)?.last_start()
            && let Some(start) = Erasures::of(&work.snapshot)?.last_start()
        {
            let log = self.eraser.tables.reader().log(table)?;
            let first = log.snapshot(Some(TableVersion(start.version))).await?;
            if next_version_of(&source, &first) >= Some(masked.unchanged_from) {
                return Ok(None);
            }
        }
        let reason = format!(
            "it follows the changes of {root}; after it has caught up, its earlier versions still have the values"
        );
        missed(reason, format!("tidegate table hide {table} --derived"))
    }
}

/// The first version of the source's feed that a table lacks, if it reads that feed.
fn next_version_of(source: &TableSnapshot, table: &TableSnapshot) -> Option<u64> {
    let suffix = format!(":delta/{}", source.metadata.id);
    let offsets = table
        .transactions
        .iter()
        .filter(|(name, _)| name.ends_with(&suffix));
    offsets
        .filter_map(|(_, next)| u64::try_from(next.version).ok())
        .max()
}
