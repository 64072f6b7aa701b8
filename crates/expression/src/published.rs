//! The expression of a generated column as other engines must see it.
//!
//! Delta's protocol needs it to have the column's type. Spark also evaluates it in the time zone of its session, and derives
//! partition filters from it, whereas Tidegate computes in UTC. So each part of the calendar is taken from the seconds since
//! the epoch instead, with only the functions that Delta allows there:
//!
//! ```sql
//! CAST(at AS DATE)  -- becomes
//! CAST(date_add(DATE '1970-01-01', CAST(floor(CAST(at AS BIGINT) / 86400) AS INT)) AS DATE)
//! ```

use std::convert::Infallible;
use std::ops::ControlFlow;

use arrow::datatypes::{DataType, Schema};
use datafusion_sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Value, visit_expressions_mut,
};
use tidegate_change::spec::Dialect;
use tidegate_change::{Result, types};

use crate::spark::AnsiMode;
use crate::spark::syntax::{arrow_type, as_call};
use crate::{Compiled, parse};

const OF_DATES: &str = "date to_date year quarter month day dayofmonth dayofweek dayofyear weekday weekofyear last_day next_day \
    add_months date_add date_sub datediff trunc";
const OF_TIMES: &str = "hour minute second date_part datepart string";

/// The text to publish for a column of this type, whose expression reads `inputs`.
pub(crate) fn published(
    sql: &str,
    ansi: AnsiMode,
    inputs: &Schema,
    to: &DataType,
) -> Result<String> {
    let type_of = |sql: &str| {
        Compiled::new_with(Dialect::Spark, ansi, sql, inputs).map(|own| own.data_type().clone())
    };
    let name = types::sql_type_name(to)?;
    let typed = match types::sql_type_name(&type_of(sql)?).is_ok_and(|own| own == name) {
        true => sql.to_owned(),
        false => format!("CAST({sql} AS {name})"),
    };

    let mut tree = parse::parse(Dialect::Spark, &typed)?.tree;
    let mut is_changed = false;
    let ControlFlow::Continue(()) = visit_expressions_mut(&mut tree, |part| {
        // The parser has removed the escapes of a string, and would not print them.
        if let Expr::Value(value) = part
            && let Value::SingleQuotedString(text) | Value::DoubleQuotedString(text) = &value.value
        {
            *part = verbatim(format!(
                "'{}'",
                text.replace('\\', r"\\").replace('\'', r"\'")
            ));
        } else {
            // A part that does not compile by itself, such as a lambda's parameter, has no known type.
            is_changed |= remove_zone(part, &|value| type_of(&value.to_string()).ok());
        }
        ControlFlow::<Infallible>::Continue(())
    });
    Ok(if is_changed { tree.to_string() } else { typed })
}

fn verbatim(sql: String) -> Expr {
    Expr::value(Value::Placeholder(sql))
}

fn day(instant: &Expr) -> String {
    format!("date_add(DATE '1970-01-01', CAST(floor(CAST({instant} AS BIGINT) / 86400) AS INT))")
}

/// The time that a clock in UTC shows, as a `TIMESTAMP_NTZ`.
fn clock_time(instant: &Expr) -> String {
    let seconds = format!("CAST({instant} AS BIGINT)");
    let fraction =
        format!("CAST(timestampdiff(MICROSECOND, CAST({seconds} AS TIMESTAMP), {instant}) AS INT)");
    let whole = format!(
        "timestampadd(SECOND, CAST(pmod({seconds}, 86400) AS INT), CAST({} AS TIMESTAMP_NTZ))",
        day(instant)
    );
    format!("timestampadd(MICROSECOND, {fraction}, {whole})")
}

fn midnight(date: &str) -> String {
    format!("CAST(CAST(datediff({date}, DATE '1970-01-01') AS BIGINT) * 86400 AS TIMESTAMP)")
}

fn truncated(unit: &str, instant: &Expr) -> Option<String> {
    let seconds = match unit.trim_matches('\'').to_ascii_lowercase().as_str() {
        "minute" => 60,
        "hour" => 3600,
        "day" | "dd" => 86400,
        "second" | "millisecond" | "microsecond" => return None,
        _ => return Some(midnight(&format!("trunc({}, {unit})", day(instant)))),
    };
    let whole = format!("CAST({instant} AS BIGINT)");
    Some(format!(
        "CAST({whole} - pmod({whole}, {seconds}) AS TIMESTAMP)"
    ))
}

/// Rewrites one cast or call whose result depends on the session's zone. Returns whether it did.
fn remove_zone(part: &mut Expr, type_of: &dyn Fn(&Expr) -> Option<DataType>) -> bool {
    let is_instant = |value: &Expr| matches!(type_of(value), Some(DataType::Timestamp(_, Some(_))));
    let replace = |value: &mut Expr, local: fn(&Expr) -> String| {
        let is_replaced = is_instant(value);
        if is_replaced {
            *value = verbatim(local(value));
        }
        is_replaced
    };
    let whole = match &mut *part {
        Expr::Extract { expr, .. } => return replace(expr, clock_time),
        Expr::Cast {
            expr, data_type, ..
        } => match arrow_type(data_type) {
            Ok(DataType::Date32) => return replace(expr, day),
            Ok(DataType::Utf8 | DataType::Timestamp(_, None)) => return replace(expr, clock_time),
            Ok(DataType::Timestamp(..)) if type_of(expr) == Some(DataType::Date32) => {
                Some(midnight(&expr.to_string()))
            }
            _ => None,
        },
        call => {
            let Some((name, arguments)) = as_call(call) else {
                return false;
            };
            let is_in = |names: &str| names.split_whitespace().any(|own| own == name);
            let local: fn(&Expr) -> String = match (name.as_str(), arguments.as_slice()) {
                ("date_trunc", [unit, instant]) if is_instant(instant) => {
                    let whole = truncated(&unit.to_string(), instant);
                    return whole.map(|whole| *call = verbatim(whole)).is_some();
                }
                // Spark formats a time in the session's zone, which may lack that hour but has every day.
                ("date_format", [_, pattern])
                    if pattern
                        .to_string()
                        .contains(['H', 'h', 'K', 'k', 'a', 'm', 's', 'S']) =>
                {
                    clock_time
                }
                ("date_format", _) => day,
                _ if is_in(OF_DATES) => day,
                _ if is_in(OF_TIMES) => clock_time,
                _ => return false,
            };
            let mut is_changed = false;
            if let Expr::Function(function) = call
                && let FunctionArguments::List(list) = &mut function.args
            {
                for argument in &mut list.args {
                    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = argument {
                        is_changed |= replace(value, local);
                    }
                }
            }
            return is_changed;
        }
    };
    whole.map(|whole| *part = verbatim(whole)).is_some()
}
