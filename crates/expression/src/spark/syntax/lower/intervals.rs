//! Interval literals. Spark takes their type from their units, and `resolve` from the parts of their value that are
//! not zero. A literal with a count of zero is rewritten so that the two agree.

use datafusion_sql::sqlparser::ast::{
    BinaryOperator, Expr, Interval, Value, WindowFrameBound, WindowSpec,
};

use crate::spark::syntax::text;

/// A count and its unit, in the singular.
type Term = (i64, String);

pub(super) fn prepare(expression: &mut Expr) {
    let Expr::Interval(interval) = expression else {
        return;
    };
    // In a window frame, DataFusion takes the count only as a string.
    if let Expr::Value(literal) = interval.value.as_mut()
        && let Value::Number(digits, _) = &mut literal.value
    {
        literal.value = Value::SingleQuotedString(std::mem::take(digits));
    }
    let Some(terms) = terms(interval).filter(|all| all.iter().any(|own| own.0 == 0)) else {
        return;
    };
    let are_in = |units: [&str; 2]| terms.iter().all(|own| units.contains(&own.1.as_str()));
    let unit = match () {
        () if are_in(["day", "week"]) => "1 day",
        () if are_in(["month", "year"]) => "1 month",
        () => return *expression = literal(&in_hours(&terms)),
    };
    if is_zero(&terms) {
        *expression = Expr::BinaryOp {
            left: Box::new(literal(unit)),
            op: BinaryOperator::Minus,
            right: Box::new(literal(unit)),
        };
    }
}

/// The offset of a frame must stay a literal, so one of zero is removed.
pub(super) fn prepare_frame(window: &mut WindowSpec) {
    let Some(frame) = &mut window.window_frame else {
        return;
    };
    for bound in frame.end_bound.iter_mut().chain([&mut frame.start_bound]) {
        if let WindowFrameBound::Preceding(Some(offset)) | WindowFrameBound::Following(Some(offset)) =
            bound
            && let Expr::Interval(interval) = offset.as_ref()
            && terms(interval).is_some_and(|all| is_zero(&all))
        {
            *bound = WindowFrameBound::CurrentRow;
        }
    }
}

fn is_zero(terms: &[Term]) -> bool {
    terms.iter().all(|own| own.0 == 0)
}

/// None unless the literal consists of whole numbers with their units.
fn terms(interval: &Interval) -> Option<Vec<Term>> {
    let (Expr::Value(counts), None) = (interval.value.as_ref(), &interval.last_field) else {
        return None;
    };
    let unit = interval.leading_field.as_ref().map(ToString::to_string);
    let text = format!("{counts} {}", unit.unwrap_or_default());
    let text = text.replace('\'', "").to_ascii_lowercase();
    let words: Vec<_> = text.split_whitespace().collect();
    let (pairs, []) = words.as_chunks() else {
        return None;
    };
    let term = |[count, unit]: &[&str; 2]| {
        Some((count.parse().ok()?, unit.trim_end_matches('s').to_owned()))
    };
    pairs.iter().map(term).collect()
}

fn in_hours(terms: &[Term]) -> String {
    let term = |(count, unit): &Term| match unit.as_str() {
        "day" => (i128::from(*count) * 24, "hour".to_owned()),
        "week" => (i128::from(*count) * 24 * 7, "hour".to_owned()),
        _ => (i128::from(*count), unit.clone()),
    };
    let (hours, others): (Vec<_>, Vec<_>) = terms.iter().map(term).partition(|own| own.1 == "hour");
    let others = others
        .iter()
        .map(|(count, unit)| format!(" {count} {unit}"));
    let hours: i128 = hours.iter().map(|own| own.0).sum();
    format!("{hours} hour{}", others.collect::<String>())
}

fn literal(terms: &str) -> Expr {
    Expr::Interval(Interval {
        value: Box::new(text(terms)),
        leading_field: None,
        leading_precision: None,
        last_field: None,
        fractional_seconds_precision: None,
    })
}
