//! Predicts the effects of this release's defaults from stored specs, pipeline files and warnings. Pure.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::Value;
use tidegate_change::quoting::{shell_word, suggested_name};
use tidegate_change::spec::{OnTruncate, SourceFormat, TableMode, Ties};
use tidegate_change::{Warning, WarningCode};
use tidegate_client::v1;
use tidegate_server::TableDescription;

use super::readers;
use super::warning_rules::{self, KeepStep};

const STRICT_HIDING: &str = "hiddenColumns.strict";

/// The kinds of findings, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum UpgradeEffect {
    Unchecked,
    Refuses,
    Stops,
    Rewrites,
    Changes,
    WrongRows,
}

impl UpgradeEffect {
    pub(super) fn heading(self) -> &'static str {
        match self {
            Self::Unchecked => "Could not be checked",
            Self::Refuses => "Will be refused",
            Self::Stops => "Will stop when the cause occurs again",
            Self::Rewrites => "Will be rewritten",
            Self::Changes => "Will behave differently",
            Self::WrongRows => "May have wrong rows, which the upgrade does not repair",
        }
    }
}

/// One effect of the upgrade.
#[derive(Debug, Serialize)]
pub(super) struct UpgradeFinding {
    pub(super) effect: UpgradeEffect,
    pub(super) subject: String,
    pub(super) message: String,
    /// The views and streams that read what changes.
    pub(super) readers: Vec<String>,
    /// The steps that keep today's behavior: those for the earlier release, and those that only this one accepts.
    pub(super) before: Vec<String>,
    pub(super) after: Vec<String>,
    /// The pipelines that must not run before the steps of `after`.
    pub(super) pause: BTreeSet<String>,
    pub(super) repair: Vec<String>,
}

impl UpgradeFinding {
    pub(super) fn new(effect: UpgradeEffect, subject: String, message: &str) -> Self {
        Self {
            effect,
            subject,
            message: message.to_owned(),
            readers: Vec::new(),
            before: Vec::new(),
            after: Vec::new(),
            pause: BTreeSet::new(),
            repair: Vec::new(),
        }
    }

    pub(super) fn before(mut self, step: &str) -> Self {
        self.before.push(step.to_owned());
        self
    }
}

/// A pipeline's status, and its file without secrets.
pub(super) struct StoredPipeline {
    pub(super) status: v1::Pipeline,
    pub(super) file: Value,
}

impl StoredPipeline {
    fn reads_flat_topics(&self) -> bool {
        let source = &self.file["source"];
        source["kafka"].is_object() && source["format"] == "flat"
    }

    /// Whether an entry with a `transform` can apply to the table. One without a name, or with a template, can apply to any.
    fn may_transform(&self, table: &str) -> bool {
        let entries = self.file["tables"].as_array().into_iter().flatten();
        entries.chain([&self.file["defaults"]]).any(|entry| {
            entry["transform"].is_string()
                && entry["name"]
                    .as_str()
                    .is_none_or(|name| name == table || name.contains('{'))
        })
    }
}

/// One table, among all tables and pipelines.
struct TableSurvey<'a> {
    table: &'a TableDescription,
    tables: &'a [TableDescription],
    pipelines: &'a [StoredPipeline],
}

pub(super) fn of_lake(
    tables: &[TableDescription],
    pipelines: &[StoredPipeline],
) -> Vec<UpgradeFinding> {
    let mut found = Vec::from_iter(pipelines.iter().flat_map(of_pipeline));
    let message = "of two events with one key and sequence, the later one wins, instead of the one with the greater values";
    let mut ties = UpgradeFinding::new(
        UpgradeEffect::Changes,
        "tables with `sequence_by`".to_owned(),
        message,
    );

    for table in tables {
        let survey = TableSurvey {
            table,
            tables,
            pipelines,
        };
        found.extend(survey.of_spec());
        found.extend(
            table
                .warnings
                .iter()
                .flat_map(|lasting| survey.of_warning(&lasting.warning)),
        );

        let spec = &table.spec.spec;
        if spec.ties.is_none() && spec.ties() == Ties::LaterBatch && spec.follows_changes() {
            survey.keep_after(
                &mut ties,
                survey.set_property("tidegate.ties", "greatest_value"),
            );
            // With that setting a tombstone cannot be ordered, so it would stop the table.
            if survey.writers().any(StoredPipeline::reads_flat_topics) {
                survey.keep_after(&mut ties, survey.acknowledge("TOMBSTONE_SKIPPED"));
            }
        }
    }

    found.extend((!ties.after.is_empty()).then_some(ties));
    // A table stores several warnings of one code, each with its own position.
    let mut seen = BTreeSet::new();
    found.retain(|finding| seen.insert((finding.subject.clone(), finding.message.clone())));
    found
}

fn of_pipeline(pipeline: &StoredPipeline) -> Vec<UpgradeFinding> {
    let StoredPipeline { status, file } = pipeline;
    let finding =
        |effect, message| UpgradeFinding::new(effect, format!("pipeline {}", status.name), message);
    let source = &file["source"];
    let mut found = Vec::new();

    if (source["postgres"].is_object() || source["mysql"].is_object())
        && file["verify"]["repair"].is_null()
    {
        let message = "verification repairs its tables, which undoes your own edits and stops a flow that accepts only \
                       inserts; a table with extra rows halts first";
        found.push(
            finding(UpgradeEffect::Changes, message)
                .before("set `verify: {repair: false}` in its file, and store or run that"),
        );
    }
    if pipeline.reads_flat_topics() {
        let message = "a tombstone deletes its key, instead of being skipped; one that cannot be applied stops its table";
        found.push(
            finding(UpgradeEffect::Changes, message)
                .before("if its tombstones are not deletes, filter them out at the source"),
        );
    }
    if status
        .warnings
        .iter()
        .any(|warning| warning.code == "UNVERIFIED_SERVER_KEY")
    {
        let message = "its login no longer trusts the key that MySQL sends without TLS";
        found.push(
            finding(UpgradeEffect::Refuses, message)
                .before("use TLS, or add `get-server-public-key=1` to its URL"),
        );
    }
    found
}

impl TableSurvey<'_> {
    fn finding(
        &self,
        effect: UpgradeEffect,
        column: Option<&str>,
        message: &str,
    ) -> UpgradeFinding {
        let column = column
            .map(|name| format!(", column {name}"))
            .unwrap_or_default();
        UpgradeFinding::new(
            effect,
            format!("table {}{column}", self.table.name),
            message,
        )
    }

    fn of_spec(&self) -> Vec<UpgradeFinding> {
        let resolved = &self.table.spec;
        let spec = &resolved.spec;
        let mut found = Vec::new();

        for name in spec.sequence_by.iter().flat_map(|by| by.names()) {
            let is_text = resolved
                .find_column(name)
                .is_some_and(|known| known.column.type_name == "string");
            if is_text && !spec.declares(name) {
                let message = "this sequence compares as a number or a time once its text does not sort, and the watermark and \
                               the bounds of row versions then get that type";
                let mut finding = self.finding(UpgradeEffect::Rewrites, Some(name), message);
                let bounds = ["__START_AT", "__END_AT", "deleted_at"];
                if spec.is_soft_delete()
                    || resolved
                        .layout()
                        .is_ok_and(|layout| layout.history.is_some())
                {
                    finding.readers = self.readers(&bounds);
                }
                found.push(
                    finding.before(
                        "list the table's columns under `schema`, this one as `string`, with `table alter`",
                    ),
                );
            }
        }

        if spec.hides_columns() && !spec.properties.contains_key(STRICT_HIDING) {
            let message = "a new column that may be a renamed hidden one stops the table, instead of being stored in clear text";
            found.push(
                self.finding(UpgradeEffect::Stops, None, message)
                    .before(&self.set_property(STRICT_HIDING, "false")),
            );
        }
        found
    }

    fn of_warning(&self, warning: &Warning) -> Vec<UpgradeFinding> {
        let spec = &self.table.spec.spec;
        let column = warning.column.as_deref();
        let is_fixed = column.is_some_and(|name| {
            let mut fixed = spec.keys.iter().chain(&spec.partition_by);
            fixed.any(|fixed| fixed == name) || self.table.spec.find_column(name).is_none()
        });
        let table = warning_rules::TableTraits {
            is_mirrored: spec.source.format == SourceFormat::Postgres,
            keeps_rows: spec.mode == TableMode::Append
                || spec.on_truncate == Some(OnTruncate::Ignore),
            is_fixed_column: is_fixed,
        };
        let mut found = Vec::new();

        if let Some((effect, message, step)) = warning_rules::prediction(&warning.code, table) {
            let mut finding =
                self.finding(effect, column, &format!("{message} ({})", warning.code));
            if warning.is(WarningCode::NumericAsString) {
                finding.readers = self.readers(column.as_slice());
            }
            match step {
                KeepStep::Acknowledge => finding.before.push(self.acknowledge(&warning.code)),
                KeepStep::Advice(text) => finding.before.push(self.with_names(text)),
                KeepStep::Accept(code) => {
                    self.keep_after(&mut finding, self.acknowledge(code.as_str()));
                }
                KeepStep::Set(field, value) => self.keep_after(
                    &mut finding,
                    self.set_property(&format!("tidegate.{field}"), value),
                ),
                KeepStep::AllowNull => {
                    let clause = format!(
                        "ALTER COLUMN {} DROP NOT NULL",
                        suggested_name(column.unwrap_or("COLUMN"))
                    );
                    self.keep_after(&mut finding, self.alter(&clause));
                }
            }
            found.push(finding);
        }

        let name = &self.table.name;
        if warning.is(WarningCode::NumericAsString)
            && self.writers().any(|writer| writer.may_transform(name))
        {
            let message = "a `transform` reads its numbers as decimals, so what it computes from them can differ between old and new rows";
            let mut finding = self.finding(UpgradeEffect::Changes, None, message);
            finding.readers = self.readers(&[]);
            let recopy = "tidegate pipeline recopy {pipeline} --table {table}";
            finding.repair.push(self.with_names(recopy));
            found.push(finding.before(&self.acknowledge(&warning.code)));
        }

        if let Some((damage, repair)) = warning_rules::damage(&warning.code, table) {
            let mut finding = self.finding(
                UpgradeEffect::WrongRows,
                column,
                &format!("{damage} ({})", warning.code),
            );
            finding.repair.push(self.with_names(repair));
            if table.is_mirrored {
                // A repair writes updates, at which a flow that accepts only inserts stops.
                finding.readers = self.readers(&[]);
            }
            found.push(finding);
        }
        found
    }

    fn writers(&self) -> impl Iterator<Item = &StoredPipeline> {
        self.pipelines.iter().filter(|pipeline| {
            let mut targets = pipeline.status.tables.iter();
            targets.any(|target| target.table == self.table.name)
        })
    }

    fn keep_after(&self, finding: &mut UpgradeFinding, step: String) {
        finding.after.push(step);
        let writers = self.writers().map(|writer| writer.status.name.clone());
        finding.pause.extend(writers);
    }

    /// Fills `{table}` and `{pipeline}` in a command.
    fn with_names(&self, step: &str) -> String {
        let writer = self.writers().next();
        let pipeline = writer.map_or("PIPELINE", |writer| &writer.status.name);
        step.replace("{pipeline}", &shell_word(pipeline))
            .replace("{table}", &shell_word(&self.table.name))
    }

    fn acknowledge(&self, code: &str) -> String {
        self.with_names("tidegate table acknowledge {table} --code ") + code
    }

    fn set_property(&self, key: &str, value: &str) -> String {
        self.alter(&format!("SET TBLPROPERTIES (\"{key}\" = \"{value}\")"))
    }

    fn alter(&self, clause: &str) -> String {
        let table = Vec::from_iter(self.table.name.split('.').map(suggested_name)).join(".");
        format!(
            "tidegate sql {}",
            shell_word(&format!("ALTER TABLE {table} {clause}"))
        )
    }

    fn readers(&self, columns: &[&str]) -> Vec<String> {
        readers::of_columns(self.tables, &self.table.name, columns)
    }
}
