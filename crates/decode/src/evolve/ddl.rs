//! Which of the changes in schema change records a table follows.

use tidegate_change::Warning;
use tidegate_change::spec::{ChangeKind, ColumnChange, ResolvedSpec, SchemaEvolution, TableMode};

use super::announced::{Announced, Origin};
use super::{is_reserved, warnings};
use crate::findings::Findings;
use crate::names::same_name;

impl Findings {
    /// The spec after the column changes that the source announced; None if the table follows none of them.
    /// `latest_ms` is the commit time of the table's latest change.
    #[must_use]
    pub fn follow_ddl(&self, spec: &ResolvedSpec, latest_ms: Option<i64>) -> Option<ResolvedSpec> {
        if self.ddl.columns.is_empty() {
            return None;
        }
        Some(self.walk_ddl(spec, latest_ms).0).filter(|next| next != spec)
    }

    /// The renames that the batch's schema change records announce, in order, whether or not the table follows them.
    #[must_use]
    pub fn announced_renames(&self) -> Vec<(&str, &str)> {
        let mut all = Vec::from_iter(
            self.ddl
                .columns
                .iter()
                .filter(|own| self.may_own(&own.origin)),
        );
        all.sort_by_key(|own| own.time_ms);
        let changes = all.into_iter().map(|own| &own.change);
        changes
            .filter_map(|change| Some((change.name.as_str(), change.target()?)))
            .collect()
    }

    /// Whether the batch has a schema change record about this column, so that earlier events still have it.
    pub(super) fn announces(&self, name: &str) -> bool {
        let mut all = self.ddl.columns.iter();
        all.any(|own| same_name(&own.change.name, name))
    }

    /// Whether a record can be about this table.
    pub(super) fn may_own(&self, origin: &Origin) -> bool {
        let Origin::Named(name) = origin else {
            return true;
        };
        let matches = |table: &String| match name.strip_suffix('*') {
            Some(database) => table.starts_with(database),
            None => table == name,
        };
        self.tables.is_empty() || self.tables.iter().any(matches)
    }

    /// Applies what can be followed safely, and warns of the rest.
    pub(super) fn walk_ddl(
        &self,
        spec: &ResolvedSpec,
        latest_ms: Option<i64>,
    ) -> (ResolvedSpec, Vec<Warning>) {
        let all = self.ddl.columns.iter();
        let mut all: Vec<&Announced> = all.filter(|own| self.may_own(&own.origin)).collect();
        all.sort_by_key(|own| own.time_ms);
        let (mut next, mut found) = (spec.clone(), Vec::new());
        for (position, own) in all.iter().enumerate() {
            let Some(change) = pending(&next, &own.change) else {
                continue;
            };
            let later = all.get(position + 1..).unwrap_or_default();
            if change.kind == ChangeKind::Added && self.is_superseded(&next, own, later) {
                continue;
            }
            let (name, exists) = (&change.name, next.column(&change.name).is_some());
            let mut others = all.iter().enumerate();
            let is_reused = others.any(|(at, other)| {
                let is_concurrent = at > position || other.change.statement == change.statement;
                is_concurrent && introduces(&other.change, name)
            });
            let warning = if is_reused && change.kind != ChangeKind::Added {
                let is_predated = self
                    .order
                    .earliest_ms
                    .is_some_and(|row| own.time_ms.is_none_or(|ddl| row <= ddl));
                Some(warnings::name_reused(self.ddl.follows_rows || is_predated))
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
        is_unmasked: false,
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
