//! What DDL about a source table as a whole does to the table's rows.

use serde_json::Value;
use tidegate_change::spec::{OnTruncate, ResolvedSpec, SOURCE_TABLE, TableMode};
use tidegate_change::{Code, Error, Result, Warning, WarningCode};

use super::announced::{AnnouncedTable, Origin};
use super::memory::DdlMemory;
use super::shape::is_same_table;
use super::statement::TableChange;
use super::warnings;
use crate::findings::Findings;
use crate::names::same_name;

/// The result of a batch's DDL about its source tables.
#[derive(Debug, Default)]
pub struct TableEffects {
    /// Sequences of truncates, each after its source table if the table's key has that.
    pub truncates: Vec<(Option<String>, Value)>,
    /// What the table did not follow, each with its source table, and its sequence if that is known.
    pub warnings: Vec<(Warning, String, Option<Value>)>,
}

impl AnnouncedTable {
    /// Whether it is about this table, or about its database.
    fn covers(&self, name: &str) -> bool {
        match self.name.strip_suffix('*') {
            Some(database) => name.starts_with(database),
            None => is_same_table(&self.name, name),
        }
    }
}

/// Whether a table is the copy that an online migration of another has filled: that of gh-ost, pt-online-schema-change,
/// Spirit, LHM, OnlineSchemaChange, Vitess or Alibaba's DMS. The tools shorten long names.
fn is_shadow(name: &str, qualified: &str) -> bool {
    let name = name.to_lowercase();
    let table = qualified
        .rsplit('.')
        .next()
        .unwrap_or(qualified)
        .to_lowercase();
    let is_marked = ["_gho", "_ogt", "_new", "_vrepl"]
        .iter()
        .any(|end| name.ends_with(end));
    ["lhmn_", "__osc_new_", "_vt_"]
        .iter()
        .any(|start| name.starts_with(start))
        || (name.starts_with('_') && (is_marked || name.len() == 64))
        || (name.starts_with("tp_") && name.ends_with(&format!("_ogt_{table}")))
}

impl Findings {
    /// Turns a drop or rename into a truncate once a new table is created under the name.
    ///
    /// A drop alone keeps the rows, and so does an online migration, which renames a filled copy to the name. The truncate
    /// has the position of the drop, so a `CREATE TABLE IF NOT EXISTS` that did nothing cannot remove later rows.
    pub(super) fn follow_names(&mut self, vacated: &mut Vec<AnnouncedTable>) {
        let mut all = std::mem::take(&mut self.ddl.tables);
        all.sort_by_key(|own| own.time_ms);
        for mut own in all {
            match own.change {
                TableChange::Dropped | TableChange::Renamed if self.may_own(&own.origin) => {
                    vacated.retain(|known| known.name != own.name);
                    vacated.push(own.clone());
                }
                TableChange::RenamedTo => {
                    let end = vacated.iter().rfind(|known| known.covers(&own.name));
                    if end.is_some_and(|end| !same_name(&end.other, &own.other))
                        && !is_shadow(&own.other, &own.name)
                    {
                        own.change = TableChange::Replaced;
                    }
                    vacated.retain(|known| !known.covers(&own.name));
                }
                TableChange::Created => {
                    let end = vacated.iter().rfind(|known| known.covers(&own.name));
                    if let Some(end) = end.cloned() {
                        // The other tables of a dropped database may return too.
                        if own.origin == Origin::Only || end.name == own.name {
                            vacated.retain(|known| *known != end);
                            self.ddl.tables.retain(|known| *known != end);
                        }
                        self.ddl.tables.push(AnnouncedTable {
                            change: TableChange::Truncated,
                            sequence: end.sequence,
                            time_ms: end.time_ms,
                            ..own
                        });
                    }
                    continue;
                }
                _ => {}
            }
            self.ddl.tables.push(own);
        }
    }

    /// Decides the batch's DDL about whole tables. `memory` already has the batch's source tables.
    ///
    /// # Errors
    /// `TRUNCATE_REFUSED` under `on_truncate: fail`.
    pub fn table_effects(
        &self,
        resolved: &ResolvedSpec,
        memory: &DdlMemory,
    ) -> Result<TableEffects> {
        let (spec, sources) = (&resolved.spec, &memory.shape.tables);
        let is_merged = spec.keys.iter().any(|key| key == SOURCE_TABLE);
        let mut effects = TableEffects::default();
        for own in self
            .ddl
            .tables
            .iter()
            .filter(|own| self.may_own(&own.origin))
        {
            // Without a known source, a name may be another table's, or differ from it in case.
            let is_certain = match &own.origin {
                _ if own.name.is_empty() => false,
                Origin::Named(_) if sources.is_empty() => false,
                _ if sources.is_empty() || sources.iter().any(|name| own.covers(name)) => true,
                // Its rows may be older than the memory, or may still arrive.
                Origin::OneOfSeveral => is_merged,
                Origin::Only => false,
                Origin::Named(_) => continue,
            };
            let is_truncate = own.change == TableChange::Truncated;
            let keeps_rows = spec.truncate_policy() == OnTruncate::Ignore;
            // A truncate would also remove the rows of the other sources.
            let is_alone = is_merged || own.origin != Origin::OneOfSeveral;
            let sequence = own.sequence.as_ref();
            match sequence.filter(|_| is_truncate && is_certain && is_alone) {
                _ if is_truncate && keeps_rows => {}
                Some(_) if spec.truncate_policy() == OnTruncate::Fail => {
                    return Err(truncate_refused(resolved, own));
                }
                // Without a type of sequence, there has been no row.
                Some(_) if resolved.sequence_type.is_none() => {}
                Some(sequence) => {
                    let source = is_merged.then(|| own.name.clone());
                    effects.truncates.push((source, sequence.clone()));
                }
                None if is_truncate && self.ddl.has_truncates => {}
                None => {
                    let is_damage = is_certain
                        && !(keeps_rows
                            && matches!(
                                own.change,
                                TableChange::Partitions | TableChange::Replaced
                            ));
                    let warning = warnings::table_changed(own.change, is_damage, sequence, spec);
                    let warning = warning.map(|mut warning| {
                        let is_event = warning.is(WarningCode::RowsRemain);
                        warning.subject = is_event.then(|| own.statement.clone());
                        warning.at(own.at.to_string())
                    });
                    let dated =
                        warning.map(|warning| (warning, own.name.clone(), sequence.cloned()));
                    effects.warnings.extend(dated);
                }
            }
        }
        Ok(effects)
    }
}

fn truncate_refused(resolved: &ResolvedSpec, own: &AnnouncedTable) -> Error {
    let message = format!(
        "table {}: {}: the source table was truncated, or dropped and created again",
        resolved.spec.name, own.at
    );
    let policies = match resolved.spec.mode {
        TableMode::Append => "ignore",
        _ => "apply or ignore",
    };
    Error::new(Code::TruncateRefused, message).with_hint(format!(
        "set on_truncate: {policies} and apply the batch again"
    ))
}
