//! SQL variables, and the functions whose value the session determines.

use arrow::array::AsArray;
use arrow::datatypes::DataType;
use tidegate_change::variant::VARIANT;
use tidegate_change::{Code, Error, Result};

use super::Planner;
use crate::context::Context;
use crate::error::{from_arrow, invalid, unsupported};
use crate::functions::convert;
use crate::outcome::Outcome;
use crate::session::Variable;
use crate::syntax::statement::Assignment;
use crate::syntax::types::sql_name;
use crate::syntax::{Fragment, quote_text};

impl Planner<'_> {
    /// The fragment with constants for what the session provides, and the variables that a column could hide.
    pub(crate) fn bind(&self, fragment: &Fragment) -> Result<(Fragment, Vec<String>)> {
        let constant = |name: &str| match name {
            "current_user" | "session_user" | "user" => Some(quote_text(&self.context.user)),
            "current_catalog" => Some(quote_text(&self.namespace.catalog)),
            "current_schema" | "current_database" => Some(quote_text(&self.namespace.schema)),
            _ => None,
        };
        let variables = self.context.session.variables.iter();
        let values = variables
            .map(|(name, own)| (name.clone(), own.to_sql()))
            .collect();
        let fragment = fragment.with_file_sources()?.with_constants(&constant)?;
        fragment.with_variables(&values)
    }

    /// Spark would take the column. Substitution precedes name resolution here, so it cannot tell where.
    pub(super) fn check_variables(
        &self,
        fragment: &Fragment,
        used: &[String],
        is_column: &dyn Fn(&str) -> bool,
    ) -> Result<()> {
        let is_hidden = |name: &&String| {
            self.columns.contains(*name) || is_column(name) || fragment.has_alias(name)
        };
        match used.iter().find(is_hidden) {
            Some(name) => Err(invalid(format!("{name} is both a column and a variable"))
                .with_hint(format!(
                    "qualify the column with its table, and write session.{name}"
                ))),
            None => Ok(()),
        }
    }
}

/// Runs `DECLARE` or `SET VAR`.
pub(crate) async fn assign(context: &mut Context, assignment: Assignment) -> Result<Outcome> {
    let name = assignment.name.to_ascii_lowercase();
    let type_name = match (context.session.variables.get(&name), assignment.replace) {
        (Some(known), None) => Some(known.type_name.clone()),
        (None, None) => {
            return Err(
                Error::new(Code::NotFound, format!("variable {name} does not exist"))
                    .with_hint(format!("run DECLARE VARIABLE {name} first")),
            );
        }
        (Some(_), Some(false)) => {
            return Err(invalid(format!("variable {name} already exists"))
                .with_hint("use DECLARE OR REPLACE VARIABLE"));
        }
        (_, Some(_)) => assignment.data_type.as_ref().map(Fragment::to_sql),
    };
    let query = match type_name {
        Some(name) => assignment
            .value
            .between("SELECT CAST(", &format!(" AS {name})"))?,
        None => assignment.value.between("SELECT (", ")")?,
    };
    let (planner, plan) = Planner::for_reading(context, &query).await?;
    let is_variant = *planner.result_schema(&plan)?.field(0).data_type() == VARIANT;
    let row = context
        .deadline
        .stream(planner.result(plan).await?)
        .next_batch()
        .await?;
    let row = row.ok_or_else(|| Error::internal("an expression has no value"))?;
    let value = row.column(0);
    if is_variant || value.data_type().is_nested() || *value.data_type() == DataType::Binary {
        return Err(unsupported(
            "a variable of a nested, binary or variant type",
        ));
    }
    let text = convert(value, &DataType::Utf8, false).map_err(from_arrow)?;
    let variable = Variable {
        type_name: sql_name(value.data_type())?,
        text: text
            .as_string::<i32>()
            .iter()
            .flatten()
            .next()
            .map(str::to_owned),
    };
    context.session.variables.insert(name.clone(), variable);
    Outcome::status(format!("set variable {name}"))
}
