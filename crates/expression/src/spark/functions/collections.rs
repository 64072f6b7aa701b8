//! Functions on arrays and maps.

use std::collections::BTreeSet;

use arrow::datatypes::DataType;
use datafusion_common::{DataFusionError, Result, exec_err};

use super::{Definition, nullable, strict};
use crate::spark::kernel::Row;
use crate::spark::time::{self, DAY};
use crate::spark::value::size::{self, check_bytes, check_elements};
use crate::spark::value::{Value, invalid_value, overflow};

pub(super) const FUNCTIONS: &[Definition] = &[
    nullable("array(T...) array<T>", |a| {
        check_bytes(a.iter().map(size::of_value).sum())?;
        Ok(a.iter().cloned().collect())
    }),
    strict("size|cardinality|array_size(array<T>) int", |a| {
        Ok(a[0].items().len().into())
    }),
    strict("size|cardinality(map<K,V>) int", |a| {
        Ok(a[0].entries().len().into())
    }),
    strict("__index(array<T>, int) T", |a| {
        at(a).ok_or_else(|| out_of_bounds(a))
    }),
    strict("get(array<T>, int) T", |a| Ok(at(a).into())),
    strict("element_at(array<T>, int) T", |a| {
        element_at(a)?.ok_or_else(|| out_of_bounds(a))
    }),
    strict("try_element_at(array<T>, int) T", |a| {
        Ok(element_at(a)?.into())
    }),
    strict("element_at|try_element_at|__index(map<K,V>, K) V", |a| {
        Ok(a[0]
            .entries()
            .iter()
            .find(|(key, _)| *key == a[1])
            .map(|(_, value)| value.clone())
            .into())
    }),
    strict("array_contains(array<T>, T) boolean", |a| {
        Ok(found_or_unknown(
            a[0].items().contains(&a[1]),
            has_null(&a[0]),
        ))
    }),
    strict("arrays_overlap(array<T>, array<T>) boolean", |a| {
        let others: BTreeSet<_> = present(&a[1]).collect();
        let is_unknown = a.iter().any(has_null) && a.iter().all(|array| !array.items().is_empty());
        Ok(found_or_unknown(
            present(&a[0]).any(|item| others.contains(item)),
            is_unknown,
        ))
    }),
    strict("array_position(array<T>, T) bigint", |a| {
        Ok(a[0]
            .items()
            .iter()
            .position(|item| *item == a[1])
            .map_or(0, |index| index + 1)
            .into())
    }),
    strict("array_remove(array<T>, T) array<T>", |a| {
        Ok(a[0]
            .items()
            .iter()
            .filter(|item| **item != a[1])
            .cloned()
            .collect())
    }),
    strict("array_compact(array<T>) array<T>", |a| {
        Ok(present(&a[0]).cloned().collect())
    }),
    nullable("__collected(array<T>) array<T>", |a| {
        Ok(present(&a[0]).cloned().collect())
    }),
    strict("array_distinct(array<T>) array<T>", |a| {
        Ok(distinct(a[0].items().iter()))
    }),
    strict("array_union(array<T>, array<T>) array<T>", |a| {
        Ok(distinct(a.iter().flat_map(Value::items)))
    }),
    strict("array_intersect(array<T>, array<T>) array<T>", |a| {
        Ok(by_membership(a, true))
    }),
    strict("array_except(array<T>, array<T>) array<T>", |a| {
        Ok(by_membership(a, false))
    }),
    strict("array_max(array<T>) T", |a| {
        Ok(present(&a[0]).max().cloned().into())
    }),
    // The most frequent value; of several, the lowest or the highest.
    strict("__mode(array<T>, boolean) T", |a| {
        let mut items = Vec::from_iter(present(&a[0]));
        items.sort_by(|x, y| if a[1].is_true() { x.cmp(y) } else { y.cmp(x) });
        let runs = items.chunk_by(|x, y| x == y).rev();
        Ok(runs
            .max_by_key(|run| run.len())
            .map(|run| run[0].clone())
            .into())
    }),
    strict("array_min(array<T>) T", |a| {
        Ok(present(&a[0]).min().cloned().into())
    }),
    nullable("greatest(T, T...) T", |a| {
        Ok(a.iter().rev().max().cloned().into())
    }),
    nullable("least(T, T...) T", |a| {
        Ok(a.iter()
            .filter(|value| !value.is_null())
            .min()
            .cloned()
            .into())
    }),
    nullable("array_append(array<T>, T) array<T>", |a| {
        insert(&a[0], -1, &a[1])
    }),
    nullable("array_prepend(array<T>, T) array<T>", |a| {
        insert(&a[0], 1, &a[1])
    }),
    nullable("array_insert(array<T>, int, T) array<T>", |a| {
        if a[1].is_null() {
            Ok(Value::Null)
        } else {
            insert(&a[0], a[1].int(), &a[2])
        }
    }),
    strict("sort_array(array<T>, boolean?) array<T>", |a| {
        let mut items = a[0].items().to_vec();
        let is_ascending = a.get(1).is_none_or(Value::is_true);
        items.sort_by(|x, y| if is_ascending { x.cmp(y) } else { y.cmp(x) });
        Ok(Value::List(items))
    }),
    strict("array_sort(array<T>) array<T>", |a| {
        let mut items = a[0].items().to_vec();
        items.sort_by(|x, y| (x.is_null(), x).cmp(&(y.is_null(), y)));
        Ok(Value::List(items))
    }),
    strict("reverse(array<T>) array<T>", |a| {
        Ok(a[0].items().iter().rev().cloned().collect())
    }),
    strict("concat(array<T>, array<T>...) array<T>", |a| flatten(a)),
    strict("flatten(array<array<T>>) array<T>", |a| {
        flatten(a[0].items())
    }),
    strict("slice(array<T>, int, int) array<T>", slice),
    nullable("array_repeat(T, int) array<T>", |a| {
        let count = usize::try_from(a[1].int()).unwrap_or(0);
        check_elements(count)?;
        check_bytes(count * size::of_value(&a[0]))?;
        Ok((!a[1].is_null())
            .then(|| Value::List(vec![a[0].clone(); count]))
            .into())
    }),
    strict("array_join(array<string>, string, string?) string", |a| {
        let items = a[0]
            .items()
            .iter()
            .filter_map(|item| if item.is_null() { a.get(2) } else { Some(item) });
        join(items.collect(), a[1].text())
    }),
    strict("__joined_bytes(array<binary>, binary) binary", |a| {
        let parts = Vec::from_iter(present(&a[0]).map(Value::bytes));
        let separator = a[1].bytes();
        check_bytes(parts.iter().map(|part| part.len() + separator.len()).sum())?;
        Ok(parts.join(separator).into())
    }),
    strict("map_keys(map<K,V>) array<K>", |a| {
        Ok(a[0].entries().iter().map(|(key, _)| key.clone()).collect())
    }),
    strict("map_values(map<K,V>) array<V>", |a| {
        Ok(a[0]
            .entries()
            .iter()
            .map(|(_, value)| value.clone())
            .collect())
    }),
    strict("map_contains_key(map<K,V>, K) boolean", |a| {
        Ok(a[0].entries().iter().any(|(key, _)| *key == a[1]).into())
    }),
    strict("map_concat(map<K,V>, map<K,V>...) map<K,V>", |a| {
        map_of(a.iter().flat_map(Value::entries).cloned().collect())
    }),
    strict("map_from_arrays(array<K>, array<V>) map<K,V>", |a| {
        if a[0].items().len() != a[1].items().len() {
            return Err(invalid_value("a map needs as many keys as values"));
        }
        map_of(
            a[0].items()
                .iter()
                .cloned()
                .zip(a[1].items().iter().cloned())
                .collect(),
        )
    }),
];

fn present(array: &Value) -> impl Iterator<Item = &Value> {
    array.items().iter().filter(|item| !item.is_null())
}

fn has_null(array: &Value) -> bool {
    array.items().iter().any(Value::is_null)
}

fn found_or_unknown(is_found: bool, is_unknown: bool) -> Value {
    (is_found || !is_unknown).then_some(is_found).into()
}

fn at(a: &Row) -> Option<Value> {
    a[0].items().get(usize::try_from(a[1].int()).ok()?).cloned()
}

fn out_of_bounds(a: &Row) -> DataFusionError {
    let (index, count) = (a[1].int(), a[0].items().len());
    invalid_value(format!(
        "index {index} is out of bounds for an array of {count} elements; get and try_element_at return NULL instead"
    ))
}

/// The offset of a position that counts from 1, or from -1 at the end.
fn offset(position: i64, count: usize) -> Result<Option<usize>> {
    match position {
        0 => exec_err!("array positions count from 1 or -1, found 0"),
        1.. => Ok(Some(position as usize - 1)),
        _ => Ok(count.checked_sub(position.unsigned_abs() as usize)),
    }
}

fn element_at(a: &Row) -> Result<Option<Value>> {
    let items = a[0].items();
    Ok(offset(a[1].int(), items.len())?
        .and_then(|index| items.get(index))
        .cloned())
}

fn slice(a: &Row) -> Result<Value> {
    let Ok(length) = usize::try_from(a[2].int()) else {
        return exec_err!("the length of a slice must not be negative");
    };
    let items = a[0].items();
    let start = offset(a[1].int(), items.len())?.unwrap_or(items.len());
    Ok(items.iter().skip(start).take(length).cloned().collect())
}

/// Inserts an item so that it has this position, padding with NULL.
fn insert(array: &Value, position: i64, item: &Value) -> Result<Value> {
    if array.is_null() {
        return Ok(Value::Null);
    }
    let mut items = array.items().to_vec();
    let count = (items.len() + 1).max(position.unsigned_abs() as usize);
    check_elements(count)?;
    let padding_at = if position < 0 { 0 } else { items.len() };
    items.splice(
        padding_at..padding_at,
        vec![Value::Null; count - 1 - items.len()],
    );
    items.insert(offset(position, count)?.unwrap_or(0), item.clone());
    Ok(Value::List(items))
}

fn distinct<'a>(items: impl Iterator<Item = &'a Value>) -> Value {
    let mut seen = BTreeSet::new();
    items.filter(|item| seen.insert(*item)).cloned().collect()
}

fn by_membership(a: &Row, is_member: bool) -> Value {
    let others: BTreeSet<_> = a[1].items().iter().collect();
    distinct(
        a[0].items()
            .iter()
            .filter(|item| others.contains(item) == is_member),
    )
}

fn flatten(arrays: &[Value]) -> Result<Value> {
    check_elements(arrays.iter().map(|array| array.items().len()).sum())?;
    check_bytes(arrays.iter().map(size::of_value).sum())?;
    let items = arrays.iter().flat_map(Value::items).cloned();
    Ok(if arrays.iter().any(Value::is_null) {
        Value::Null
    } else {
        items.collect()
    })
}

fn join(parts: Vec<&Value>, separator: &str) -> Result<Value> {
    check_bytes(
        parts
            .iter()
            .map(|part| part.text().len() + separator.len())
            .sum(),
    )?;
    Ok(parts
        .into_iter()
        .map(Value::text)
        .collect::<Vec<_>>()
        .join(separator)
        .into())
}

/// `concat_ws`, which flattens arrays and skips NULL.
pub(in crate::spark) fn join_all(a: &Row) -> Result<Value> {
    let parts = a[1..].iter().flat_map(|part| match part {
        Value::List(items) => items.as_slice(),
        _ => std::slice::from_ref(part),
    });
    if a[0].is_null() {
        Ok(Value::Null)
    } else {
        join(parts.filter(|part| !part.is_null()).collect(), a[0].text())
    }
}

pub(in crate::spark) fn map_of(entries: Vec<(Value, Value)>) -> Result<Value> {
    let mut seen = BTreeSet::new();
    if !entries
        .iter()
        .all(|(key, _)| !key.is_null() && seen.insert(key))
    {
        return Err(invalid_value(
            "the keys of a map must be distinct and not NULL",
        ));
    }
    Ok(Value::Map(entries))
}

pub(in crate::spark) fn entries(a: &Row) -> Result<Value> {
    Ok(a[0]
        .entries()
        .iter()
        .map(|(key, value)| Value::Struct(vec![key.clone(), value.clone()]))
        .collect())
}

pub(in crate::spark) fn zip(a: &Row) -> Result<Value> {
    let count = a.iter().map(|array| array.items().len()).max().unwrap_or(0);
    check_elements(count * a.len())?;
    let row = |index| {
        Value::Struct(
            a.iter()
                .map(|array| array.items().get(index).cloned().into())
                .collect(),
        )
    };
    Ok((0..count).map(row).collect())
}

/// The values from a start to a stop, inclusive. They are integers, dates or timestamps.
pub(in crate::spark) fn sequence(a: &Row) -> Result<Value> {
    let is_date = a.types[0] == DataType::Date32;
    let position = |value: &Value| {
        if is_date {
            time::midnight(value.int())
        } else {
            Ok(value.int())
        }
    };
    let (start, stop) = (position(&a[0])?, position(&a[1])?);
    let (months, step) = match a.get(2) {
        Some(Value::Interval(months, micros)) => (i64::from(*months), *micros),
        Some(step) => (0, step.int()),
        None => (
            0,
            if start <= stop { 1 } else { -1 } * if a.types[0].is_integer() { 1 } else { DAY },
        ),
    };
    let shortest = i128::from(months) * i128::from(28 * DAY) + i128::from(step);
    let distance = i128::from(stop) - i128::from(start);
    if distance != 0 && distance.signum() != shortest.signum() {
        return exec_err!("the step of a sequence must lead from its start to its stop");
    }
    let steps = usize::try_from(distance.checked_div(shortest).unwrap_or(0)).unwrap_or(usize::MAX);
    check_elements(steps)?;
    let mut items = Vec::new();
    for index in 0..=steps as i64 {
        let next = time::add(
            start,
            months * index,
            step.checked_mul(index).ok_or_else(overflow)?,
        )?;
        if (shortest > 0 && next > stop) || (shortest < 0 && next < stop) {
            break;
        }
        items.push(match a[0] {
            Value::Date(_) => time::date_of(next),
            Value::Timestamp(_) => Value::Timestamp(next),
            _ => Value::Int(next),
        });
    }
    Ok(Value::List(items))
}
