//! Aggregate and window functions, composed of DataFusion's.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion_common::{DFSchema, Result, ScalarValue};
use datafusion_expr::expr::{AggregateFunction, NullTreatment};
use datafusion_expr::{
    AggregateUDF, Expr, ExprSchemable, WindowFunctionDefinition, cast, lit, try_cast, when,
};
use datafusion_functions_aggregate::{
    array_agg, average, bool_and_or, count, first_last, min_max, regr, sum,
};
use tidegate_change::types::list_of;

use super::exact::{NumberOrigin, PRODUCT_SCALE_MAX};
use super::nested::member;
use super::numeric::number;
use super::{AnsiMode, Resolver, Typed, call, mismatch};
use crate::spark::cast::CastMode;
use crate::spark::extremes::last_extreme;
use crate::spark::functions::numbers::divide;
use crate::spark::kernel::Body;
use crate::spark::types::{bounded_decimal, digits};
use crate::spark::value::build;

/// The alias that marks a `first_value` which computes `min_by` or `max_by`.
pub const EXTREME_BY: &str = "extreme_by";

const NAMES: [&str; 26] = [
    "sum",
    "try_sum",
    "avg",
    "try_avg",
    "mean",
    "count_if",
    "max_by",
    "min_by",
    "collect_list",
    "array_agg",
    "collect_set",
    "listagg",
    "string_agg",
    "median",
    "mode",
    "percentile",
    "percentile_disc",
    "percentile_approx",
    "approx_percentile",
    "bool_and",
    "every",
    "bool_or",
    "any",
    "some",
    "min",
    "max",
];

pub(in crate::spark) fn is_aggregate(name: &str) -> bool {
    NAMES.contains(&name)
}

/// A call's `DISTINCT`, `FILTER`, `ORDER BY` and `OVER` clauses.
struct Clauses<'a> {
    whole: Expr,
    schema: &'a DFSchema,
    ansi: AnsiMode,
}

impl Clauses<'_> {
    /// Another aggregate function with the same clauses.
    fn apply(&self, function: Arc<AggregateUDF>, value: &Typed) -> Result<Typed> {
        // The name of an aggregate omits a cast of its argument, and must differ from that of one without it.
        let argument = match &value.expr {
            cast @ Expr::Cast(_) => cast.clone().alias(cast.to_string()),
            other => other.clone(),
        };
        let (mut whole, arguments) = (self.whole.clone(), vec![argument]);
        match &mut whole {
            Expr::AggregateFunction(own) => {
                let takes_nulls = function.supports_null_handling_clause();
                own.params.null_treatment = own.params.null_treatment.filter(|_| takes_nulls);
                (own.func, own.params.args) = (function, arguments);
            }
            Expr::WindowFunction(own) => {
                (own.fun, own.params.args) =
                    (WindowFunctionDefinition::AggregateUDF(function), arguments);
            }
            _ => {}
        }
        let data_type = whole.get_type(self.schema)?;
        match data_type {
            DataType::Decimal256(..) => Ok(Typed::new(whole, data_type)),
            _ => Typed::of(whole, self.schema),
        }
    }

    fn aggregate(&mut self) -> Option<&mut AggregateFunction> {
        if let Expr::AggregateFunction(own) = &mut self.whole {
            Some(own)
        } else {
            None
        }
    }

    /// The values that are not NULL, as an array.
    fn collect(&self, value: &Typed) -> Result<Typed> {
        call(
            "__collected",
            &[self.apply(array_agg::array_agg_udaf(), value)?],
        )
    }

    /// DataFusion's sums wrap, so exact numbers are added in a decimal that cannot overflow.
    fn sum(&self, value: &Typed, mode: CastMode) -> Result<Typed> {
        let value = number(value)?;
        let Some((precision, scale)) = digits(&value.data_type) else {
            return self.apply(sum::sum_udaf(), &value.to(&DataType::Float64)?);
        };
        let result = if value.data_type.is_integer() {
            DataType::Int64
        } else {
            bounded_decimal(precision + 10, scale)
        };
        let wide = if precision > 28 {
            DataType::Decimal256(60, scale as i8)
        } else {
            bounded_decimal(precision, scale)
        };
        let total = self.apply(sum::sum_udaf(), &value.natively(&wide))?;
        Ok(match (mode, self.ansi) {
            // `AnsiMode::finish` makes this cast wrap around.
            (CastMode::Strict, AnsiMode::Off) if result.is_integer() => total.to(&result)?,
            (CastMode::Strict, _) if value.origin == NumberOrigin::Exact => total.natively(&result),
            (CastMode::Try, _) | (_, AnsiMode::Off) => {
                Typed::new(try_cast(total.expr, result.clone()), result)
            }
            _ => total.natively(&result),
        })
    }

    fn average(&self, value: &Typed, mode: CastMode) -> Result<Typed> {
        let DataType::Decimal128(precision, scale) = value.data_type else {
            return self.apply(average::avg_udaf(), &value.implicitly(&DataType::Float64)?);
        };
        let parts = [
            self.sum(value, mode)?,
            self.apply(count::count_udaf(), value)?,
        ];
        // An exact product has far more fraction digits than Spark's, and few whole ones.
        let is_product =
            value.origin == NumberOrigin::Exact && i32::from(scale) >= PRODUCT_SCALE_MAX;
        let added = if is_product { 0 } else { 4 };
        let result = bounded_decimal(i32::from(precision) + 4, i32::from(scale) + added);
        Ok(match mode {
            CastMode::Try => Typed::kernel("try_mean", Body::Try(divide), &parts, result),
            _ => Typed::kernel("mean", Body::Strict(divide), &parts, result),
        })
    }

    /// `max_by` and `min_by`, which ignore rows whose key is NULL.
    fn extreme(mut self, value: &Typed, key: &Typed, is_least: bool) -> Result<Typed> {
        let has_key = key.expr.clone().is_not_null();
        if let Some(own) = self.aggregate() {
            own.params.order_by = vec![key.expr.clone().sort(is_least, is_least)];
            own.params.filter = Some(Box::new(
                own.params
                    .filter
                    .take()
                    .into_iter()
                    .fold(has_key, |both, filter| both.and(*filter)),
            ));
            let first = Arc::unwrap_or_clone(first_last::first_value_udaf());
            return self.apply(Arc::new(first.with_aliases([EXTREME_BY])), value);
        }
        let pair = call(
            "named_struct",
            &[
                Typed::literal("key"),
                key.clone(),
                Typed::literal("value"),
                value.clone(),
            ],
        )?;
        let pair = Typed::new(when(has_key, pair.expr).end()?, pair.data_type);
        let better = if is_least {
            Ordering::Less
        } else {
            Ordering::Greater
        };
        member(&self.apply(last_extreme(better), &pair)?, "value")
    }

    /// `listagg`, which joins bytes as bytes, and everything else as text.
    fn join(&mut self, value: &Typed, separator: &[Typed]) -> Result<Typed> {
        let is_distinct = self.aggregate().is_some_and(|call| call.params.distinct);
        let joined = if value.data_type == DataType::Binary {
            let empty = Typed::literal(ScalarValue::Binary(Some(Vec::new())));
            let separator = call("coalesce", &[separator, &[empty]].concat())?;
            ("__joined_bytes", self.collect(value)?, separator)
        } else {
            let text = value.implicitly(&DataType::Utf8)?;
            // With `DISTINCT`, DataFusion sorts only by the very value that it collects.
            let parts = if is_distinct {
                self.collect(value)?.to(&list_of(DataType::Utf8))?
            } else {
                self.collect(&text)?
            };
            let separator = call("coalesce", &[separator, &[Typed::literal("")]].concat())?;
            ("array_join", parts, separator)
        };

        let (function, parts, separator) = joined;
        let count = call("size", std::slice::from_ref(&parts))?;
        let has_parts = call(">", &[count, Typed::literal(0)])?;
        let joined = call(function, &[parts, separator])?;
        call(
            "if",
            &[has_parts, joined, Typed::literal(ScalarValue::Null)],
        )
    }

    /// Counts the rows in which no value is NULL.
    fn count_rows(&self, values: &[Typed]) -> Result<Typed> {
        let fields = values
            .iter()
            .enumerate()
            .flat_map(|(index, value)| [Typed::literal(index.to_string()), value.clone()]);
        let row = call("named_struct", &fields.collect::<Vec<_>>())?;
        let is_complete = values.iter().fold(lit(true), |all, value| {
            all.and(value.expr.clone().is_not_null())
        });
        self.apply(
            count::count_udaf(),
            &Typed::new(when(is_complete, row.expr).end()?, row.data_type),
        )
    }
}

pub(super) fn resolve(
    name: &str,
    whole: &Expr,
    schema: &DFSchema,
    resolver: &Resolver,
) -> Result<Expr> {
    let &Resolver(ansi, ref origins) = resolver;
    let arguments = match whole {
        Expr::AggregateFunction(own) => origins.all(&own.params.args, schema)?,
        Expr::WindowFunction(own) => origins.all(&own.params.args, schema)?,
        _ => Vec::new(),
    };
    super::check_comparable(name, &arguments)?;
    let clauses = Clauses {
        whole: whole.clone(),
        schema,
        ansi,
    };
    let resolved = match (name, arguments.as_slice()) {
        ("sum", [value]) => clauses.sum(value, CastMode::Strict),
        ("try_sum", [value]) => clauses.sum(value, CastMode::Try),
        ("avg" | "mean", [value]) => clauses.average(value, CastMode::Strict),
        ("try_avg", [value]) => clauses.average(value, CastMode::Try),
        ("min", [value]) => clauses.apply(min_max::min_udaf(), value),
        ("max", [value]) => clauses.apply(min_max::max_udaf(), value),
        ("count", [_, _, ..]) => clauses.count_rows(&arguments),
        ("count_if", [condition]) => {
            let counted = when(condition.implicitly(&DataType::Boolean)?.expr, lit(1)).end()?;
            clauses.apply(count::count_udaf(), &Typed::new(counted, DataType::Int32))
        }
        ("bool_and" | "every", [value]) => clauses.apply(
            bool_and_or::bool_and_udaf(),
            &value.implicitly(&DataType::Boolean)?,
        ),
        ("bool_or" | "any" | "some", [value]) => clauses.apply(
            bool_and_or::bool_or_udaf(),
            &value.implicitly(&DataType::Boolean)?,
        ),
        ("max_by" | "min_by", [value, key]) => clauses.extreme(value, key, name == "min_by"),
        _ if is_aggregate(name) => from_collected(name, &arguments, clauses),
        _ => return adapt(name, whole.clone(), &arguments),
    };
    Ok(resolved?.expr)
}

/// The aggregates that are computed from an array of all values.
fn from_collected(name: &str, arguments: &[Typed], mut clauses: Clauses<'_>) -> Result<Typed> {
    match (name, arguments) {
        ("collect_list" | "array_agg", [value]) => clauses.collect(value),
        ("collect_set", [value]) => {
            if let Some(own) = clauses.aggregate() {
                (own.params.distinct, own.params.null_treatment) =
                    (true, Some(NullTreatment::IgnoreNulls));
            }
            call("array_distinct", &[clauses.collect(value)?])
        }
        ("listagg" | "string_agg", [value, separator @ ..]) if separator.len() < 2 => {
            clauses.join(value, separator)
        }
        ("mode", [value] | [value, _]) => {
            call("__mode", &[clauses.collect(value)?, Typed::literal(true)])
        }
        ("mode", [value, _, is_ascending]) => {
            call("__mode", &[clauses.collect(value)?, is_ascending.clone()])
        }
        ("median", [value]) => call(
            "__percentile",
            &[
                clauses.collect(&value.implicitly(&DataType::Float64)?)?,
                Typed::literal(0.5),
            ],
        ),
        ("percentile", [value, rank]) => call(
            "__percentile",
            &[
                clauses.collect(&value.implicitly(&DataType::Float64)?)?,
                rank.clone(),
            ],
        ),
        ("percentile_disc", [rank, value, is_ascending]) => {
            // In descending order, it is the negated percentile of the negated values.
            let is_ascending = is_ascending.constant()?.is_true();
            let oriented = |value: Typed| {
                if is_ascending {
                    return Ok(value);
                }
                call("negative", &[value])
            };
            let values = clauses.collect(&oriented(value.implicitly(&DataType::Float64)?)?)?;
            oriented(call("__discrete_percentile", &[values, rank.clone()])?)
        }
        ("percentile_approx" | "approx_percentile", [value, rank] | [value, rank, _]) => {
            let value = if value.data_type == DataType::Utf8 {
                number(value)?
            } else {
                value.clone()
            };
            call(
                "__discrete_percentile",
                &[clauses.collect(&value)?, rank.clone()],
            )
        }
        _ => Err(mismatch(name, arguments)),
    }
}

/// Gives one of DataFusion's functions Spark's argument and result types.
fn adapt(name: &str, mut whole: Expr, arguments: &[Typed]) -> Result<Expr> {
    let is_statistic = ["stddev", "var", "corr", "covar_", "regr_"]
        .iter()
        .any(|prefix| name.starts_with(prefix));
    let own = match &mut whole {
        Expr::AggregateFunction(own) => &mut own.params.args,
        Expr::WindowFunction(own) => &mut own.params.args,
        _ => return Ok(whole),
    };
    match (name, arguments) {
        ("lead" | "lag", [value, _, default]) => {
            let value = match value.origin {
                NumberOrigin::Exact => &value.to(&Typed::common([value, default])?)?,
                _ => value,
            };
            // DataFusion takes the default only as a literal of the value's type.
            let default = default.to(&value.data_type)?.constant()?;
            let default = ScalarValue::try_from_array(&build(&[&default], &value.data_type)?, 0)?;
            (own[0], own[2]) = (value.expr.clone(), lit(default));
        }
        ("lead" | "lag" | "first_value" | "last_value" | "nth_value", [value, ..]) => {
            own[0] = value.expr.clone();
        }
        ("percentile_cont", [value, ..]) => own[0] = value.implicitly(&DataType::Float64)?.expr,
        _ if is_statistic => {
            *own = arguments
                .iter()
                .map(|value| Ok(value.implicitly(&DataType::Float64)?.expr))
                .collect::<Result<_>>()?;
        }
        ("row_number" | "rank" | "dense_rank" | "ntile", _) => {
            return Ok(cast(whole, DataType::Int32));
        }
        _ => {}
    }
    if name == "regr_r2" {
        return perfect_fit(whole);
    }
    Ok(whole)
}

/// A line fits perfectly if only y is constant, where DataFusion's `regr_r2` is NULL.
fn perfect_fit(r2: Expr) -> Result<Expr> {
    let with = |function: Arc<AggregateUDF>| {
        let mut call = r2.clone();
        match &mut call {
            Expr::AggregateFunction(call) => call.func = function,
            Expr::WindowFunction(call) => call.fun = function.into(),
            _ => {}
        }
        call
    };
    let varies_x = with(regr::regr_sxx_udaf()).gt(lit(0.0));
    let is_constant_y = with(regr::regr_syy_udaf()).eq(lit(0.0));
    when(varies_x.and(is_constant_y), lit(1.0)).otherwise(r2)
}
