//! `tidegate upgrade --check`: whether this release accepts the protocol, settings and tables of an earlier one.

use clap::Args;
use serde::Serialize;
use serde_json::json;
use tidegate_change::quoting::printable;
use tidegate_change::{Code, Error, Result};
use tidegate_query::output::OutputFormat;
use tidegate_server::PROTOCOL_MIN;

use super::serve;
use crate::context::Context;
use crate::render;

/// Arguments of `upgrade`.
#[derive(Debug, Args)]
pub(crate) struct UpgradeArguments {
    /// Only report. The upgrade itself is to start this binary.
    #[arg(long, required = true)]
    check: bool,
}

/// The kinds of findings, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum UpgradeEffect {
    Unchecked,
    Refuses,
    Changes,
}

impl UpgradeEffect {
    fn heading(self) -> &'static str {
        match self {
            Self::Unchecked => "Could not be checked",
            Self::Refuses => "Will be refused",
            Self::Changes => "Will behave differently",
        }
    }
}

/// One effect of the upgrade.
#[derive(Debug, Serialize)]
struct UpgradeFinding {
    effect: UpgradeEffect,
    subject: String,
    message: String,
    /// The steps to take before the upgrade.
    before: Vec<String>,
}

pub(crate) async fn run(context: &Context, _: UpgradeArguments) -> Result<()> {
    let mut found = Vec::from_iter(check_protocol(context).await?);
    found.extend(check_settings(context));

    let listings = context.backend().list_tables().await?;
    if listings.is_empty() && context.cluster().is_none() {
        let message = format!("{}: found no tables to check", context.local.display());
        return Err(Error::new(Code::NotFound, message)
            .with_hint("name the data directory with --local, or a running node with --endpoint; a cluster needs the latter"));
    }
    for listed in &listings {
        if let Err(error) = open_table(context, &listed.name).await {
            found.push(UpgradeFinding {
                effect: UpgradeEffect::Unchecked,
                subject: format!("table {}", listed.name),
                message: error.to_string(),
                before: Vec::from_iter(error.hint().map(str::to_owned)),
            });
        }
    }

    found.sort_by_key(|finding| finding.effect);
    if context.format == OutputFormat::Table {
        render::text(context, &report(&found))?;
    } else {
        render::object(context, &json!({"findings": found}))?;
    }

    context.say(&format!(
        "tables: {}; changes of behavior are not covered, so read the changelog too",
        listings.len()
    ));
    context.say("from 0.7.0 or earlier, first run `upgrade --check` of 0.8.0");
    if context.config.is_none() {
        context
            .say("to check a node's settings too, pass its file with --config, in its environment");
    }
    Ok(())
}

/// The backend's description of a local table would store a measurement of its size.
async fn open_table(context: &Context, name: &str) -> Result<()> {
    if context.cluster().is_some() {
        context.backend().describe_table(name).await?;
    } else {
        context.reader()?.describe(name).await?;
    }
    Ok(())
}

async fn check_protocol(context: &Context) -> Result<Option<UpgradeFinding>> {
    let Some(client) = context.cluster() else {
        return Ok(None);
    };
    let active = client.cluster_status().await?.protocol;

    let step = "run `tidegate cluster upgrade` on 0.8.0, or stop all nodes for the upgrade";
    Ok((active < PROTOCOL_MIN).then(|| UpgradeFinding {
        effect: UpgradeEffect::Refuses,
        subject: "the cluster".to_owned(),
        message: format!(
            "it runs protocol {active}, and a node of this release needs {PROTOCOL_MIN} to join it"
        ),
        before: vec![step.to_owned()],
    }))
}

fn check_settings(context: &Context) -> Option<UpgradeFinding> {
    let path = context.config.as_ref()?;
    let finding = |effect, message, step: &str| UpgradeFinding {
        effect,
        subject: format!("the settings in {}", path.display()),
        message,
        before: vec![step.to_owned()],
    };

    let loaded = serve::load(context, serve::NodeOptions::default());
    match loaded.and_then(|config| serve::check_variables(&config)) {
        Err(error) => {
            let step = error.hint().unwrap_or("correct the setting");
            Some(finding(UpgradeEffect::Refuses, error.to_string(), step))
        }
        Ok(ignored) => {
            let step = "give them the names that the changelog lists";
            ignored.map(|notice| finding(UpgradeEffect::Changes, notice, step))
        }
    }
}

fn report(found: &[UpgradeFinding]) -> String {
    if found.is_empty() {
        return "Nothing that was checked will be refused.\n".to_owned();
    }

    let mut lines = Vec::new();
    for group in found.chunk_by(|left, right| left.effect == right.effect) {
        lines.push(format!("{}:", group[0].effect.heading()));
        for finding in group {
            lines.push(format!("  {}: {}", finding.subject, finding.message));
            let steps = finding.before.iter();
            lines.extend(steps.map(|step| format!("    before the upgrade: {step}")));
        }
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}
