//! Compares a pipeline file with the stored tables, and lists what a run would change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_apply::Reshape;
use tidegate_change::pipeline::member_name;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::spec::alter::alter;
use tidegate_change::{Code, Result, TableSpec};
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::{Checkpoint, SourceState, StateKind};
use tidegate_stream::host::Host;
use tidegate_stream::run::Failure;
use tidegate_stream::source::{Inventory, Omission};
use tidegate_stream::spec::{StreamSpec, Target, changed_fields};

use crate::derived::Dependents;

/// The two sides of the comparison.
pub(super) struct Planner<'a> {
    pub(super) host: &'a Host,
    pub(super) spec: &'a StreamSpec,
    pub(super) checkpoint: &'a Checkpoint,
    pub(super) inventory: &'a Inventory,
}

fn step(table: &str, action: &str, reason: String) -> v1::PipelinePlanStep {
    v1::PipelinePlanStep {
        table: table.to_owned(),
        action: action.to_owned(),
        reason,
        ..v1::PipelinePlanStep::default()
    }
}

/// Names one source, or the first of several.
fn source_names(routes: &[&v1::PipelineRoute]) -> String {
    match routes {
        [] => String::new(),
        [only] => only.source.clone(),
        [first, others @ ..] => format!("{} and {} more", first.source, others.len()),
    }
}

impl Planner<'_> {
    /// The spec that a run would give an existing table.
    pub(super) fn desired_spec(
        &self,
        target: &Target,
        stored: &ResolvedSpec,
        keys: &[String],
    ) -> Result<TableSpec> {
        let applied = self
            .checkpoint
            .tables
            .get(&target.name)
            .and_then(|progress| progress.settings);
        if applied != Some(target.digest()) {
            target.altering(stored, keys)
        } else if self.spec.reads_database() {
            target.restoring(stored)
        } else {
            Ok(stored.spec.clone())
        }
    }

    /// The steps, by table.
    pub(super) async fn plan(
        &self,
        routes: &[v1::PipelineRoute],
    ) -> Result<Vec<v1::PipelinePlanStep>> {
        let mut by_table = BTreeMap::<&str, Vec<_>>::new();
        for route in routes {
            if let Some(table) = &route.table {
                by_table.entry(table).or_default().push(route);
            }
        }
        let mut steps = self.unfollowed_steps();
        steps.retain(|step| {
            // The copy of a new source replaces the rows of the former one.
            let has_new_source = by_table.contains_key(step.table.as_str())
                && !self.checkpoint.merges_sources(&step.table);
            step.action != "retire" || !has_new_source
        });
        if steps.iter().any(|step| step.action == "retire") {
            let dependents = Dependents::load(self.host).await?;
            for step in steps.iter_mut().filter(|step| step.action == "retire") {
                if let Some(warning) = dependents.warning(&step.table) {
                    step.reason.extend(["; ", &warning]);
                }
            }
        }
        for (table, routes) in by_table {
            steps.extend(self.table_steps(table, &routes).await?);
        }
        for step in &mut steps {
            self.add_sizes(step).await?;
        }
        steps.sort_by(|left, right| left.table.cmp(&right.table));
        Ok(steps)
    }

    async fn table_steps(
        &self,
        table: &str,
        routes: &[&v1::PipelineRoute],
    ) -> Result<Vec<v1::PipelinePlanStep>> {
        if let Some(error) = routes.iter().find_map(|route| route.error.clone()) {
            return Ok(vec![step(table, "fail", Failure::from(error).to_string())]);
        }
        let reading = |action, reason, routes: &[&v1::PipelineRoute]| v1::PipelinePlanStep {
            rows_count: routes.iter().map(|route| route.records_count).sum(),
            ..step(table, action, reason)
        };
        let Some(route) = routes.first().filter(|route| route.exists) else {
            return Ok(vec![reading(
                "create",
                format!("from {}", source_names(routes)),
                routes,
            )]);
        };
        let mut steps = Vec::new();
        if let Some(target) = self
            .spec
            .targets(&route.source)
            .iter()
            .find(|target| target.name == table)
        {
            steps = self.settings_steps(target, &route.keys).await?;
        }
        let mut copies = BTreeMap::<&str, Vec<_>>::new();
        for route in routes {
            if let Some(reason) = self
                .inventory
                .copies
                .get(&member_name(table, &route.source))
            {
                copies.entry(reason).or_default().push(*route);
            }
        }
        for (reason, routes) in copies {
            steps.push(reading(
                "copy",
                format!("from {}, because {reason}", source_names(&routes)),
                &routes,
            ));
        }
        Ok(steps)
    }

    async fn settings_steps(
        &self,
        target: &Target,
        keys: &[String],
    ) -> Result<Vec<v1::PipelinePlanStep>> {
        let table = &target.name;
        let reader = self.host.sink.tables().reader();
        let stored = reader.resolved(table).await?;
        let altered = alter(&stored, self.desired_spec(target, &stored, keys)?)?;
        let mut steps = Vec::new();
        let changed = changed_fields(&stored.spec, &altered.spec);
        if !changed.is_empty() {
            let snapshot = Arc::new(reader.snapshot(table, None).await?);
            let reason = format!("the file changes {}", changed.join(", "));
            let reshape = Reshape::with_wider_types(&snapshot, &stored, &altered);
            steps.push(match reshape {
                Ok(Some(_)) => step(table, "rewrite", reason),
                Ok(None) => step(table, "alter", reason),
                Err(error) => step(table, "fail", Failure::from(&error).to_string()),
            });
        }
        let kept = target.kept_fields(&stored.spec)?;
        if !kept.is_empty() {
            steps.push(step(
                table,
                "keep",
                format!(
                    "the table keeps these fields, which the file omits: {}",
                    kept.join(", ")
                ),
            ));
        }
        Ok(steps)
    }

    /// The sources that would no longer be followed, and those that an entry matches in vain.
    fn unfollowed_steps(&self) -> Vec<v1::PipelinePlanStep> {
        let created = BTreeMap::from_iter(self.checkpoint.created_tables());
        let mut pairs = BTreeSet::new();
        for (table, sources) in &created {
            pairs.extend(sources.iter().map(|source| (table.clone(), source)));
        }
        for source in self
            .inventory
            .tables
            .keys()
            .chain(self.inventory.omitted.keys())
        {
            pairs.extend(
                self.spec
                    .matching_targets(source)
                    .into_iter()
                    .map(|target| (target.name, source)),
            );
        }
        let steps = pairs.into_iter().filter_map(|(table, source)| {
            let state = self.checkpoint.states.get(&member_name(&table, source));
            let was_followed = created
                .get(&table)
                .is_some_and(|sources| sources.contains(source))
                || state.is_some_and(SourceState::is_stale);
            let is_retired = state.is_some_and(|state| state.kind == StateKind::Retired);
            self.unfollowed_step(&table, source, was_followed)
                .filter(|step| !is_retired || step.action != "retire")
        });
        steps.collect()
    }

    fn unfollowed_step(
        &self,
        table: &str,
        source: &str,
        was_followed: bool,
    ) -> Option<v1::PipelinePlanStep> {
        let target = self
            .spec
            .targets(source)
            .into_iter()
            .find(|target| target.name == table);
        let follows_log = target.as_ref().is_some_and(|target| target.poll.is_none());
        if let Some(Omission { reason, remedy }) =
            self.inventory.omitted.get(source).filter(|_| follows_log)
        {
            let action = if was_followed { "fail" } else { "skip" };
            return Some(step(
                table,
                action,
                format!("{reason}; to follow it, {remedy}"),
            ));
        }
        let reason = if let Some(pattern) = self.spec.exclusion(source) {
            format!("the pattern {pattern} excludes {source}")
        } else if target.is_none() {
            format!("no entry writes {source} to it")
        } else if self.spec.reads_database() && !self.inventory.tables.contains_key(source) {
            format!("{source} was dropped or renamed")
        } else {
            return None;
        };
        Some(if was_followed {
            step(
                table,
                "retire",
                format!("{reason}; the table keeps its rows"),
            )
        } else {
            step(table, "skip", reason)
        })
    }

    async fn add_sizes(&self, step: &mut v1::PipelinePlanStep) -> Result<()> {
        // A table may fail because it cannot be read.
        if step.action == "fail"
            || self
                .host
                .sink
                .local_state()
                .table_named(&step.table)
                .is_none()
        {
            return Ok(());
        }
        let snapshot = match self
            .host
            .sink
            .tables()
            .reader()
            .snapshot(&step.table, None)
            .await
        {
            Err(error) if error.code() == Code::TableNotFound => return Ok(()),
            snapshot => snapshot?,
        };
        step.size_bytes = Some(
            snapshot
                .files
                .iter()
                .map(|file| file.size.unsigned_abs())
                .sum(),
        );
        if step.rows_count.is_none() {
            // A file of another writer may lack statistics, and the count is then unknown.
            let counts = snapshot.files.iter().map(|file| {
                Some(
                    file.num_records()
                        .ok()?
                        .saturating_sub(file.deleted_count()),
                )
            });
            step.rows_count = counts.sum();
        }
        Ok(())
    }
}
