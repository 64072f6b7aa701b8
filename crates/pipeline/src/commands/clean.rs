//! `pipeline clean`: acknowledges the warnings of a pipeline and its tables, and drops its retired tables.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidegate_change::pipeline::MirrorName;
use tidegate_change::spec::TableMode;
use tidegate_change::stop::AcceptanceTerm;
use tidegate_change::{LastingWarnings, Result};
use tidegate_cluster::metadata::TableId;
use tidegate_engine::StopNotes;
use tidegate_rpc::v1;
use tidegate_rpc::warning::convert_warnings;
use tidegate_stream::checkpoint::{Checkpoint, StateKind};
use tidegate_stream::host::Host;
use tidegate_stream::run::Failure;
use tidegate_stream::spec::is_plain;

use super::checkpoint_edit::edit_checkpoint;
use super::{is_running, record};
use crate::derived::Dependents;
use crate::saved::table_inputs;
use crate::spec::empty_checkpoint;

/// A source table can return while earlier tables are cleaned, so a drop does not rely on an older checkpoint than this.
const CHECKPOINT_AGE_MAX: Duration = Duration::from_secs(1);

/// Cleans a pipeline. Failures of single tables are in the response.
///
/// # Errors
/// `NOT_FOUND`, or `FENCED` if the pipeline keeps changing owners.
pub async fn clean(
    host: &Host,
    request: &v1::CleanPipelineRequest,
) -> Result<v1::CleanPipelineResponse> {
    let name = &request.name;
    let mut checkpoint = read_checkpoint(host, name).await?;
    let mut read_at = host.elapsed();
    let mut tables = Vec::new();
    let mut dependents = Dependents::default();
    if checkpoint
        .states
        .values()
        .any(|state| state.kind == StateKind::Retired)
    {
        dependents = Dependents::load(host).await?;
    }
    for table in written_tables(&checkpoint) {
        let is_outdated = host.elapsed() > read_at + CHECKPOINT_AGE_MAX;
        if is_outdated && retired_id(&checkpoint, &table).is_some() {
            checkpoint = read_checkpoint(host, name).await?;
            read_at = host.elapsed();
        }
        let mut cleaned = v1::CleanedTable {
            table,
            ..v1::CleanedTable::default()
        };
        if let Err(error) = Box::pin(clean_table(host, request, &checkpoint, &mut cleaned)).await {
            cleaned.error = Some(Failure::from(&error).into());
        }
        if cleaned.dropped {
            cleaned.dependents_warning = dependents.warning(&cleaned.table);
        }
        let has_obstacle = cleaned.kept_reason.is_some() || cleaned.error.is_some();
        if cleaned.dropped || has_obstacle || !cleaned.warnings.is_empty() {
            tables.push(cleaned);
        }
    }
    let warnings = if request.dry_run {
        checkpoint.warnings.into_vec()
    } else {
        // A running mirror forgets dropped tables itself, and a restart could interrupt a copy.
        let known = record(host, name).await?;
        let edit = |checkpoint: &mut Checkpoint| {
            if !is_running(host, name, &known) {
                let state = host.sink.local_state();
                forget_dropped(checkpoint, |id| state.tables.contains_key(id));
            }
            checkpoint.warnings.acknowledge(&[])
        };
        edit_checkpoint(host, name, edit).await?
    };
    Ok(v1::CleanPipelineResponse {
        warnings: convert_warnings(warnings),
        tables,
    })
}

async fn read_checkpoint(host: &Host, name: &str) -> Result<Checkpoint> {
    let known = record(host, name).await?;
    empty_checkpoint().with_record(&known)
}

async fn clean_table(
    host: &Host,
    request: &v1::CleanPipelineRequest,
    checkpoint: &Checkpoint,
    cleaned: &mut v1::CleanedTable,
) -> Result<()> {
    let table = cleaned.table.as_str();
    let state = host.sink.local_state();
    let Some((id, _)) = state
        .table_named(table)
        .filter(|(_, stored)| stored.head.is_some())
    else {
        return Ok(());
    };
    cleaned.table_id.clone_from(&id.0);
    if let Some(retired) = retired_id(checkpoint, table) {
        if retired != id {
            // The retired table was dropped already, and an unrelated one has its name.
            return Ok(());
        }
        cleaned.kept_reason = reason_to_keep(host, request, table, id).await?;
        if cleaned.kept_reason.is_none() {
            if !request.dry_run {
                host.sink
                    .tables()
                    .drop_table(table, request.keep_files)
                    .await?;
                tracing::info!(target: "tidegate::node", pipeline = request.name, table, "dropped a retired table");
            }
            cleaned.dropped = true;
            return Ok(());
        }
    }
    let (snapshot, _) = host.sink.latest(table).await?;
    let stored: LastingWarnings = snapshot.domain(LastingWarnings::DOMAIN)?;
    let warnings = if request.dry_run || stored.is_empty() {
        stored.into_vec()
    } else {
        let notes = StopNotes::new(host.sink.tables(), table);
        notes
            .acknowledge(&[], AcceptanceTerm::Nothing)
            .await?
            .warnings
    };
    cleaned.warnings = convert_warnings(warnings);
    Ok(())
}

async fn reason_to_keep(
    host: &Host,
    request: &v1::CleanPipelineRequest,
    table: &str,
    id: &TableId,
) -> Result<Option<String>> {
    let state = host.sink.local_state();
    for (other, record) in &state.pipelines {
        if *other != request.name && table_inputs(record, table)?.is_some() {
            return Ok(Some(format!("pipeline {other} also writes it")));
        }
    }
    if !request.keep_files {
        // The copy of a renamed source has the current rows, but not the earlier ones.
        let spec = Box::pin(host.sink.resolved(table)).await?.spec;
        if !is_plain(&spec) || spec.mode == TableMode::Append {
            return Ok(Some(format!(
                "no copy can rebuild its history; `tidegate table drop {table}` deletes it"
            )));
        }
    }
    let confirmed = request.confirmed.as_ref();
    let is_unconfirmed = confirmed.is_some_and(|confirmed| !confirmed.table_ids.contains(&id.0));
    Ok(is_unconfirmed.then(|| "its drop was not confirmed".to_owned()))
}

/// The pipeline's targets, and the tables that it wrote before they were excluded.
fn written_tables(checkpoint: &Checkpoint) -> BTreeSet<String> {
    let written = checkpoint
        .states
        .iter()
        .filter(|(_, state)| state.written_to.is_some());
    written
        .map(|(member, _)| MirrorName::parse(member).table.to_owned())
        .chain(checkpoint.tables.keys().cloned())
        .collect()
}

/// The id of a table, if all its sources are retired.
fn retired_id<'a>(checkpoint: &'a Checkpoint, table: &str) -> Option<&'a TableId> {
    let (_, first) = checkpoint.states_of(table).next()?;
    let is_retired = checkpoint
        .states_of(table)
        .all(|(_, state)| state.kind == StateKind::Retired && state.written_to == first.written_to);
    first.written_to.as_ref().filter(|_| is_retired)
}

/// Removes the retired tables that no longer exist, and the sources that have no other target.
fn forget_dropped(checkpoint: &mut Checkpoint, exists: impl Fn(&TableId) -> bool) {
    let mut dropped = written_tables(checkpoint);
    dropped.retain(|table| retired_id(checkpoint, table).is_some_and(|id| !exists(id)));
    let states = dropped.iter().flat_map(|table| checkpoint.states_of(table));
    let mut unused: BTreeSet<_> = states.map(|(source, _)| source.to_owned()).collect();
    checkpoint
        .states
        .retain(|member, _| !dropped.contains(MirrorName::parse(member).table));
    checkpoint
        .tables
        .retain(|table, _| !dropped.contains(table));
    for source in checkpoint
        .tables
        .values()
        .flat_map(|progress| &progress.sources)
    {
        unused.remove(source);
    }
    Arc::make_mut(&mut checkpoint.sources).retain(|source| !unused.contains(source));
}

#[cfg(test)]
mod tests {
    use tidegate_change::pipeline::member_name;
    use tidegate_stream::checkpoint::SourceState;

    use super::*;

    /// Each entry is a table, a source and its state. A table's id is its name.
    fn checkpoint_with(states: &[(&str, &str, StateKind)]) -> Checkpoint {
        let mut checkpoint = empty_checkpoint();
        for &(table, source, kind) in states {
            let state = SourceState {
                kind,
                reason: String::new(),
                remedy: String::new(),
                since_ms: 0,
                written_to: Some(TableId(table.to_owned())),
            };
            checkpoint.states.insert(member_name(table, source), state);
            checkpoint
                .table_mut(table)
                .sources
                .insert(source.to_owned());
            Arc::make_mut(&mut checkpoint.sources).insert(source.to_owned());
        }
        checkpoint
    }

    #[test]
    fn a_table_is_retired_only_if_every_source_is() {
        use StateKind::{Comparing, Copying, Excluded, Failed, Following, NotFollowed, Retired};
        for kind in [
            Retired,
            Excluded,
            Following,
            Comparing,
            Copying,
            NotFollowed,
            Failed,
        ] {
            let checkpoint = checkpoint_with(&[
                ("orders", "a.orders", Retired),
                ("orders", "b.orders", kind),
            ]);
            assert_eq!(
                retired_id(&checkpoint, "orders").is_some(),
                kind == Retired,
                "{kind:?}"
            );
            assert_eq!(retired_id(&checkpoint, "order"), None);
        }
    }

    #[test]
    fn a_source_is_forgotten_with_its_last_table() {
        let states = [
            ("history", "public.orders", StateKind::Retired),
            ("items", "public.items", StateKind::Following),
            ("orders", "public.orders", StateKind::Retired),
            ("scratch", "public.scratch", StateKind::Retired),
        ];
        let mut checkpoint = checkpoint_with(&states);
        forget_dropped(&mut checkpoint, |id| id.0 == "history");
        assert_eq!(checkpoint, checkpoint_with(&states[..2]));
    }
}
