//! Plans lowered operators and calls with Spark's rules for types.
//!
//! DataFusion plans the operands first, so every result of the resolver already has its final type.

mod aggregates;
mod ansi;
mod conditionals;
mod datetimes;
pub(super) mod exact;
mod native;
mod nested;
mod numeric;
mod typed;

use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use arrow::datatypes::{DataType, Field};
use datafusion_common::{
    Column, DFSchema, DataFusionError, Result, TableReference, plan_datafusion_err, plan_err,
};
use datafusion_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion_expr::utils::find_aggregate_exprs;
use datafusion_expr::{
    ColumnarValue, Expr, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility, when,
};
use datafusion_sql::sqlparser::ast::BinaryOperator;
use tidegate_change::variant::{UNORDERED, has_variant};

use super::functions::{self, Implementation};
use super::types::display;
use crate::expanded_size;
pub use aggregates::EXTREME_BY;
pub(super) use aggregates::is_aggregate;
pub use ansi::AnsiMode;
use exact::ColumnOrigins;
pub use typed::Typed;

/// The function that carries the arguments of a lowered call.
pub(super) const CARRIER: &str = "__arguments";

/// Resolves the calls that a signature cannot describe, or returns None for other calls.
type Rules = fn(&str, &[Typed]) -> Result<Option<Typed>>;

const RULES: [(&str, Rules); 4] = [
    (conditionals::NAMES, conditionals::resolve),
    (numeric::NAMES, numeric::resolve),
    (datetimes::NAMES, datetimes::resolve),
    (nested::NAMES, nested::resolve),
];

fn all_names() -> impl Iterator<Item = &'static str> {
    functions::names().chain(RULES.iter().flat_map(|(names, _)| names.split_whitespace()))
}

/// The names of Spark's scalar functions.
pub fn function_names() -> impl Iterator<Item = &'static str> {
    all_names().filter(|name| !name.starts_with("__"))
}

pub(super) fn is_scalar(name: &str) -> bool {
    static NAMES: LazyLock<HashSet<&str>> = LazyLock::new(|| all_names().collect());
    NAMES.contains(name)
}

/// The function that a planner's catalog must return for this name, if any.
#[must_use]
pub fn carrier(name: &str) -> Option<Arc<ScalarUDF>> {
    (name == CARRIER).then(|| {
        Arc::new(ScalarUDF::new_from_impl(Carrier(Signature::variadic_any(
            Volatility::Immutable,
        ))))
    })
}

/// It stays in a plan only if an operand has no type, so that DataFusion reports an unknown column with its position.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Carrier(Signature);

impl ScalarUDFImpl for Carrier {
    fn name(&self) -> &str {
        CARRIER
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        plan_err!("an operand is unknown or ambiguous; qualify its columns with their table")
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        plan_err!("an expression was not resolved")
    }
}

/// The first expression planner for a lowered syntax tree.
#[derive(Debug)]
pub struct Resolver(pub AnsiMode, pub ColumnOrigins);

impl ExprPlanner for Resolver {
    fn plan_binary_op(
        &self,
        raw: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let name = match &raw.op {
            BinaryOperator::Custom(name) => name.as_str(),
            other => match operator_name(other) {
                Some(name) => name,
                None => return Ok(PlannerResult::Original(raw)),
            },
        };
        if matches!(name, "and" | "or") {
            return conditionals::connect(name == "and", raw.left, raw.right, schema)
                .map(PlannerResult::Planned);
        }
        let operands = match raw.left {
            left if !matches!(raw.op, BinaryOperator::Custom(_)) => {
                Operands::List(vec![left, raw.right])
            }
            Expr::ScalarFunction(mut call) if name == "__spelled" => {
                let mut path = call.args.remove(0);
                nested::respell(&mut path, call.args);
                return Ok(PlannerResult::Planned(path));
            }
            Expr::ScalarFunction(call) if call.name() == CARRIER => Operands::List(call.args),
            whole => Operands::Whole(whole),
        };
        let resolved = match operands.resolve(name, schema, self) {
            Err(error) if matches!(error.find_root(), DataFusionError::SchemaError(..)) => {
                return operands.unresolved().map(PlannerResult::Planned);
            }
            other => operands.keep_aggregate(other?)?,
        };
        expanded_size(&resolved)?;
        Ok(PlannerResult::Planned(self.0.finish(resolved)?))
    }

    fn plan_compound_identifier(
        &self,
        field: &Field,
        qualifier: Option<&TableReference>,
        names: &[String],
    ) -> Result<PlannerResult<Vec<Expr>>> {
        let column = Typed::new(
            Expr::Column(Column::from((qualifier, field))),
            field.data_type().clone(),
        );
        let value = names
            .iter()
            .try_fold(column, |value, name| nested::member(&value, name))?;
        Ok(PlannerResult::Planned(self.0.finish(value.expr)?))
    }
}

enum Operands {
    List(Vec<Expr>),
    /// An expression that DataFusion has planned by itself.
    Whole(Expr),
}

impl Operands {
    fn resolve(&self, name: &str, schema: &DFSchema, resolver: &Resolver) -> Result<Expr> {
        let Resolver(ansi, origins) = resolver;
        match self {
            Self::List(arguments) => Ok(ansi.call(name, &origins.all(arguments, schema)?)?.expr),
            Self::Whole(whole @ (Expr::AggregateFunction(_) | Expr::WindowFunction(_))) => {
                aggregates::resolve(name, whole, schema, resolver)
            }
            Self::Whole(whole @ (Expr::Case(_) | Expr::Like(_) | Expr::InSubquery(_)))
                if name.starts_with("__") =>
            {
                conditionals::coerce(whole, schema, resolver)
            }
            Self::Whole(whole) => native::bounded(whole, schema),
        }
    }

    /// Keeps an aggregate in a result that no longer needs it, such as `typeof(max(id))`, so that the query still groups.
    fn keep_aggregate(&self, resolved: Expr) -> Result<Expr> {
        let Self::List(arguments) = self else {
            return Ok(resolved);
        };
        if resolved.any_column_refs() || !find_aggregate_exprs([&resolved]).is_empty() {
            return Ok(resolved);
        }
        match find_aggregate_exprs(arguments).pop() {
            Some(call) => when(call.is_null(), resolved.clone()).otherwise(resolved),
            None => Ok(resolved),
        }
    }

    fn unresolved(self) -> Result<Expr> {
        unresolved(match self {
            Self::List(arguments) => arguments,
            Self::Whole(whole) => vec![whole],
        })
    }
}

fn unresolved(operands: Vec<Expr>) -> Result<Expr> {
    carrier(CARRIER)
        .map(|carrier| carrier.call(operands))
        .ok_or_else(|| plan_datafusion_err!("an expression was not resolved"))
}

fn operator_name(operator: &BinaryOperator) -> Option<&'static str> {
    use BinaryOperator as B;
    Some(match operator {
        B::And => "and",
        B::Or => "or",
        B::Eq => "=",
        B::NotEq => "<>",
        B::Lt => "<",
        B::LtEq => "<=",
        B::Gt => ">",
        B::GtEq => ">=",
        B::Spaceship => "equal_null",
        B::Plus => "+",
        B::Minus => "-",
        B::Multiply => "*",
        B::Divide => "/",
        B::Modulo => "mod",
        B::MyIntegerDivide => "div",
        B::BitwiseAnd => "&",
        B::BitwiseOr => "|",
        B::BitwiseXor => "^",
        B::PGBitwiseShiftLeft => "shiftleft",
        B::PGBitwiseShiftRight => "shiftright",
        B::StringConcat => "concat",
        _ => return None,
    })
}

fn comparison_operator(name: &str) -> Option<Operator> {
    Some(match name {
        "=" => Operator::Eq,
        "<>" => Operator::NotEq,
        "<" => Operator::Lt,
        "<=" => Operator::LtEq,
        ">" => Operator::Gt,
        ">=" => Operator::GtEq,
        "equal_null" => Operator::IsNotDistinctFrom,
        _ => return None,
    })
}

/// Rejects variants as the operands that a function compares.
fn check_comparable(name: &str, arguments: &[Typed]) -> Result<()> {
    let compared = match name {
        "max_by" | "min_by" => arguments.get(1..).unwrap_or_default(),
        "__in" | "__between" | "nullif" | "greatest" | "least" | "max" | "min" | "array_max"
        | "array_min" | "array_sort" | "sort_array" | "array_contains" | "array_position"
        | "array_remove" => arguments,
        _ if comparison_operator(name).is_some() => arguments,
        _ => &[],
    };
    match compared.iter().any(|own| has_variant(&own.data_type)) {
        true => plan_err!("{UNORDERED}"),
        false => Ok(()),
    }
}

/// Resolves a function or operator. Arguments that Spark would reject get DataFusion's function of that name.
fn call(name: &str, arguments: &[Typed]) -> Result<Typed> {
    check_comparable(name, arguments)?;
    for (_, rules) in RULES {
        if let Some(resolved) = rules(name, arguments)? {
            return Ok(resolved);
        }
    }
    let types: Vec<_> = arguments
        .iter()
        .map(|argument| &argument.data_type)
        .collect();
    let bind = |converts| {
        functions::overloads(name, types.len())
            .find_map(|overload| Some((overload, overload.bind(&types, converts)?)))
    };
    let Some((overload, (parameters, result))) = bind(false).or_else(|| bind(true)) else {
        return native::call(name, arguments);
    };
    let converted = arguments
        .iter()
        .zip(&parameters)
        .map(|(argument, to)| argument.to(to));
    let converted = converted.collect::<Result<Vec<_>>>()?;
    Ok(match overload.implementation {
        Implementation::Own(body) => Typed::kernel(name, body, &converted, result),
        Implementation::Library(function) => Typed::new(
            function().call(
                converted
                    .into_iter()
                    .map(|argument| argument.expr)
                    .collect(),
            ),
            result,
        ),
    })
}

fn mismatch(name: &str, arguments: &[Typed]) -> DataFusionError {
    let types: Vec<_> = arguments
        .iter()
        .map(|argument| display(&argument.data_type))
        .collect();
    let expected: Vec<_> = functions::overloads(name, arguments.len())
        .map(|overload| overload.signature)
        .collect();
    let expected = if expected.is_empty() {
        String::new()
    } else {
        format!("; expected {}", expected.join(" or "))
    };
    plan_datafusion_err!(
        "{} does not accept ({}){expected}",
        name.trim_start_matches('_'),
        types.join(", ")
    )
}
