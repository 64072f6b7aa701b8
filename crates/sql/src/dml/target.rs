//! The table that a statement modifies, and the values that it assigns.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Field, SchemaRef};
use datafusion::common::{Column, DFSchema, ScalarValue, TableReference};
use datafusion::functions::core::expr_fn::{get_field, named_struct};
use datafusion::logical_expr::{Expr, LogicalPlanBuilder, lit};
use tidegate_apply::edit::{needs_stored_values, only_compares_stored_values};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::variant::{relabel_all, stored_schema};
use tidegate_change::{Code, Error, Result, TableSpec, json};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_engine::lineage::VIEW_DEFINITION;
use tidegate_expression::GeneratedColumns;
use tidegate_expression::spark::{ColumnOrigins, NumberOrigin};
use tidegate_query::Scan;

use crate::catalog::spec::{APPEND_ONLY, find_column, is_not_null};
use crate::error::{from_arrow, from_datafusion, invalid, unknown_column};
use crate::execution::Deadline;
use crate::functions::{FieldMatch, Function, may_round};
use crate::plan::Planner;
use crate::sources::{Subset, TableRows, scan_of};
use crate::syntax::statement::{Action, Dml, DmlKind, Values};

pub(super) struct Target {
    pub(super) name: String,
    pub(super) qualifier: TableReference,
    pub(super) spec: TableSpec,
    /// Whether the source may lack columns for `*`, and fields of structs.
    evolves_schema: bool,
    /// Whether the statement defines the table by a query.
    pub(super) is_defined: bool,
    /// Whether edits get only the hidden columns of stored rows. A `MERGE` often needs few of the others.
    pub(super) omits_values: bool,
    /// The values that the `PARTITION` clause of an `INSERT` gives to every new row.
    pub(super) static_values: Vec<(String, ScalarValue)>,
    /// Whether an `INSERT` replaces exactly the partitions that receive rows.
    pub(super) overwrites_dynamically: bool,
    pub(super) scan: Scan,
    pub(super) visible: SchemaRef,
    /// The visible columns, then the hidden ones.
    pub(super) stored: SchemaRef,
    pub(super) deadline: Deadline,
    generated: GeneratedColumns,
}

impl Target {
    pub(super) fn new(name: &str, statement: &Dml, scan: Scan, deadline: Deadline) -> Result<Self> {
        let mut target = Self::of_table(name, scan, deadline)?;
        check_allowed(&target.spec, &statement.kind)?;
        target.is_defined = matches!(statement.kind, DmlKind::Define { .. });
        target.qualifier = match &statement.alias {
            Some(alias) => TableReference::bare(alias.to_ascii_lowercase()),
            None => TableReference::parse_str(&statement.table.join(".").to_ascii_lowercase()),
        };
        if let DmlKind::Merge(merge) = &statement.kind {
            target.omits_values = only_compares_stored_values(&target.spec);
            target.evolves_schema = merge.evolves_schema;
        }
        Ok(target)
    }

    /// A table that is edited without a statement of the user's.
    pub(super) fn of_table(name: &str, scan: Scan, deadline: Deadline) -> Result<Self> {
        let resolved: Option<ResolvedSpec> = scan.snapshot.domain(SPEC_DOMAIN)?;
        let resolved =
            resolved.ok_or_else(|| Error::corrupt(format!("table {name} has no spec")))?;
        let layout = resolved.layout()?;
        Ok(Self {
            name: name.to_owned(),
            qualifier: TableReference::bare("target"),
            omits_values: false,
            visible: resolved.spec.sql_schema(&layout.table_schema())?,
            stored: resolved.spec.sql_schema(&layout.file_schema())?,
            generated: GeneratedColumns::new(&resolved.spec, &layout)?,
            spec: resolved.spec,
            evolves_schema: false,
            is_defined: false,
            static_values: Vec::new(),
            overwrites_dynamically: false,
            scan,
            deadline,
        })
    }

    pub(super) fn partition_columns(&self) -> &[String] {
        self.scan.snapshot.schema().partition_columns()
    }

    pub(super) fn rows(&self, subset: Subset) -> Result<LogicalPlanBuilder> {
        let rows = TableRows::target(self.name.clone(), self.scan.clone(), &self.stored, subset);
        scan_of(self.qualifier.clone(), Arc::new(rows))
    }

    pub(super) fn column(&self, name: &str) -> Expr {
        Expr::Column(Column::new(
            Some(self.qualifier.clone()),
            name.to_ascii_lowercase(),
        ))
    }

    /// A stored column, or NULL if the edit does not need it, so that it is not read.
    pub(super) fn old_value(&self, field: &Field) -> Expr {
        let is_omitted = self.omits_values && self.visible.index_of(field.name()).is_ok();
        if (needs_stored_values(&self.spec) && !is_omitted) || self.spec.keys.contains(field.name())
        {
            return self.column(field.name());
        }
        Function::Cast(field.data_type().clone()).call(vec![lit(ScalarValue::Null)])
    }

    /// The new value of each visible column. Expressions see `scope`, and `*` takes the columns of `source`.
    pub(super) async fn values(
        &self,
        planner: &mut Planner<'_>,
        action: &Action,
        scope: &DFSchema,
        source: &DFSchema,
    ) -> Result<Vec<Expr>> {
        let mut assigned = Vec::new();
        match action {
            Action::Delete => {}
            Action::Insert(Values::Star(except)) | Action::Update(Values::Star(except)) => {
                assigned = self.star(except, source)?;
            }
            Action::Insert(Values::Assigned(values)) | Action::Update(Values::Assigned(values)) => {
                let mut paths = Vec::new();
                for (name, value) in values {
                    paths.push((
                        self.assigned_path(name),
                        planner.expression(value, scope).await?,
                    ));
                }
                assigned = self.whole_columns(&paths, matches!(action, Action::Update(_)))?;
            }
        }
        let rule = match action {
            Action::Update(Values::Star(_)) if self.evolves_schema => FieldMatch::NameOrStored,
            _ => self.field_match(),
        };
        let assigned = self.unrounded(assigned, &planner.origins, scope)?;
        self.assign(assigned, !matches!(action, Action::Insert(_)), rule)
    }

    /// Guards the values that must keep their digits: exact numbers, and those for a column whose type nobody chose.
    pub(super) fn unrounded(
        &self,
        mut assigned: Vec<(String, Expr)>,
        origins: &ColumnOrigins,
        scope: &DFSchema,
    ) -> Result<Vec<(String, Expr)>> {
        for (name, value) in &mut assigned {
            let name = find_column(&self.visible, name)?;
            let to = self
                .visible
                .field_with_name(&name)
                .map_err(from_arrow)?
                .data_type();
            let is_marked = self.spec.marks_number(&name);
            if !(is_marked || origins.has_exact()) {
                continue;
            }
            let typed = origins.typed(value, scope).map_err(from_datafusion)?;
            let is_exact = match typed.origin {
                NumberOrigin::Exact => true,
                NumberOrigin::Declared => {
                    is_marked
                        && NumberOrigin::of(value, &|_| typed.origin) != NumberOrigin::Quotient
                }
                NumberOrigin::Quotient => false,
            };
            if is_exact && may_round(&typed.data_type, to) {
                *value = Function::Unrounded(name, to.clone()).call(vec![typed.expr]);
            }
        }
        Ok(assigned)
    }

    /// The rule for a struct that `UPDATE` or `MERGE` assigns explicitly.
    fn field_match(&self) -> FieldMatch {
        if self.evolves_schema {
            FieldMatch::NameOrNull
        } else {
            FieldMatch::NameIfAny
        }
    }

    fn star(&self, except: &[String], source: &DFSchema) -> Result<Vec<(String, Expr)>> {
        let except = except
            .iter()
            .map(|name| find_column(&self.visible, name))
            .filter(|found| found.is_ok() || !self.evolves_schema)
            .collect::<Result<Vec<_>>>()?;
        let names = self.visible.fields().iter().map(|field| field.name());
        let value = |name: &String| {
            let column = source.qualified_field_with_unqualified_name(&name.to_ascii_lowercase());
            let column = column.map_err(|error| {
                from_datafusion(error).context("* needs every target column in the source")
            })?;
            Ok((name.clone(), Expr::from(column)))
        };
        names
            .filter(|name| !except.contains(name) && !self.is_delete_flag(name))
            .filter(|name| {
                !(self.evolves_schema || self.is_generated(name))
                    || source.has_column_with_unqualified_name(&name.to_ascii_lowercase())
            })
            .map(value)
            .collect()
    }

    pub(super) fn is_generated(&self, column: &str) -> bool {
        self.spec.generation(column).is_some()
    }

    fn is_delete_flag(&self, column: &str) -> bool {
        self.spec.is_soft_delete() && matches!(column, "is_deleted" | "deleted_at")
    }

    /// A column and its struct fields, without the name of the table.
    fn assigned_path<'a>(&self, name: &'a [String]) -> &'a [String] {
        let qualifiers = name.split_last().map_or(name, |(_, qualifiers)| qualifiers);
        let is_table = |own: &String| own.eq_ignore_ascii_case(self.qualifier.table());
        let table = qualifiers.iter().position(is_table);
        let is_column = |name: &String| find_column(&self.visible, name).is_ok();
        let path = table.map(|position| &name[position + 1..]);
        path.filter(|path| is_column(&path[0]) || !is_column(&name[0]))
            .unwrap_or(name)
    }

    /// Combines the assignments to the fields of a struct into one to its column.
    fn whole_columns(
        &self,
        paths: &[Assigned<'_>],
        is_update: bool,
    ) -> Result<Vec<(String, Expr)>> {
        for (path, _) in paths {
            find_column(&self.visible, &path[0])?;
            if path.len() > 1 && !is_update {
                return Err(invalid(format!(
                    "INSERT expects a column, found the field {}",
                    path.join(".")
                )));
            }
        }
        let mut columns = Vec::new();
        for field in self.visible.fields() {
            let value =
                assigned_value(field, self.column(field.name()), paths, self.field_match())?;
            columns.extend(value.map(|value| (field.name().clone(), value)));
        }
        Ok(columns)
    }

    /// A value for each visible column: the assigned one, or else the stored one or the default.
    pub(super) fn assign(
        &self,
        assigned: Vec<(String, Expr)>,
        keeps_others: bool,
        rule: FieldMatch,
    ) -> Result<Vec<Expr>> {
        let mut values = vec![None; self.visible.fields().len()];
        for (name, value) in assigned {
            let position = self
                .visible
                .index_of(&find_column(&self.visible, &name)?)
                .map_err(from_arrow)?;
            if values[position].replace(value).is_some() {
                return Err(invalid(format!("column {name} is assigned twice")));
            }
        }
        let columns = values
            .into_iter()
            .zip(self.visible.fields())
            .map(|(value, field)| {
                let value = match value {
                    Some(value) => value,
                    // `new_rows` computes it.
                    None if self.is_generated(field.name()) => lit(ScalarValue::Null),
                    None if keeps_others => return Ok(self.column(field.name())),
                    None => lit(self.default(field)?),
                };
                let mut arguments = vec![value];
                if rule == FieldMatch::NameOrStored
                    && matches!(field.data_type(), DataType::Struct(_))
                {
                    arguments.push(self.column(field.name()));
                }
                Ok(
                    Function::Assign(field.name().clone(), field.data_type().clone(), rule)
                        .call(arguments),
                )
            });
        columns.collect()
    }

    fn default(&self, field: &Field) -> Result<ScalarValue> {
        let declared = self
            .spec
            .schema
            .iter()
            .flatten()
            .find(|column| column.name == *field.name());
        match declared.and_then(|column| column.default.as_ref()) {
            Some(value) => ScalarValue::try_from_array(&json::scalar(field.data_type(), value)?, 0)
                .map_err(from_datafusion),
            None if self.spec.is_soft_delete() && field.name() == "is_deleted" => Ok(false.into()),
            None => Ok(ScalarValue::Null),
        }
    }

    /// Computes the generated columns of new rows, and checks the table's constraints.
    pub(super) fn new_rows(&self, columns: &[ArrayRef]) -> Result<RecordBatch> {
        let rows = self
            .generated
            .complete(&as_stored(&self.visible, columns)?)?;
        for (column, field) in rows
            .columns()
            .iter()
            .zip(self.visible.fields())
            .filter(|(column, _)| column.null_count() > 0)
        {
            let (name, count) = (field.name(), column.null_count());
            if self.spec.keys.contains(name) {
                return Err(Error::new(
                    Code::NullKey,
                    format!("key column {name} is NULL in {count} rows"),
                ));
            }
            if is_not_null(&self.spec, name) {
                return Err(Error::new(
                    Code::InvalidValue,
                    format!("NOT NULL column {name} is NULL in {count} rows"),
                ));
            }
        }
        Ok(rows)
    }
}

/// The rows with variants as JSON text.
pub(super) fn as_stored(schema: &SchemaRef, columns: &[ArrayRef]) -> Result<RecordBatch> {
    let rows = columns.first().map_or(0, |own| own.len());
    relabel_all(&stored_schema(schema), columns, rows).map_err(from_arrow)
}

/// The path of a column or field, and its new value.
type Assigned<'a> = (&'a [String], Expr);

/// The new value of a column or field, if one of the paths starts with its name.
fn assigned_value(
    field: &Field,
    old: Expr,
    paths: &[Assigned<'_>],
    rule: FieldMatch,
) -> Result<Option<Expr>> {
    let name = field.name();
    let below = paths
        .iter()
        .filter(|(path, _)| path[0].eq_ignore_ascii_case(name));
    let below: Vec<_> = below
        .map(|(path, value)| (&path[1..], value.clone()))
        .collect();
    match (below.as_slice(), field.data_type()) {
        ([], _) => Ok(None),
        ([([], value)], _) => Ok(Some(value.clone())),
        _ if below.iter().any(|(path, _)| path.is_empty()) => {
            Err(invalid(format!("column {name} is assigned twice")))
        }
        (_, DataType::Struct(members)) => {
            let names: Vec<_> = members.iter().map(|own| own.name().clone()).collect();
            let is_known = |name: &String| names.iter().any(|own| own.eq_ignore_ascii_case(name));
            if let Some((path, _)) = below.iter().find(|(path, _)| !is_known(&path[0])) {
                return Err(unknown_column(&format!("{name}.{}", path[0]), &names));
            }
            let mut arguments = Vec::new();
            for member in members {
                let old = get_field(old.clone(), member.name().as_str());
                let convert =
                    Function::Assign(member.name().clone(), member.data_type().clone(), rule);
                let new = assigned_value(member, old.clone(), &below, rule)?;
                arguments.extend([
                    lit(member.name()),
                    new.map_or(old, |new| convert.call(vec![new])),
                ]);
            }
            Ok(Some(named_struct(arguments)))
        }
        _ => Err(invalid(format!(
            "cannot assign a field of {name}, which is not a struct"
        ))),
    }
}

fn check_allowed(spec: &TableSpec, kind: &DmlKind) -> Result<()> {
    let table = &spec.name;
    let only_inserts = match kind {
        DmlKind::Define { .. } => return Ok(()),
        DmlKind::Insert { overwrite, .. } => !overwrite,
        DmlKind::Merge(merge) => merge
            .clauses
            .iter()
            .all(|own| matches!(own.action, Action::Insert(_))),
        DmlKind::Modify { .. } | DmlKind::Truncate => false,
    };
    if spec.properties.contains_key(VIEW_DEFINITION) {
        return Err(invalid(format!(
            "expected a table, but {table} is a materialized view"
        ))
        .with_hint("change its inputs, and refresh it"));
    }
    if !only_inserts
        && spec
            .properties
            .get(APPEND_ONLY)
            .is_some_and(|value| value == "true")
    {
        return Err(Error::new(
            Code::AppendOnly,
            format!("table {table} only accepts inserts"),
        )
        .with_hint(format!("set its property {APPEND_ONLY} to false")));
    }
    Ok(())
}
