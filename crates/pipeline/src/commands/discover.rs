//! Shows what a pipeline would do with its source, without writing anything.

use std::collections::BTreeMap;

use tidegate_change::pipeline::member_name;
use tidegate_change::spec::SOURCE_TABLE;
use tidegate_change::spec::alter::alter;
use tidegate_change::{Code, Error, Result};
use tidegate_decode::routing::names_its_table;
use tidegate_rpc::v1;
use tidegate_stream::host::Host;
use tidegate_stream::run::Failure;
use tidegate_stream::session::Session;
use tidegate_stream::source::Inventory;
use tidegate_stream::spec::{StreamSpec, Target};

use super::plan::Planner;
use crate::spec::{PipelineSpec, empty_checkpoint, source_of};

/// Lists the source's tables with their targets, checks the spec of each target, and plans the changes of a run.
///
/// # Errors
/// An error of the source. Errors of single targets are in the result.
pub async fn discover_with_plan(
    host: &Host,
    spec: &PipelineSpec,
) -> Result<v1::DiscoverPipelineResponse> {
    plan(host, spec, source_of(spec).discover(host, spec).await?).await
}

/// As [`discover_with_plan`], but from the latest records of a Kafka source.
///
/// # Errors
/// As for that function.
pub async fn sample_with_plan(
    host: &Host,
    spec: &PipelineSpec,
) -> Result<v1::DiscoverPipelineResponse> {
    plan(host, spec, source_of(spec).sample(host, spec).await?).await
}

async fn plan(
    host: &Host,
    spec: &PipelineSpec,
    inventory: Inventory,
) -> Result<v1::DiscoverPipelineResponse> {
    let checkpoint = Box::pin(Session::starting_checkpoint(host, spec, empty_checkpoint())).await?;
    let spec = Box::pin(StreamSpec::clone(spec).with_stored_dialects(host.sink.tables())).await?;
    let mut spec = spec.keeping_names(checkpoint.created_tables());
    spec.note_sources(inventory.tables.keys());
    let planner = Planner {
        host,
        spec: &spec,
        checkpoint: &checkpoint,
        inventory: &inventory,
    };
    let routes = routes(&planner).await;
    let plan = planner.plan(&routes).await?;
    Ok(v1::DiscoverPipelineResponse { routes, plan })
}

/// The routes of [`discover_with_plan`].
///
/// # Errors
/// As for that function.
pub async fn discover(host: &Host, spec: &PipelineSpec) -> Result<Vec<v1::PipelineRoute>> {
    Ok(discover_with_plan(host, spec).await?.routes)
}

async fn routes(planner: &Planner<'_>) -> Vec<v1::PipelineRoute> {
    let spec = planner.spec;
    let inventory = planner.inventory.tables.clone();
    let (mut routes, mut derived) = (Vec::new(), BTreeMap::new());
    let mut counts = BTreeMap::<String, usize>::new();
    for target in inventory.keys().flat_map(|source| spec.targets(source)) {
        *counts.entry(target.name).or_default() += 1;
    }
    let names_sources = spec.reads_database() || names_its_table(spec.format);
    for (source, (keys, records_count)) in inventory {
        let mut route = v1::PipelineRoute {
            source,
            keys,
            records_count,
            ..v1::PipelineRoute::default()
        };
        let mut targets = spec.targets(&route.source);
        if route.source.is_empty() {
            let error = Error::new(
                Code::InvalidRecord,
                format!("some records are not valid {} events", spec.format),
            );
            route.error = Some(Failure::from(&error).into());
            targets.clear();
        }
        for target in &targets {
            let mut route = v1::PipelineRoute {
                table: Some(target.name.clone()),
                ..route.clone()
            };
            if names_sources && target.merges(counts.get(&target.name).copied().unwrap_or(0)) {
                route.keys.insert(0, SOURCE_TABLE.to_owned());
            }
            let mut checked = check(planner, target, &mut route).await;
            if derived
                .insert(target.name.clone(), target.derived_from.clone())
                .is_some_and(|other| other != target.derived_from)
            {
                checked = Err(Target::collision(&target.name, &route.source));
            }
            route.error = checked.err().map(|error| Failure::from(&error).into());
            routes.push(route);
        }
        if targets.is_empty() {
            routes.push(route);
        }
    }
    routes
}

async fn check(
    planner: &Planner<'_>,
    target: &Target,
    route: &mut v1::PipelineRoute,
) -> Result<()> {
    let reader = planner.host.sink.tables().reader();
    let existing = match reader.resolved(&target.name).await {
        Err(error) if error.code() == Code::TableNotFound => None,
        resolved => Some(resolved?),
    };
    route.exists = existing.is_some();
    if let Some(refusal) = planner
        .inventory
        .refusals
        .get(&member_name(&target.name, &route.source))
    {
        return Err(refusal.into());
    }

    let spec = match &existing {
        Some(existing) => planner.desired_spec(target, existing, &route.keys)?,
        None => target.spec(None, &route.keys)?,
    };
    route.keys.clone_from(&spec.keys);
    tidegate_expression::check_conditions(&spec)?;
    tidegate_apply::check_supported(&spec)?;
    let snapshot = match existing.as_ref().filter(|_| !spec.mask.is_empty()) {
        Some(_) => Some(reader.snapshot(&target.name, None).await?),
        None => None,
    };
    tidegate_apply::check_mask_secret(&spec, snapshot.as_ref())?;
    existing.map_or(Ok(()), |existing| {
        alter(&existing, spec.clone())
            .map(drop)
            .map_err(|error| planner.spec.source.explain_alter(error, &existing, &spec))
    })
}
