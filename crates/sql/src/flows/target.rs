//! The table of a flow: AUTO CDC's clauses as a table spec.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use serde_json::{Value, json};
use tidegate_change::spec::{
    ColumnMark, Dialect, Expectation, FeedMode, OnViolation, ResolvedSpec, ScdType,
    SchemaEvolution, TableMode, Ties, alter,
};
use tidegate_change::variant::{have_same_variants, stored_type};
use tidegate_change::{Code, Error, Result, TableSpec, types};
use tidegate_delta::cdc::{CHANGE_TYPE, change_type};
use tidegate_engine::lineage::VIEW_DEFINITION;
use tidegate_expression::spark::AnsiMode;

use super::{common_form, generated, seeds};
use crate::catalog::constraints::{drop_undeclared_not_null, not_null_rule};
use crate::catalog::spec::{columns_of, declared_columns, find_column, parse_spec};
use crate::catalog::{StoredView, check_no_view, exists};
use crate::context::Context;
use crate::error::{invalid, unsupported};
use crate::names::RESCUED_DATA;
use crate::session::Session;
use crate::sources::FEED_COLUMNS;
use crate::syntax::statement::{
    CdcClauses, Choice, ColumnDefinition, Flow, FlowKind, TableDefinition,
};
use crate::syntax::types::sql_name;
use crate::syntax::{Fragment, quote_name};
use crate::views::move_timed_rules;

/// The expectation that a flow's `WHERE` clause becomes.
const WHERE_RULE: &str = "WHERE";

/// The engine adds these to an SCD type 2 table; Databricks has them declared.
pub(super) const HISTORY_COLUMNS: [&str; 2] = ["__START_AT", "__END_AT"];

/// The names of the feed's columns are reserved in the target, so its events call them `source_change_type` and so on.
pub(super) fn event_name(column: &str) -> String {
    match FEED_COLUMNS
        .iter()
        .find(|own| own.eq_ignore_ascii_case(column))
    {
        Some(own) => format!("source{own}"),
        None => column.to_owned(),
    }
}

/// A streaming table, as far as it is known before a flow runs.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) name: String,
    /// What the session declared.
    pub(super) definition: Option<TableDefinition>,
    pub(super) stored: Option<ResolvedSpec>,
    /// Whether the table has no key, and only `INSERT INTO ONCE` flows have filled it.
    awaits_keys: bool,
    /// The spec of such a table, if the flow gives it keys. `stored` is then None.
    pub(super) loaded: Option<TableSpec>,
    /// Whether its flows deliver their events in the common form.
    is_mixed: bool,
    /// The mode of its conditions and expectations.
    ansi: AnsiMode,
    /// Whether the session turns on the change feed of a new table.
    records_feed: bool,
}

impl Target {
    pub(super) async fn open(context: &Context, table: &str) -> Result<Self> {
        let reader = context.engine.host.reader().await?;
        check_no_view(&reader, table)?;
        let declared = context.session.declared.get(&table.to_ascii_lowercase());
        let stored = match exists(&reader, table) {
            true => Some(reader.resolved(table).await?),
            false => None,
        };
        let is_unkeyed = stored
            .as_ref()
            .is_some_and(|own| own.spec.mode == TableMode::Append);
        Ok(Self {
            awaits_keys: is_unkeyed && seeds::has_only_loads(&reader, table).await?,
            loaded: None,
            is_mixed: common_form::is_mixed(&context.session, table, stored.as_ref()),
            ansi: context.session.query_settings().ansi(),
            records_feed: context.session.records_feeds(),
            name: table.to_owned(),
            definition: declared.cloned().map(TableDefinition::for_dataset),
            stored,
        })
    }

    /// The same target, with the table as it is now.
    pub(super) async fn reopen(&self, context: &Context) -> Result<Self> {
        Ok(Self {
            definition: self.definition.clone(),
            ..Self::open(context, &self.name).await?
        })
    }

    /// Plans for the keyed table that will replace one which `INSERT INTO ONCE` has loaded.
    fn start_anew(&mut self, session: &Session) -> Result<()> {
        let Some(loaded) = self.stored.take() else {
            return Ok(());
        };
        let definition = self.definition.get_or_insert_with(|| TableDefinition {
            expectations: loaded.spec.expectations.clone(),
            ..TableDefinition::default()
        });
        for column in columns_of(&*loaded.spec.sql_schema(&loaded.layout()?.table_schema())?)? {
            if !definition
                .columns
                .iter()
                .any(|own| own.name.eq_ignore_ascii_case(&column.name))
            {
                definition.columns.push(ColumnDefinition {
                    generated: loaded.spec.generation(&column.name).map(str::to_owned),
                    ..column
                });
            }
        }
        self.is_mixed = common_form::is_mixed(session, &self.name, None);
        self.loaded = Some(loaded.spec);
        Ok(())
    }

    /// Adds the generated columns and the expectations that a spec cannot hold to a flow's query.
    pub(super) fn complete(&mut self, session: &mut Session, mut flow: Flow) -> Result<Flow> {
        if self.awaits_keys && !matches!(flow.kind, FlowKind::Append) {
            self.start_anew(session)?;
        }
        if let Some(definition) = &mut self.definition {
            generated::divide(definition, self.stored.as_ref(), &mut flow)?;
            let removals = flow.clauses.deletes.iter().chain(&flow.clauses.truncates);
            let removals: Vec<_> = removals.collect();
            flow.query = move_timed_rules(session, &self.name, definition, flow.query, &removals)?;
        }
        Ok(flow)
    }

    /// Whether it is a streaming table that is stored like a materialized view.
    pub(super) fn spans_batches(&self) -> Result<bool> {
        let view = self
            .stored
            .as_ref()
            .map(|stored| StoredView::of(&stored.spec));
        Ok(view
            .transpose()?
            .flatten()
            .is_some_and(|view| view.is_streaming))
    }

    pub(super) fn has_no_flows(&self) -> Error {
        let table = &self.name;
        Error::new(
            Code::TableExists,
            format!("table {table} is recomputed, so it cannot have a flow"),
        )
        .with_hint(format!("run DROP TABLE {table} first"))
    }

    /// An existing column keeps its spelling, whatever the query's is.
    fn spelling(&self, name: &str) -> String {
        let known = self
            .stored
            .as_ref()
            .and_then(|stored| stored.column(name).or_else(|| stored.find_column(name)));
        known.map_or(name, |known| &known.column.name).to_owned()
    }

    /// The dialect of the table's conditions: the stored one, or else the declared one.
    fn dialect(&self) -> Dialect {
        let definition = self.definition.as_ref();
        let declared = definition.and_then(|own| own.properties.get("tidegate.dialect"));
        match (&self.stored, declared.map(String::as_str)) {
            (Some(stored), _) => stored.spec.dialect(),
            (None, Some("legacy")) => Dialect::Legacy,
            (None, _) => Dialect::Spark,
        }
    }

    /// The type of snapshot versions: the table's own, or else the declared type of `__START_AT`.
    pub(super) fn version_type(&self) -> Result<Option<DataType>> {
        if let Some(stored) = &self.stored {
            return stored.spec.version_type().map(Some);
        }
        let mut columns = self.definition.iter().flat_map(|own| &own.columns);
        let start = columns.find(|own| {
            own.name.eq_ignore_ascii_case(HISTORY_COLUMNS[0]) && !own.type_name.is_empty()
        });
        start
            .map(|own| types::parse_type(&own.type_name))
            .transpose()
    }
}

/// The events of a flow: their query and columns.
pub(super) struct Events {
    pub(super) query: Fragment,
    /// Properties that the flow stores in its target.
    pub(super) properties: BTreeMap<String, String>,
    pub(super) columns: Schema,
    /// The columns that are only stored if `COLUMNS` lists them.
    pub(super) auxiliary: Vec<String>,
    pub(super) clauses: CdcClauses,
    /// The columns that are numbers without a declared precision.
    pub(super) exact: Vec<String>,
    /// The columns whose types the options of files declare.
    pub(super) hinted: Vec<String>,
}

impl Events {
    /// `source` holds the columns of the flow's own query.
    pub(super) fn of(target: &Target, flow: &Flow, source: &Schema) -> Result<Self> {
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
        let fields = source.fields().iter().map(|field| {
            Arc::new(
                field
                    .as_ref()
                    .clone()
                    .with_name(target.spelling(&event_name(field.name()))),
            )
        });
        let events = Self {
            query,
            properties: BTreeMap::new(),
            columns: Schema::new(fields.collect::<Vec<_>>()),
            auxiliary: feed
                .into_iter()
                .map(event_name)
                .chain(flow.clauses.computed.clone())
                .collect(),
            clauses: flow.clauses.clone(),
            exact: Vec::new(),
            hinted: Vec::new(),
        };
        match flow.kind {
            FlowKind::Changes if target.is_mixed => events.in_common_form(target),
            _ => Ok(events),
        }
    }

    fn column(&self, name: &str) -> Result<String> {
        find_column(&self.columns, &event_name(name))
    }

    pub(super) fn all(&self, names: &[String]) -> Result<Vec<String>> {
        names.iter().map(|name| self.column(name)).collect()
    }

    /// The columns of a choice as a list of included or of excluded names.
    pub(super) fn choose(&self, choice: Option<&Choice>) -> Result<[Option<Vec<String>>; 2]> {
        Ok(match choice {
            Some(Choice::Only(names)) => [Some(self.all(names)?), None],
            Some(Choice::Except(names)) => {
                // Databricks adds this column to more tables than Tidegate does.
                let exists = |name: &&String| *name != RESCUED_DATA || self.column(name).is_ok();
                let names: Vec<_> = names.iter().filter(exists).cloned().collect();
                [None, Some(self.all(&names)?).filter(|own| !own.is_empty())]
            }
            None => [None, None],
        })
    }

    /// The spec fields that the flow determines.
    pub(super) fn fields(&self, target: &Target, flow: &Flow) -> Result<Value> {
        let clauses = &self.clauses;
        let mode = match flow.kind {
            FlowKind::Append => return Ok(json!({"mode": "append"})),
            FlowKind::Changes => "cdc",
            FlowKind::Snapshots { .. } => "snapshot",
        };
        let dialect = target.dialect();
        let condition = |own: &Option<Fragment>| {
            own.as_ref().map(|own| match dialect {
                Dialect::Spark => own.to_renamed_sql(event_name),
                Dialect::Legacy => own.to_spec_sql(&|name| self.column(name).ok()),
            })
        };
        let sequence = clauses
            .sequence
            .as_deref()
            .map(|names| self.all(names))
            .transpose()?;
        let [tracked, untracked] = self.choose(clauses.tracked.as_ref())?;
        let [kept, mut dropped] = self.choose(clauses.columns.as_ref())?;
        for column in self.auxiliary.iter().filter(|_| kept.is_none()) {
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

    /// Creates the target, or alters it.
    pub(super) async fn ensure_table(
        &self,
        context: &Context,
        target: &Target,
        fields: &Value,
    ) -> Result<()> {
        let (spec, writer) = (
            self.table_spec(target, fields)?,
            context.engine.host.writer().await?,
        );
        match target.stored {
            None => writer.create_table(spec).await.map(drop),
            Some(_) => {
                let derive = |stored: &ResolvedSpec| {
                    let mut current = target.clone();
                    current.stored = Some(stored.clone());
                    self.table_spec(&current, fields)
                };
                writer
                    .alter_table_with(&target.name, &derive)
                    .await
                    .map(drop)
            }
        }
    }

    /// The target's spec with these fields. Those of an existing table must not change.
    pub(super) fn table_spec(&self, target: &Target, fields: &Value) -> Result<TableSpec> {
        let Some(stored) = &target.stored else {
            let ties = (fields["mode"] == "cdc").then_some(Ties::LaterBatch);
            let mut base = json!({"name": target.name});
            if let Some(loaded) = &target.loaded {
                // The definition declares the columns again.
                let mut kept = TableSpec {
                    schema: None,
                    ..loaded.clone()
                };
                kept.properties
                    .retain(|key, _| !key.ends_with(".generated"));
                base = json!(kept);
            }
            let mut spec = self.spec(base, fields, target)?;
            spec.ties = spec.ties.or(ties);
            return Ok(spec);
        };
        if stored.spec.properties.contains_key(VIEW_DEFINITION) {
            return Err(target.has_no_flows());
        }
        let mut base = json!(stored.spec);
        if stored.spec.schema.is_none() {
            base["schema"] = stored
                .columns
                .iter()
                .map(|known| json!(known.column))
                .collect();
        }
        let spec = self.spec(base, fields, target)?;
        let hint = if stored.spec.sequence_by.is_none() && spec.mode != stored.spec.mode {
            "to continue from its rows, give the flow a new streaming table, and load them into that with INSERT INTO ONCE"
        } else {
            "a table keeps the clauses of its first run; drop it, then run all of its flows in one script"
        };
        alter::alter(stored, spec.clone()).map_err(|error| error.with_hint(hint))?;
        Ok(spec)
    }

    fn spec(&self, mut base: Value, fields: &Value, target: &Target) -> Result<TableSpec> {
        for (name, value) in fields.as_object().into_iter().flatten() {
            base[name] = value.clone();
        }
        let mut spec = parse_spec(&base)?;
        spec.properties.extend(self.properties.clone());
        target.ansi.store(&mut spec);
        if target.records_feed && target.stored.is_none() {
            spec.change_data_feed = FeedMode::True;
        }
        let mut definition = target.definition.clone().unwrap_or_default();
        let has_history = spec.stored_as_scd_type == ScdType::Two;
        let is_own = |name: &str| {
            !has_history
                || !HISTORY_COLUMNS
                    .iter()
                    .any(|own| own.eq_ignore_ascii_case(name))
        };
        let primary_key: Vec<_> = definition
            .primary_key
            .drain(..)
            .filter(|name| is_own(name))
            .collect();
        let is_key = |name: &String| spec.keys.iter().any(|own| own.eq_ignore_ascii_case(name));
        // Without KEYS, a primary key only documents the table, as in Databricks.
        if spec.mode != TableMode::Append
            && !primary_key.is_empty()
            && !spec
                .keys
                .iter()
                .all(|key| primary_key.iter().any(|own| own.eq_ignore_ascii_case(key)))
        {
            return Err(invalid(
                "the PRIMARY KEY of a streaming table must contain the KEYS of its flow",
            ));
        }
        definition.columns.retain(|column| is_own(&column.name));
        definition.cluster_by.retain(|name| is_own(name));
        for column in definition
            .columns
            .iter()
            .filter(|own| own.not_null && own.generated.is_none() && !is_key(&own.name))
        {
            if !spec.ignore_null_updates.is_off() || spec.columns_to_update.is_some() {
                let what = format!(
                    "NOT NULL on column {} of a table with partial updates",
                    column.name
                );
                return Err(unsupported(&what));
            }
            definition.expectations.push(Expectation {
                name: not_null_rule(&column.name),
                expect: format!("{} IS NOT NULL", quote_name(&column.name)),
                on_violation: OnViolation::Fail,
            });
        }
        if target.definition.is_some() {
            drop_undeclared_not_null(&mut spec, &definition);
        }
        spec.expectations
            .retain(|own| target.definition.is_none() && own.name != WHERE_RULE);
        definition
            .expectations
            .extend(self.clauses.condition.iter().map(|own| Expectation {
                name: WHERE_RULE.to_owned(),
                expect: own.to_sql(),
                on_violation: OnViolation::Fail,
            }));
        for rule in &mut definition.expectations {
            rule.expect = Fragment::of(&rule.expect)?.to_renamed_sql(event_name);
        }
        self.add_columns(&mut spec, &mut definition, target)?;
        let mut spec = definition.apply_to(spec)?;
        let generated = Vec::from_iter(spec.generated_columns().map(|(name, _)| name.to_owned()));
        if let Some(kept) = &mut spec.column_list {
            kept.retain(|name| !generated.contains(name));
            kept.extend(generated);
        }
        self.check_variants(&spec)?;
        Ok(spec)
    }

    /// Events carry a variant as JSON text, which nothing converts to or from another type.
    fn check_variants(&self, spec: &TableSpec) -> Result<()> {
        for declared in declared_columns(spec)?.fields() {
            if let Ok(found) = self.columns.field_with_name(declared.name())
                && !have_same_variants(declared.data_type(), found.data_type())
            {
                let (name, expected, found) = (
                    found.name(),
                    sql_name(declared.data_type())?,
                    sql_name(found.data_type())?,
                );
                return Err(invalid(format!("column {name}: expected {expected}, found {found}"))
                    .with_hint("convert it with CAST, parse_json or to_json, or declare it in schemaHints"));
            }
        }
        Ok(())
    }

    /// Lets batches widen the numbers whose types only the query has chosen.
    fn mark_undeclared(&self, spec: &mut TableSpec, definition: &TableDefinition, target: &Target) {
        let has =
            |names: &[String], name: &str| names.iter().any(|own| own.eq_ignore_ascii_case(name));
        let typed = definition
            .columns
            .iter()
            .filter(|own| !own.type_name.is_empty());
        let typed = Vec::from_iter(typed.map(|own| own.name.clone()));
        for field in self.columns.fields() {
            let name = field.name();
            let stored = target.stored.as_ref().and_then(|own| own.column(name));
            // Without the table's definition, only a new column is known to be undeclared.
            let is_known = stored.is_some() && target.definition.is_none();
            let is_fixed = spec.keys.contains(name)
                || spec.sequence_by.iter().any(|by| by.names().contains(name));
            if is_known || is_fixed || has(&typed, name) || has(&self.hinted, name) {
                continue;
            }
            if has(&self.exact, name) {
                spec.mark_number(name);
            } else if types::contains(field.data_type(), &|leaf| *leaf == DataType::Int64) {
                spec.set_mark(name, ColumnMark::Inferred);
            }
        }
    }

    /// Leaves the columns that the table lacks in the definition. Declared ones come first and determine their types.
    fn add_columns(
        &self,
        spec: &mut TableSpec,
        definition: &mut TableDefinition,
        target: &Target,
    ) -> Result<()> {
        let stored = target.stored.as_ref();
        let found = columns_of(&self.columns)?;
        self.mark_undeclared(spec, definition, target);
        for column in &mut definition.columns {
            let name = self.column(&column.name);
            let is_declared = !column.type_name.is_empty();
            if !is_declared {
                let name = self.column(&column.name)?;
                let same = found.iter().filter(|own| own.name == name);
                column.type_name = same.map(|own| own.type_name.as_str()).collect();
            }
            column.name = name.unwrap_or_else(|_| column.name.clone());
            // Batches may have widened such a column.
            let follows_values = !is_declared
                && (spec.has_mark(&column.name, ColumnMark::Inferred)
                    || spec.marks_number(&column.name));
            for stored in spec
                .schema
                .iter_mut()
                .flatten()
                .filter(|own| own.name == column.name && !follows_values)
            {
                stored.type_name =
                    types::type_name(&stored_type(&types::parse_sql_type(&column.type_name)?))?;
            }
        }
        let is_new = stored.is_none_or(|own| own.columns.is_empty());
        let takes_columns = is_new || spec.schema_evolution != SchemaEvolution::None;
        for column in found.into_iter().filter(|_| takes_columns) {
            if definition
                .columns
                .iter()
                .all(|declared| declared.name != column.name)
            {
                // A declared `__START_AT STRING` asks for the order of text.
                if is_new && !matches!(target.version_type(), Ok(Some(DataType::Utf8))) {
                    mark_text_sequence(spec, &column);
                }
                definition.columns.push(column);
            }
        }
        let is_known = |name: &str| {
            stored.is_some_and(|own| {
                own.column(name).is_some()
                    || own.find_column(name).is_some()
                    || own.is_dropped(name)
            }) || spec.source.columns.contains_key(name)
        };
        definition.columns.retain(|column| !is_known(&column.name));
        Ok(())
    }
}

/// Lets the table compare an undeclared sequence column of strings by value.
fn mark_text_sequence(spec: &mut TableSpec, column: &ColumnDefinition) {
    let mut sequence = spec.sequence_by.iter().flat_map(|by| by.names());
    if sequence.any(|name| *name == column.name)
        && matches!(types::parse_type(&column.type_name), Ok(DataType::Utf8))
    {
        let property = TableSpec::inferred_property(&column.name);
        spec.properties.insert(property, true.to_string());
    }
}
