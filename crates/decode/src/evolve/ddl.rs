//! Debezium's schema change records: which of their column changes a table follows.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::Warning;
use tidegate_change::spec::{ChangeKind, ColumnChange, ResolvedSpec, SchemaEvolution, TableMode};

use super::{is_reserved, statement, warnings};
use crate::findings::{Findings, FoundAt};
use crate::names::same_name;
use crate::plan::DecodePlan;

/// A column change that the source announced.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Announced {
    change: ColumnChange,
    origin: Origin,
    time_ms: Option<i64>,
    at: FoundAt,
}

/// How the altered table relates to `source.table`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Origin {
    Only,
    /// The setting is a list or a pattern.
    OneOfSeveral,
    /// There is no such setting; this is the table's qualified name.
    Named(String),
}

/// The column changes of a schema change record, unless it belongs to another table.
pub(crate) fn announced(plan: &DecodePlan, line: &str, at: &FoundAt) -> Option<Vec<Announced>> {
    let record: Value = serde_json::from_str(line).ok()?;
    let mut levels = std::iter::successors(Some(&record), |value| wrapped(value));
    let (value, sql) = levels.find_map(|value| Some((value, value.get("ddl")?.as_str()?)))?;
    let source = value.get("source")?;
    let text = |name: &str| source.get(name)?.as_str().filter(|text| !text.is_empty());
    let (db, schema, table) = (text("db"), text("schema"), text("table")?);
    let origin = match &plan.change.filter {
        Some(filter) if !filter.matches(db, schema, table) => return None,
        Some(filter) if filter.single().is_some() => Origin::Only,
        Some(_) => Origin::OneOfSeveral,
        // A Kafka pipeline sends a schema change only to the tables of its source table.
        None if record.get("routed") == Some(&Value::Bool(true)) => Origin::Only,
        None => {
            let parts: Vec<&str> = db.into_iter().chain(schema).chain([table]).collect();
            Origin::Named(parts.join("."))
        }
    };
    // The log position; the time is left out if there is one, since it may differ between deliveries.
    let members = ["file", "pos", "scn", "commit_lsn"].map(|name| source.get(name));
    let time = source.get("ts_ms");
    let identity = serde_json::json!([sql, members, time.filter(|_| members == [None; 4])]);
    let digest = xxhash_rust::xxh3::xxh3_64(identity.to_string().as_bytes());
    let changes = statement::column_changes(sql).into_iter();
    let changes = changes.map(|change| Announced {
        change: ColumnChange {
            statement: Some(format!("{digest:016x}")),
            ..change
        },
        origin: origin.clone(),
        time_ms: time.and_then(Value::as_i64),
        at: at.clone(),
    });
    Some(changes.collect())
}

/// The value of a dumped record, or the payload next to a schema.
fn wrapped(outer: &Value) -> Option<&Value> {
    outer.get("value").or_else(|| outer.get("payload"))
}

impl Findings {
    /// The spec after the column changes that the source announced; None if the table follows none of them.
    /// `latest_ms` is the commit time of the table's latest change.
    #[must_use]
    pub fn follow_ddl(&self, spec: &ResolvedSpec, latest_ms: Option<i64>) -> Option<ResolvedSpec> {
        if self.announced.is_empty() {
            return None;
        }
        Some(self.walk_ddl(spec, latest_ms).0).filter(|next| next != spec)
    }

    /// Whether the batch has a schema change record about this column, so that earlier events still have it.
    pub(super) fn announces(&self, name: &str) -> bool {
        let mut all = self.announced.iter();
        all.any(|own| same_name(&own.change.name, name))
    }

    /// Applies what can be followed safely, and warns of the rest.
    pub(super) fn walk_ddl(
        &self,
        spec: &ResolvedSpec,
        latest_ms: Option<i64>,
    ) -> (ResolvedSpec, Vec<Warning>) {
        let is_own = |own: &&Announced| match &own.origin {
            Origin::Named(name) => self.tables.is_empty() || self.tables.contains(name),
            Origin::Only | Origin::OneOfSeveral => true,
        };
        let mut all: Vec<&Announced> = self.announced.iter().filter(is_own).collect();
        all.sort_by_key(|own| own.time_ms);
        let (mut next, mut found) = (spec.clone(), Vec::new());
        for (position, own) in all.iter().enumerate() {
            let Some(change) = pending(&next, &own.change) else {
                continue;
            };
            let (name, exists) = (&change.name, next.column(&change.name).is_some());
            let mut others = all.iter().enumerate();
            let is_reused = others.any(|(at, other)| {
                let is_concurrent = at > position || other.change.statement == change.statement;
                is_concurrent && introduces(&other.change, name)
            });
            let warning = if is_reused && change.kind != ChangeKind::Added {
                Some(warnings::name_reused())
            } else if let Some(reason) = self.obstacle(&next, own, &change, latest_ms) {
                Some(warnings::not_applied(&next, &change, reason))
            } else {
                let refused = next.change_column(change.clone()).err();
                refused.map(|error| warnings::refused(&change, &error))
            };
            let warning = warning.filter(|_| exists || change.kind == ChangeKind::Added);
            found.extend(warning.map(|warning| warning.in_column(name).at(own.at.to_string())));
        }
        (next, found)
    }

    /// Why a change is left to the operator.
    fn obstacle(
        &self,
        resolved: &ResolvedSpec,
        own: &Announced,
        change: &ColumnChange,
        latest_ms: Option<i64>,
    ) -> Option<&'static str> {
        let spec = &resolved.spec;
        let since = |name: &str| resolved.column(name).map(|own| own.since);
        let (old, new) = (since(&change.name), change.target().and_then(since));
        let is_drop = change.kind == ChangeKind::Dropped;
        let is_mapped = |(from, to): (&String, &String)| {
            let names = [Some(change.name.as_str()), change.target()];
            let mut names = names.into_iter().flatten();
            names.any(|name| same_name(from, name) || same_name(to, name))
        };
        Some(match &own.origin {
            Origin::OneOfSeveral => "source.table selects several tables",
            Origin::Named(name) if !self.tables.contains(name) => {
                "without source.table the record may belong to another table"
            }
            _ if spec.schema_evolution == SchemaEvolution::None => "schema_evolution is none",
            _ if spec.source.columns.iter().any(is_mapped) => "source.columns maps it",
            _ if change.target().is_some_and(|to| is_reserved(resolved, to)) => {
                "the new name is reserved"
            }
            _ if is_drop && (spec.keeps_history() || spec.mode == TableMode::Append) => {
                "the table keeps history"
            }
            // The source may have added the name again since.
            _ if is_drop && own.time_ms < latest_ms => "the table already has later changes",
            _ if new.is_some() && new <= old => "the table has had both columns from the start",
            _ => return None,
        })
    }
}

/// The change in the table's spelling, unless the table has it already.
fn pending(spec: &ResolvedSpec, change: &ColumnChange) -> Option<ColumnChange> {
    let is_added = change.kind == ChangeKind::Added;
    let is_recorded = spec.column_changes.iter().any(|own| {
        own.statement == change.statement
            && same_name(&own.name, &change.name)
            && (own.kind == ChangeKind::Added) == is_added
    });
    let mut former = spec.former_names();
    let is_gone =
        spec.is_dropped(&change.name) || former.any(|(old, _)| same_name(old, &change.name));
    if is_recorded || is_gone != is_added {
        return None;
    }
    let spelling = |name: &str| {
        let known = spec.find_column(name);
        known.map_or(name, |own| &own.column.name).to_owned()
    };
    Some(ColumnChange {
        name: spelling(&change.name),
        kind: match change.target() {
            Some(to) => ChangeKind::Renamed(spelling(to)),
            None => change.kind.clone(),
        },
        statement: change.statement.clone(),
    })
}

/// Whether a change gives a column this name.
fn introduces(change: &ColumnChange, name: &str) -> bool {
    let added = (change.kind == ChangeKind::Added).then_some(change.name.as_str());
    let new = added.or_else(|| change.target());
    new.is_some_and(|new| same_name(new, name))
}
