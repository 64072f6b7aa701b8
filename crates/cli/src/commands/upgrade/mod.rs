//! `tidegate upgrade --check`: what this release will do to the tables, pipelines and settings of an earlier one.
//!
//! This file reads them and prints the result. `findings` decides, and `warning_rules` has what each stored warning predicts.

mod findings;
mod readers;
mod warning_rules;

use std::collections::BTreeSet;

use clap::Args;
use serde_json::json;
use tidegate_change::quoting::printable;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::access::Caller;
use tidegate_query::output::OutputFormat;
use tidegate_server::{Config, PROTOCOL_MIN, TableDescription};

use self::findings::{StoredPipeline, UpgradeEffect, UpgradeFinding};
use super::{pipeline, serve};
use crate::context::Context;
use crate::render;

/// Arguments of `upgrade`.
#[derive(Debug, Args)]
pub(crate) struct UpgradeArguments {
    /// Only report. The upgrade itself is to start this binary.
    #[arg(long, required = true)]
    check: bool,
}

pub(crate) async fn run(context: &Context, _: UpgradeArguments) -> Result<()> {
    let mut found = settings(context).await?;

    let listings = context.backend().list_tables().await?;
    if listings.is_empty() && context.cluster().is_none() {
        let message = format!("{}: found no tables to check", context.local.display());
        return Err(Error::new(Code::NotFound, message)
            .with_hint("name the data directory with --local, or a running node with --endpoint; a cluster needs the latter"));
    }
    let mut tables = Vec::new();
    for listed in listings {
        match describe(context, &listed.name).await {
            Ok(table) => tables.push(table),
            Err(error) => found.push(unread(format!("table {}", listed.name), &error)),
        }
    }

    let mut pipelines = Vec::new();
    for status in pipeline::list(context).await? {
        let file = pipeline::definition(context, &status.name)
            .await
            .and_then(|json| {
                serde_json::from_str(&json)
                    .map_err(|e| Error::corrupt("invalid stored pipeline file").with_source(e))
            });
        let file = file.unwrap_or_else(|error| {
            found.push(unread(format!("pipeline {}", status.name), &error));
            json!({})
        });
        pipelines.push(StoredPipeline { status, file });
    }

    found.extend(findings::of_lake(&tables, &pipelines));
    found.sort_by_key(|finding| finding.effect);
    let pause = BTreeSet::from_iter(found.iter().flat_map(|finding| &finding.pause));
    if context.format == OutputFormat::Table {
        render::text(context, &report(&found, &pause))?;
    } else {
        render::object(context, &json!({"pause": pause, "findings": found}))?;
    }

    context.say(&format!(
        "tables: {}, pipelines: {}; acknowledged warnings and your own programs are not covered, so read the changelog too",
        tables.len(),
        pipelines.len()
    ));
    if context.cluster().is_none() {
        context.say("the pipelines that a node stores are checked only with --endpoint");
    }
    if context.config.is_none() {
        context
            .say("to check a node's settings too, pass its file with --config, in its environment");
    }
    Ok(())
}

/// The backend's description of a local table would store a measurement of its size.
async fn describe(context: &Context, name: &str) -> Result<TableDescription> {
    if context.cluster().is_some() {
        return context.backend().describe_table(name).await;
    }
    let reader = context.reader()?;
    let mut table = reader.describe(name).await?;
    table.lineage = reader
        .upstream(name, &Caller::unrestricted(), &|_, _| Ok(None))
        .await?;
    Ok(table)
}

fn unread(subject: String, error: &Error) -> UpgradeFinding {
    UpgradeFinding::new(UpgradeEffect::Unchecked, subject, &error.to_string())
}

async fn settings(context: &Context) -> Result<Vec<UpgradeFinding>> {
    let mut found = Vec::new();
    if let Some(client) = context.cluster()
        && client.cluster_status().await?.protocol < PROTOCOL_MIN
    {
        let message = "a node of this release cannot join it yet";
        found.push(
            UpgradeFinding::new(UpgradeEffect::Refuses, "the cluster".to_owned(), message).before(
                "run `tidegate cluster upgrade` on 0.7.0, or stop all nodes for the upgrade",
            ),
        );
    }

    let Some(path) = &context.config else {
        return Ok(found);
    };
    let subject = format!("the settings in {}", path.display());
    let loaded = serve::load(context, serve::NodeOptions::default());
    let finding = |effect, message: &str| UpgradeFinding::new(effect, subject.clone(), message);
    match loaded.and_then(|config| Ok((serve::check_variables(&config)?, config))) {
        Err(error) => {
            let step = error.hint().unwrap_or("correct the setting");
            found.push(finding(UpgradeEffect::Refuses, &error.to_string()).before(step));
        }
        Ok((ignored, config)) => {
            if config.auth == Config::default().auth && !config.insecure_dev {
                let message = "the node has no `auth`, so it admits only its own user and root";
                let step = "set `auth: {anonymous_roles: [admin]}` when you install the new binary";
                found.push(finding(UpgradeEffect::Refuses, message).before(step));
            }
            let step = "give them the names that the changelog lists";
            found.extend(
                ignored.map(|notice| finding(UpgradeEffect::Changes, &notice).before(step)),
            );
        }
    }
    Ok(found)
}

fn report(found: &[UpgradeFinding], pause: &BTreeSet<&String>) -> String {
    if found.is_empty() {
        return "Nothing that is stored will be rewritten, stopped or refused.\n".to_owned();
    }

    let mut lines = Vec::new();
    for group in found.chunk_by(|left, right| left.effect == right.effect) {
        lines.push(format!("{}:", group[0].effect.heading()));
        for finding in group {
            lines.push(format!("  {}: {}", finding.subject, finding.message));
            if !finding.readers.is_empty() {
                lines.push(format!("    read by: {}", finding.readers.join(", ")));
            }
            let steps = [
                ("to keep, before", &finding.before),
                ("to keep, after", &finding.after),
                ("repair", &finding.repair),
            ];
            for (label, steps) in steps {
                lines.extend(steps.iter().map(|step| format!("    {label}: {step}")));
            }
        }
        lines.push(String::new());
    }

    lines.push("Take the steps \"before\" with the earlier release, and those \"after\" and the repairs once the upgrade is complete.".to_owned());
    if !pause.is_empty() {
        lines.push(
            "If you take a step \"after\", pause these pipelines first, and resume them after it:"
                .to_owned(),
        );
        lines.extend(
            pause
                .iter()
                .map(|name| format!("  tidegate pipeline pause {name}")),
        );
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}
