//! The table of a flow: AUTO CDC's clauses as a table spec.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::Schema;
use futures::FutureExt;
use serde_json::{Value, json};
use tidegate_change::spec::{ResolvedSpec, alter};
use tidegate_change::{Result, TableSpec};
use tidegate_delta::cdc::{CHANGE_TYPE, change_type};

use crate::ddl::{columns_of, find_column, parse_spec};
use crate::engine::Context;
use crate::error::{invalid, unsupported};
use crate::session::exists;
use crate::sources::FEED_COLUMNS;
use crate::syntax::Fragment;
use crate::syntax::statement::{Choice, Flow, FlowKind, TableDefinition};

/// The engine adds these to an SCD type 2 table; Databricks has them declared.
const HISTORY_COLUMNS: [&str; 2] = ["__START_AT", "__END_AT"];

/// The names of the feed's columns are reserved in the target, so its events call them `source_change_type` and so on.
fn event_name(column: &str) -> String {
    match FEED_COLUMNS
        .iter()
        .find(|own| own.eq_ignore_ascii_case(column))
    {
        Some(own) => format!("source{own}"),
        None => column.to_owned(),
    }
}

/// The events of a flow: their query and columns.
pub(super) struct Events {
    pub(super) query: Fragment,
    /// Properties that the flow stores in its target.
    pub(super) properties: BTreeMap<String, String>,
    columns: Schema,
    feed_columns: Vec<String>,
}

impl Events {
    /// `source` holds the columns of the flow's own query.
    pub(super) fn of(flow: &Flow, source: &Schema) -> Result<Self> {
        let feed: Vec<_> = FEED_COLUMNS
            .into_iter()
            .filter(|name| find_column(source, name).is_ok())
            .collect();
        let mut query = flow.query.clone();
        if !feed.is_empty() {
            let renamed: Vec<_> = feed
                .iter()
                .map(|name| format!("{name} AS {}", event_name(name)))
                .collect();
            // Both images of an update have the same sequence, so the old one could win the tie.
            let drops_preimages =
                feed.contains(&CHANGE_TYPE) && matches!(flow.kind, FlowKind::Changes);
            let end = if drops_preimages {
                format!(
                    ") WHERE {CHANGE_TYPE} IS DISTINCT FROM '{}'",
                    change_type::UPDATE_PREIMAGE
                )
            } else {
                ")".to_owned()
            };
            query = query.between(
                &format!(
                    "SELECT * EXCEPT ({}), {} FROM (",
                    feed.join(", "),
                    renamed.join(", ")
                ),
                &end,
            )?;
        }
        let fields = source
            .fields()
            .iter()
            .map(|field| Arc::new(field.as_ref().clone().with_name(event_name(field.name()))));
        Ok(Self {
            query,
            properties: BTreeMap::new(),
            columns: Schema::new(fields.collect::<Vec<_>>()),
            feed_columns: feed.into_iter().map(event_name).collect(),
        })
    }

    fn column(&self, name: &str) -> Result<String> {
        find_column(&self.columns, &event_name(name))
    }

    fn all(&self, names: &[String]) -> Result<Vec<String>> {
        names.iter().map(|name| self.column(name)).collect()
    }

    /// The columns of a choice as a list of included or of excluded names.
    fn choose(&self, choice: Option<&Choice>) -> Result<[Option<Vec<String>>; 2]> {
        Ok(match choice {
            Some(Choice::Only(names)) => [Some(self.all(names)?), None],
            Some(Choice::Except(names)) if !names.is_empty() => [None, Some(self.all(names)?)],
            _ => [None, None],
        })
    }

    /// The spec fields that the flow determines.
    pub(super) fn fields(&self, flow: &Flow) -> Result<Value> {
        let clauses = &flow.clauses;
        let mode = match flow.kind {
            FlowKind::Append => return Ok(json!({"mode": "append"})),
            FlowKind::Changes => "cdc",
            FlowKind::Snapshots { .. } => "snapshot",
        };
        let condition = |own: &Option<Fragment>| {
            own.as_ref()
                .map(|own| own.to_spec_sql(&|name| self.column(name).ok()))
        };
        let sequence = clauses
            .sequence
            .as_deref()
            .map(|names| self.all(names))
            .transpose()?;
        let [tracked, untracked] = self.choose(clauses.tracked.as_ref())?;
        let [kept, mut dropped] = self.choose(clauses.columns.as_ref())?;
        for column in self.feed_columns.iter().filter(|_| kept.is_none()) {
            let dropped = dropped.get_or_insert_default();
            dropped.retain(|own| own != column);
            dropped.push(column.clone());
        }
        let ignored = match self.choose(clauses.ignore_nulls.as_ref())? {
            [Some(only), _] => json!(only),
            [_, Some(except)] => json!({"except": except}),
            _ => json!(clauses.ignore_nulls.is_some()),
        };
        Ok(json!({
            "mode": mode,
            "keys": self.all(&clauses.keys)?,
            "sequence_by": if let Some([only]) = sequence.as_deref() { json!(only) } else { json!(sequence) },
            "apply_as_deletes": condition(&clauses.deletes),
            "apply_as_truncates": condition(&clauses.truncates),
            "column_list": kept,
            "except_column_list": dropped,
            "stored_as_scd_type": clauses.scd_type.unwrap_or(1),
            "track_history_column_list": tracked,
            "track_history_except_column_list": untracked,
            "ignore_null_updates": ignored,
            "columns_to_update": clauses.columns_to_update.as_deref().map(|name| self.column(name)).transpose()?,
        }))
    }

    /// Creates the target, or checks that the existing one has these fields.
    pub(super) async fn ensure_table(
        &self,
        context: &Context,
        table: &str,
        fields: &Value,
    ) -> Result<()> {
        let (writer, reader) = (
            context.engine.host.writer().await?,
            context.engine.host.reader().await?,
        );
        let definition = context
            .session
            .declared
            .get(&table.to_ascii_lowercase())
            .cloned()
            .unwrap_or_default();
        if !exists(&reader, table) {
            let spec = self.spec(json!({"name": table}), fields, definition, &[])?;
            return writer.create_table(spec).boxed().await.map(drop);
        }
        let stored: ResolvedSpec = reader.resolved(table).boxed().await?;
        let known: Vec<_> = stored
            .columns
            .iter()
            .map(|known| known.column.name.as_str())
            .collect();
        let mut base = json!(stored.spec);
        if stored.spec.schema.is_none() {
            base["schema"] = stored
                .columns
                .iter()
                .map(|known| json!(known.column))
                .collect();
        }
        let spec = self.spec(base, fields, definition, &known)?;
        let hint = "all flows into a table must have the clauses that it was created with; to change them, drop the table";
        alter::alter(&stored, spec.clone()).map_err(|error| error.with_hint(hint))?;
        writer.alter_table(table, spec).boxed().await.map(drop)
    }

    /// Declared columns come first and determine their types; the source provides the others.
    fn spec(
        &self,
        mut base: Value,
        fields: &Value,
        mut definition: TableDefinition,
        known: &[&str],
    ) -> Result<TableSpec> {
        for (name, value) in fields.as_object().into_iter().flatten() {
            base[name] = value.clone();
        }
        let mut spec = parse_spec(&base)?;
        spec.properties.extend(self.properties.clone());
        let is_own = |name: &str| {
            !HISTORY_COLUMNS
                .iter()
                .any(|own| own.eq_ignore_ascii_case(name))
        };
        let primary_key: Vec<_> = definition
            .primary_key
            .drain(..)
            .filter(|name| is_own(name))
            .collect();
        if !primary_key.is_empty() && self.all(&primary_key)? != spec.keys {
            return Err(invalid(
                "the PRIMARY KEY of a streaming table must equal the KEYS of its flow",
            ));
        }
        definition.columns.retain(|column| is_own(&column.name));
        for column in &mut definition.columns {
            column.name = self
                .column(&column.name)
                .unwrap_or_else(|_| column.name.clone());
            if column.not_null && !spec.keys.contains(&column.name) {
                return Err(unsupported(&format!(
                    "NOT NULL on non-key column {} of a streaming table",
                    column.name
                )));
            }
            for stored in spec
                .schema
                .iter_mut()
                .flatten()
                .filter(|stored| stored.name == column.name)
            {
                stored.type_name.clone_from(&column.type_name);
            }
        }
        // The source's later columns are left to the table's schema evolution.
        for column in columns_of(&self.columns)?
            .into_iter()
            .filter(|_| known.is_empty())
        {
            if definition
                .columns
                .iter()
                .all(|declared| declared.name != column.name)
            {
                definition.columns.push(column);
            }
        }
        definition
            .columns
            .retain(|column| !known.contains(&column.name.as_str()));
        definition.apply_to(spec)
    }
}
