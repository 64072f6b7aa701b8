//! The table that a statement modifies, and the values that it assigns.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{Field, SchemaRef};
use datafusion::common::{Column, DFSchema, ScalarValue, TableReference};
use datafusion::logical_expr::{Expr, LogicalPlanBuilder, lit};
use tidegate_apply::edit::needs_stored_values;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableSpec, json};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_query::{Scan, ScanPlan};

use crate::ddl::{find_column, is_not_null};
use crate::error::{from_arrow, from_datafusion, invalid, unsupported};
use crate::execution::Deadline;
use crate::functions::Function;
use crate::plan::Planner;
use crate::sources::{TableRows, scan_of};
use crate::syntax::statement::{Action, Dml, Values};

pub(super) struct Target {
    name: String,
    qualifier: TableReference,
    spec: TableSpec,
    pub(super) scan: Scan,
    pub(super) visible: SchemaRef,
    /// The visible columns, then the hidden ones.
    pub(super) stored: SchemaRef,
    pub(super) deadline: Deadline,
}

impl Target {
    pub(super) fn new(name: &str, statement: &Dml, scan: Scan, deadline: Deadline) -> Result<Self> {
        let resolved: Option<ResolvedSpec> = scan.snapshot.domain(SPEC_DOMAIN)?;
        let resolved =
            resolved.ok_or_else(|| Error::corrupt(format!("table {name} has no spec")))?;
        let layout = resolved.layout()?;
        let qualifier = match &statement.alias {
            Some(alias) => TableReference::bare(alias.to_ascii_lowercase()),
            None => TableReference::parse_str(&statement.table.join(".").to_ascii_lowercase()),
        };
        Ok(Self {
            name: name.to_owned(),
            qualifier,
            spec: resolved.spec,
            scan,
            visible: layout.table_schema(),
            stored: layout.file_schema(),
            deadline,
        })
    }

    /// All rows, or those that the key index located.
    pub(super) fn rows(&self, located: Option<ScanPlan>) -> Result<LogicalPlanBuilder> {
        let mut rows = TableRows::target(self.name.clone(), self.scan.clone(), &self.stored);
        rows.located = located;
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
        if needs_stored_values(&self.spec) || self.spec.keys.contains(field.name()) {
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
                for (name, value) in values {
                    assigned.push((
                        self.assigned_name(name)?,
                        planner.expression(value, scope).await?,
                    ));
                }
            }
        }
        self.assign(assigned, !matches!(action, Action::Insert(_)))
    }

    fn star(&self, except: &[String], source: &DFSchema) -> Result<Vec<(String, Expr)>> {
        let except = except
            .iter()
            .map(|name| find_column(&self.visible, name))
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
            .map(value)
            .collect()
    }

    fn is_delete_flag(&self, column: &str) -> bool {
        self.spec.is_soft_delete() && matches!(column, "is_deleted" | "deleted_at")
    }

    fn assigned_name(&self, name: &[String]) -> Result<String> {
        match name {
            [column] => Ok(column.clone()),
            [.., table, column] if table.eq_ignore_ascii_case(self.qualifier.table()) => {
                Ok(column.clone())
            }
            _ => Err(unsupported(&format!("an assignment to {}", name.join(".")))
                .with_hint("assign a whole column of the target table")),
        }
    }

    /// A value for each visible column: the assigned one, or else the stored one or the default.
    pub(super) fn assign(
        &self,
        assigned: Vec<(String, Expr)>,
        keeps_others: bool,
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
                    None if keeps_others => return Ok(self.column(field.name())),
                    None => lit(self.default(field)?),
                };
                Ok(
                    Function::Assign(field.name().clone(), field.data_type().clone())
                        .call(vec![value]),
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

    /// Checks new values against the table's constraints.
    pub(super) fn new_rows(&self, columns: &[ArrayRef]) -> Result<RecordBatch> {
        for (column, field) in columns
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
        RecordBatch::try_new(Arc::clone(&self.visible), columns.to_vec()).map_err(from_arrow)
    }
}
