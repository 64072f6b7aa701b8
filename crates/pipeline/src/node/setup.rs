//! Sets up a mirror for the console.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tidegate_change::StopRemedy;
use tidegate_change::{Code, Error, Result};
use tidegate_rpc::v1;
use tidegate_server::config::SecretPlace;
use tidegate_server::extension::{
    MirrorCheck, MirrorObstacle, MirrorRequest, MirrorStep, MirrorTable,
};
use tidegate_stream::host::Host;
use tidegate_stream::run::Failure;
use tidegate_stream::spec::invalid;
use tidegate_stream::spec::literal_pattern;

use crate::commands::discover::discover_with_plan;
use crate::commands::manage;
use crate::commands::selection::{database, items};
use crate::spec::{MirrorFile, MirrorOptions, PipelineSpec};

pub(super) async fn check(host: &Host, request: &MirrorRequest) -> Result<MirrorCheck> {
    let file = file_of(request)?;
    let spec = file.spec()?;
    // Listed apart from the preflight, so that tables can be chosen before anything is granted.
    let (inventory, planned) = match Box::pin(database(&spec)?.list_tables()).await {
        Ok(inventory) => (inventory, preflight(host, &spec).await),
        Err(error) => (BTreeMap::new(), Err(error)),
    };
    let whole_schema = MirrorFile::new(&request.url, None, None, &["*".to_owned()])?.spec()?;
    let state = host.sink.local_state();
    let tables = inventory.into_iter().map(|(source, listed)| {
        let targets = spec.targets(&source);
        MirrorTable {
            exists: targets
                .iter()
                .any(|target| state.table_named(&target.name).is_some()),
            table: targets.into_iter().next().map(|target| target.name),
            in_default_schema: !whole_schema.targets(&source).is_empty(),
            source,
            keys: listed.keys,
            value_columns: listed.value_columns,
            rows: Some(listed.rows),
        }
    });
    let steps = planned.iter().flat_map(|found| &found.plan);
    let plan = steps.map(|step| MirrorStep {
        table: step.table.clone(),
        action: step.action.clone(),
        reason: step.reason.clone(),
    });
    Ok(MirrorCheck {
        plan: plan.collect(),
        name: spec.name().to_owned(),
        is_postgres: file.fields()?["source"]["postgres"].is_object(),
        file: file.text,
        tables: tables.collect(),
        obstacle: planned
            .and_then(require_runnable)
            .as_ref()
            .err()
            .map(obstacle),
    })
}

pub(super) async fn start(host: &Host, request: &MirrorRequest, by: &str) -> Result<String> {
    let file = file_of(request)?;
    let spec = file.spec()?;
    require_runnable(preflight(host, &spec).await?)?;
    manage::create(host, &file.text, false, Some(by)).await?;
    Ok(spec.name().to_owned())
}

fn file_of(request: &MirrorRequest) -> Result<MirrorFile> {
    let MirrorRequest {
        url,
        name,
        publication,
        ..
    } = request;
    require_reference("url", url)?;
    if let Some(secret) = &request.mask_secret {
        require_reference("mask_secret", secret)?;
    }
    let tables = request.tables.as_deref().unwrap_or_default();
    let columns = request.masks.iter().map(|mask| &mask.column);
    let mut names = name
        .iter()
        .chain(publication)
        .chain(tables)
        .chain(&request.numeric)
        .chain(columns);
    if names.any(|text| text.contains("://")) {
        return Err(invalid("expected a name, found a URL"));
    }
    let literals =
        |sources: &[String]| Vec::from_iter(sources.iter().map(|source| literal_pattern(source)));
    let mut patterns = literals(tables);
    if request.whole_schema || request.tables.is_none() {
        patterns.insert(0, "*".to_owned());
    }
    if patterns.is_empty() {
        return Err(invalid("no table is selected"));
    }
    let options = MirrorOptions {
        exclude: Some(literals(&request.exclude)).filter(|patterns| !patterns.is_empty()),
        numeric: request.numeric.clone(),
        on_unrepresentable: None,
        repair: request.repair,
        unlimited_wal: request.unlimited_wal,
        replace_tables: request.replace_tables,
        iceberg: request.iceberg,
        iceberg_version: None,
        iceberg_location: None,
        max_interval: None,
    };
    let file = MirrorFile::new(url, name.as_deref(), publication.as_deref(), &patterns)?
        .with_options(&options)?;
    let mut fields = file.fields()?;
    fields["tables"] = [items(&fields["tables"]), table_settings(&file, request)]
        .concat()
        .into();
    file.with_fields(&fields)
}

fn require_reference(field: &str, text: &str) -> Result<()> {
    // Errors quote a reference, so a URL that was pasted after `env:` must not pass for one.
    if SecretPlace::parse(text).is_err() || text.replacen(':', "", 1).contains("://") {
        let message = format!("{field}: expected env:NAME or file:PATH");
        return Err(Error::new(Code::InvalidArgument, message)
            .with_hint("store the secret in a variable or a file on every node"));
    }
    Ok(())
}

/// The entries for masks and history tables. A history table has the masks of its source.
fn table_settings(file: &MirrorFile, request: &MirrorRequest) -> Vec<Value> {
    let plain = |source: &str| file.entry(&literal_pattern(source));
    let mut masked = BTreeMap::new();
    for mask in &request.masks {
        let entry = masked
            .entry(&mask.source)
            .or_insert_with(|| plain(&mask.source));
        entry["mask"][&mask.column] = json!(mask.mask);
        if let Some(secret) = &request.mask_secret {
            entry["mask_secret"] = json!(secret);
        }
    }
    let histories = request.history.iter().map(|source| {
        let mut entry = masked.get(source).cloned().unwrap_or_else(|| plain(source));
        entry["name"] = format!("{}_history", entry["name"].as_str().unwrap_or_default()).into();
        entry["stored_as_scd_type"] = json!(2);
        entry["history_columns"] = json!({"start_time": "valid_from", "end_time": "valid_to"});
        entry
    });
    masked.values().cloned().chain(histories).collect()
}

async fn preflight(host: &Host, spec: &PipelineSpec) -> Result<v1::DiscoverPipelineResponse> {
    if host.sink.local_state().pipelines.contains_key(spec.name()) {
        let message = format!("pipeline {}: already exists", spec.name());
        return Err(Error::new(Code::InvalidArgument, message).with_hint("choose another name"));
    }
    discover_with_plan(host, spec).await
}

fn require_runnable(found: v1::DiscoverPipelineResponse) -> Result<()> {
    let has_target = found.routes.iter().any(|route| route.table.is_some());
    match found.routes.into_iter().find_map(|route| route.error) {
        Some(error) => Err(Error::from(&Failure::from(error))),
        None if has_target => Ok(()),
        None => Err(invalid("no table that can be mirrored is selected")),
    }
}

fn obstacle(error: &Error) -> MirrorObstacle {
    let failure = Failure::from(error);
    let sql = match failure.remedy {
        Some(StopRemedy::RunSql { sql }) => Some(sql),
        _ => None,
    };
    MirrorObstacle {
        code: failure.code,
        message: failure.message,
        hint: error.hint().filter(|_| sql.is_none()).map(str::to_owned),
        sql,
    }
}
