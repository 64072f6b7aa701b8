//! The versions that `CREATE` and `REFRESH` read, and their warnings about them.

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_change::{Code, Error, Result, Warning};
use tidegate_engine::lineage::{Lineage, trigger};
use tidegate_pipeline::derived::mirrored_table;
use tidegate_stream::host::sleep;

use super::choice::{Choice, Versions, behind, inexact};
use super::pass::{Pass, versions_of};
use crate::catalog::StoredView;
use crate::context::Context;

/// How long a statement waits for a mirror to complete what its tables already show. PostgreSQL's needs up to 5 s.
const TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The versions, by table id, at which a view reads these inputs, and notes for the user. A table without an entry is
/// read at its latest version.
pub(crate) async fn input_versions(
    context: &Context,
    view: &str,
    inputs: &Lineage,
) -> Result<(BTreeMap<String, u64>, Vec<String>)> {
    let start = Pass::start(&context.engine).await?;
    let deadline = start.host.elapsed() + TIMEOUT;
    let mut reads_mirror = false;
    for input in &inputs.inputs {
        reads_mirror |= mirrored_table(&start.state, &input.name)?.is_some();
    }
    let mut attempts = BTreeMap::new();
    let (choice, is_recent) = loop {
        let mut pass = Pass::start(&context.engine).await?;
        pass.attempts = attempts;
        let mut choice = pass.choose(view, inputs).await?;
        // Each batch of one table ends with a transaction, so there is nothing to wait for.
        if reads_mirror
            && !choice.combines_mirrored
            && !context.is_triggered
            && choice.not_ready.is_none()
        {
            choice.versions.clear();
            break (choice, true);
        }
        let is_recent = pass.visited.iter().all(|(table, chosen)| {
            !start
                .head(table)
                .is_ok_and(|head| head.id == chosen.id && head.version > chosen.version)
        });
        // Without a node, the statement has locked the directory, and no mirror can advance.
        let can_improve = context.engine.host.node().is_some()
            && !choice.mirrors.is_empty()
            && pass.host.elapsed() < deadline;
        if !can_improve || (is_recent && choice.not_ready.is_none()) {
            break (choice, is_recent);
        }
        attempts = pass.attempts;
        sleep(POLL_INTERVAL).await;
    };
    let (versions, mut warnings) = match &choice.not_ready {
        Some(reason) if context.is_triggered => {
            return Err(Error::new(Code::Unavailable, reason.clone()));
        }
        Some(reason) => without_common_point(&start, view, &choice, reason).await?,
        None if is_recent || context.is_triggered => (choice.versions.clone(), Vec::new()),
        None => {
            let reason = "it reads the last batch that its mirror completed, and the tables have later changes";
            (choice.versions.clone(), vec![behind(reason)])
        }
    };
    warnings.extend(choice.stale.as_deref().map(behind));
    warnings.extend(choice.inexact().as_deref().map(inexact));
    if !context.is_triggered {
        warnings.extend(lagging_flows(context, &start, inputs).await?);
    }
    let mut notes: Vec<_> = warnings.iter().map(ToString::to_string).collect();
    if has_inactive_trigger(&start, view).await? {
        notes.push(format!("warning: the stored TRIGGER ON UPDATE of {view} has no effect; run CREATE OR REFRESH MATERIALIZED VIEW to activate it"));
    }
    Ok((versions, notes))
}

/// Earlier releases stored the clause as text, and did not check the caller's role.
async fn has_inactive_trigger(pass: &Pass, view: &str) -> Result<bool> {
    if pass.head(view).is_err() {
        return Ok(false);
    }
    let (_, spec) = pass.host.sink.latest(view).await?;
    let clause = spec.properties.get("pipelines.schedule");
    let is_declared =
        clause.is_some_and(|clause| clause.to_ascii_uppercase().starts_with("TRIGGER"));
    Ok(is_declared && StoredView::of(&spec)?.is_some_and(|stored| !stored.is_streaming))
}

/// A view with a trigger keeps its versions, because it catches up by itself. Any other reads the latest ones.
async fn without_common_point(
    pass: &Pass,
    view: &str,
    choice: &Choice,
    reason: &str,
) -> Result<(Versions, Vec<Warning>)> {
    if pass.head(view).is_ok() {
        let (snapshot, spec) = pass.host.sink.latest(view).await?;
        let read = versions_of(&Lineage::of(&snapshot)?.unwrap_or_default());
        if trigger(&spec).is_some() && read.keys().eq(choice.versions.keys()) {
            return Ok((read, vec![behind(reason)]));
        }
    }
    let warning = if choice.combines_mirrored {
        inexact(reason)
    } else {
        behind(reason)
    };
    Ok((Versions::new(), vec![warning]))
}

async fn lagging_flows(context: &Context, pass: &Pass, inputs: &Lineage) -> Result<Vec<Warning>> {
    let has_pipeline = |table: &str| {
        pass.state
            .table_named(table)
            .is_some_and(|(_, stored)| !stored.offsets.is_empty())
    };
    let mut warnings = Vec::new();
    for input in &inputs.inputs {
        if has_pipeline(&input.name) {
            let edges = pass
                .host
                .sink
                .tables()
                .upstream(&input.name, &context.caller)
                .await?;
            let lagging = edges
                .iter()
                .find(|edge| edge.behind_since_ms.is_some() && has_pipeline(&edge.table));
            warnings.extend(lagging.map(|edge| {
                behind(&format!(
                    "table {} has not read all changes of {}",
                    edge.table, edge.input
                ))
            }));
        }
    }
    Ok(warnings)
}
