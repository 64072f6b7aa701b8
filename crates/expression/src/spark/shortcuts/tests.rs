//! A single row never takes a shortcut, so it is the reference for a batch.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, Date32Array, Decimal128Array, Float64Array, Int32Array, Int64Array, RecordBatch,
    TimestampMicrosecondArray,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tidegate_change::spec::Dialect;

use crate::Compiled;
use crate::spark::AnsiMode;

const ROWS: usize = 3;
const NUMBERS: [&str; 9] = [
    "price", "wide", "whole", "fraction", "i", "l", "f", "7", "0.25",
];
const BINARY: [&str; 11] = [
    "# + @",
    "# - @",
    "# * @",
    "# / @",
    "# % @",
    "# div @",
    "pmod(#, @)",
    "try_add(#, @)",
    "try_subtract(#, @)",
    "try_multiply(#, @)",
    "try_divide(#, @)",
];
const UNARY: [&str; 8] = [
    "round(#)",
    "round(#, 1)",
    "round(#, 12)",
    "round(#, -1)",
    "CAST(# AS DOUBLE)",
    "CAST(# AS DECIMAL(5, 1))",
    "CAST(# AS DECIMAL(38, 20))",
    "TRY_CAST(# AS DECIMAL(12, 0))",
];
const OTHERS: [&str; 17] = [
    "i & l",
    "i | i",
    "l ^ 5",
    "year(d)",
    "quarter(d)",
    "month(t)",
    "day(d)",
    "dayofweek(d)",
    "datediff(d, t)",
    "date_add(d, i)",
    "date_sub(d, 30)",
    "date_trunc('month', t)",
    "date_trunc('week', d)",
    "date_trunc('x', t)",
    "CAST(d AS TIMESTAMP)",
    "CAST(t AS DATE)",
    "CAST(d AS TIMESTAMP_NTZ)",
];

/// Values of any length up to a limit, with the limit itself, zeros, ties and NULLs.
fn values(rng: &mut StdRng, limit: i128) -> Vec<Option<i128>> {
    let mut value = || {
        let power = 10_i128.pow(rng.random_range(0..=limit.ilog10()));
        let any = rng.random_range(0..=power);
        let size = *[limit, 0, 1, power / 2, any, any, any % 1000, any % 1000].choose(rng)?;
        let sign = if rng.random() { 1 } else { -1 };
        rng.random_bool(0.9).then_some(sign * size)
    };
    (0..ROWS).map(|_| value()).collect()
}

fn batch(rng: &mut StdRng) -> RecordBatch {
    let mut decimals = |precision: u8, scale| {
        let values = Decimal128Array::from(values(rng, 10_i128.pow(precision.into()) - 1));
        Arc::new(values.with_precision_and_scale(precision, scale).unwrap()) as ArrayRef
    };
    let mut columns = vec![
        ("price", decimals(15, 2)),
        ("wide", decimals(38, 10)),
        ("whole", decimals(38, 0)),
        ("fraction", decimals(20, 20)),
    ];
    let mut longs = |limit: i64| {
        let values = values(rng, limit.into()).into_iter();
        values.map(|value| value.map(|value| i64::try_from(value).unwrap()))
    };
    let int = |value: Option<i64>| value.map(|value| i32::try_from(value).unwrap());
    let doubles = longs(1 << 60).map(|value| value.map(|value| value as f64 / 100.0));
    columns.extend::<[(_, ArrayRef); 5]>([
        (
            "i",
            Arc::new(Int32Array::from_iter(longs(i32::MAX.into()).map(int))),
        ),
        ("l", Arc::new(Int64Array::from_iter(longs(i64::MAX)))),
        ("f", Arc::new(Float64Array::from_iter(doubles))),
        (
            "d",
            Arc::new(Date32Array::from_iter(longs(i32::MAX.into()).map(int))),
        ),
        (
            "t",
            Arc::new(TimestampMicrosecondArray::from_iter(longs(i64::MAX)).with_timezone("UTC")),
        ),
    ]);
    RecordBatch::try_from_iter_with_nullable(
        columns
            .into_iter()
            .map(|(name, values)| (name, values, true)),
    )
    .unwrap()
}

#[test]
fn a_batch_has_the_results_and_errors_of_its_rows() {
    let mut texts = OTHERS.map(String::from).to_vec();
    for left in &NUMBERS[..7] {
        texts.extend(UNARY.map(|form| form.replace('#', left)));
        for right in NUMBERS {
            texts.extend(BINARY.map(|form| form.replace('#', left).replace('@', right)));
        }
    }
    // Spark has no integer division of doubles.
    texts.retain(|text| !text.contains("f div") && !text.ends_with("div f"));

    let mut rng = StdRng::seed_from_u64(1);
    let batches: Vec<_> = (0..24).map(|_| batch(&mut rng)).collect();
    for (text, ansi) in texts
        .iter()
        .flat_map(|text| [(text, AnsiMode::On), (text, AnsiMode::Off)])
    {
        let compiled =
            Compiled::new_with(Dialect::Spark, ansi, text, &batches[0].schema()).expect(text);
        for batch in &batches {
            let rows = (0..ROWS).map(|row| compiled.evaluate(&batch.slice(row, 1)).ok());
            let expected: Option<Vec<_>> = rows.collect();
            let found = compiled.evaluate(batch).ok();
            let found = found.map(|found| (0..ROWS).map(|row| found.slice(row, 1)).collect());
            assert_eq!(found, expected, "{text} with {ansi:?} over {batch:?}");
        }
    }
}
