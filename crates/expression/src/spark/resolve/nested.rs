//! Functions that build or take apart structs, maps, arrays and JSON, and the rows of generators.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, StructArray};
use arrow::datatypes::{DataType, Field, Fields};
use datafusion_common::{DataFusionError, Result, plan_datafusion_err, plan_err};
use datafusion_expr::Expr;
use datafusion_functions::core::expr_fn::get_field;
use tidegate_change::types::{list_of, map_of};
use tidegate_change::variant::VARIANT;

use super::{Typed, call, mismatch, native};
use crate::spark::CastMode;
use crate::spark::functions::{collections, pictures};
use crate::spark::json::convert::{Reading, from_json, to_json};
use crate::spark::json::path::member_text;
use crate::spark::json::variant;
use crate::spark::kernel::{Body, Row};
use crate::spark::syntax::parse_schema;
use crate::spark::types::{common_type, display, is_datetime, is_interval, map_parts, struct_of};
use crate::spark::value::Value;

pub(super) const NAMES: &str = "named_struct map map_entries map_from_entries __arrays_zip __zip_maps sequence \
    concat_ws from_json to_json variant_get try_variant_get to_variant_object to_number try_to_number __explode __posexplode __inline __json_tuple __column";

pub(super) fn resolve(name: &str, arguments: &[Typed]) -> Result<Option<Typed>> {
    let kernel = |body: Body, result: DataType| Typed::kernel(name, body, arguments, result);
    Ok(Some(match (name, arguments) {
        ("__access", [parent, key]) => match &parent.data_type {
            DataType::Struct(_) => member(parent, &key.constant_text()?)?,
            DataType::List(item)
                if item.data_type().is_nested() && key.data_type == DataType::Utf8 =>
            {
                member(parent, &key.constant_text()?)?
            }
            _ => call("__index", arguments)?,
        },
        ("named_struct", [_, _, ..]) if arguments.len().is_multiple_of(2) => {
            let to = named_fields(arguments, &|value| Some(value.data_type.clone()))?;
            let values: Vec<_> = arguments.iter().skip(1).step_by(2).cloned().collect();
            Typed::kernel(
                &format!("struct<{to}>"),
                Body::Columns(to_struct),
                &values,
                to,
            )
        }
        ("__arrays_zip", _) => {
            let fields = named_fields(arguments, &|array| element(&array.data_type).cloned())?;
            let arrays: Vec<_> = arguments.iter().skip(1).step_by(2).cloned().collect();
            Typed::kernel(
                &format!("arrays_zip<{fields}>"),
                Body::Strict(collections::zip),
                &arrays,
                list_of(fields),
            )
        }
        ("map", _) if arguments.len().is_multiple_of(2) => {
            let every_other = |first: usize| {
                call(
                    "array",
                    &arguments
                        .iter()
                        .skip(first)
                        .step_by(2)
                        .cloned()
                        .collect::<Vec<_>>(),
                )
            };
            call("map_from_arrays", &[every_other(0)?, every_other(1)?])?
        }
        ("map_entries", [map]) if let Some((key, value)) = map_parts(&map.data_type) => kernel(
            Body::Strict(collections::entries),
            list_of(struct_of([("key", key.clone()), ("value", value.clone())])),
        ),
        ("map_from_entries", [array])
            if let Some([key, value]) =
                element_fields(&array.data_type).map(|fields| &fields[..]) =>
        {
            kernel(
                Body::Strict(from_entries),
                map_of(key.data_type().clone(), value.data_type().clone()),
            )
        }
        ("__zip_maps", [left, right]) => zip_maps(left, right)?,
        ("sequence", [_, _] | [_, _, _]) => sequence(arguments)?,
        _ => return serialization(name, arguments),
    }))
}

/// The functions that turn nested values into text or hashes, and back.
fn serialization(name: &str, arguments: &[Typed]) -> Result<Option<Typed>> {
    Ok(Some(match (name, arguments) {
        ("concat_ws", [_, ..]) => {
            let text = |part: &Typed| match part.data_type {
                DataType::List(_) => part.implicitly(&list_of(DataType::Utf8)),
                _ => part.implicitly(&DataType::Utf8),
            };
            let parts = arguments.iter().map(text).collect::<Result<Vec<_>>>()?;
            Typed::kernel(
                name,
                Body::Nullable(collections::join_all),
                &parts,
                DataType::Utf8,
            )
        }
        ("hash" | "xxhash64", _) if arguments.iter().any(|value| has_map(&value.data_type)) => {
            return plan_err!(
                "{name} does not accept maps, because equal maps can differ in their order"
            );
        }
        // Spark takes a position where DataFusion takes flags.
        ("regexp_replace", [_, _, _, flags]) if flags.data_type == DataType::Utf8 => {
            native::call(name, arguments)?
        }
        ("from_json", [text, schema, options @ ..]) if options.len() < 2 => {
            let (to, text) = (type_in(schema)?, text.implicitly(&DataType::Utf8)?);
            let body = Body::Strict(|a| {
                let how = Reading {
                    fails_fast: a[1].is_true(),
                    unwraps: true,
                    date_format: a[2].text(),
                    timestamp_format: a[3].text(),
                };
                from_json(a[0].text(), &a.result, how)
            });
            Typed::kernel(
                &format!("from_json<{to}>"),
                body,
                &[&[text][..], &reading(options)?].concat(),
                to,
            )
        }
        ("to_json", [value, options @ ..]) if options.len() < 2 => {
            let keeps_nulls =
                Typed::literal(option(options, "ignoreNullFields", &["true", "false"])? == 1);
            let body = Body::Strict(|a| to_json(&a[0], &a.types[0], a[1].is_true()));
            Typed::kernel(name, body, &[value.clone(), keeps_nulls], DataType::Utf8)
        }
        _ => return conversion(name, arguments),
    }))
}

/// The functions of variants, and the others whose result type is given as text.
fn conversion(name: &str, arguments: &[Typed]) -> Result<Option<Typed>> {
    Ok(Some(match (name, arguments) {
        ("to_number" | "try_to_number", [text, format]) => {
            let parse = |a: &Row| pictures::to_number(a[0].text(), a[1].text(), &a.result);
            let body = if name == "to_number" {
                Body::Strict(parse)
            } else {
                Body::Try(parse)
            };
            let to = pictures::number_type(&format.constant_text()?)?;
            Typed::kernel(
                name,
                body,
                &[text.implicitly(&DataType::Utf8)?, format.clone()],
                to,
            )
        }
        ("__json_path", [value, _]) if value.data_type == VARIANT => {
            call("variant_get", arguments)?
        }
        ("variant_get" | "try_variant_get", [value, path, to @ ..]) if to.len() < 2 => {
            let body = Body::Strict(match name {
                "variant_get" => {
                    |a| variant::get(a[0].text(), a[1].text(), &a.result, CastMode::Strict)
                }
                _ => |a| variant::get(a[0].text(), a[1].text(), &a.result, CastMode::Try),
            });
            // A string is read as JSON text, which is how mirrors store a JSON column.
            let value = match value.data_type {
                DataType::Utf8 => value.clone(),
                _ => value.implicitly(&VARIANT)?,
            };
            let to = to.first().map_or(Ok(VARIANT), type_in)?;
            Typed::kernel(
                &format!("{name}<{to}>"),
                body,
                &[value, path.implicitly(&DataType::Utf8)?],
                to,
            )
        }
        ("to_variant_object", [value]) => value.to(&VARIANT)?,
        _ => return generator(name, arguments),
    }))
}

fn type_in(schema: &Typed) -> Result<DataType> {
    parse_schema(&schema.constant_text()?)
        .map_err(|error| DataFusionError::External(Box::new(error)))
}

/// The options of `from_json` as three arguments: whether it fails fast, and the formats of dates and timestamps.
fn reading(options: &[Typed]) -> Result<[Typed; 3]> {
    let options = options
        .first()
        .map(Typed::constant)
        .transpose()?
        .unwrap_or_default();
    let (mut fails_fast, mut date, mut timestamp) = (false, "", "");
    for (key, value) in options.entries() {
        match (
            key.text().to_lowercase().as_str(),
            value.text().to_lowercase().as_str(),
        ) {
            ("mode", mode @ ("permissive" | "failfast")) => fails_fast = mode == "failfast",
            ("dateformat", _) => date = value.text(),
            ("timestampformat", _) => timestamp = value.text(),
            // These affect only inference, or are the default.
            (
                "multiline" | "primitivesasstring" | "prefersdecimal" | "infertimestamp"
                | "dropfieldifallnull",
                _,
            )
            | ("allowsinglequotes" | "allownonnumericnumbers", "true")
            | ("allowcomments" | "allowunquotedfieldnames" | "allownumericleadingzeros", "false")
            | ("timezone", "utc") => {}
            _ => {
                return plan_err!(
                    "the JSON option {} = {} is not supported",
                    key.text(),
                    value.text()
                );
            }
        }
    }
    Ok([
        Typed::literal(fails_fast),
        Typed::literal(date),
        Typed::literal(timestamp),
    ])
}

fn has_map(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) => has_map(item.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| has_map(field.data_type())),
        other => map_parts(other).is_some(),
    }
}

fn element(data_type: &DataType) -> Option<&DataType> {
    if let DataType::List(item) = data_type {
        Some(item.data_type())
    } else {
        None
    }
}

fn element_fields(data_type: &DataType) -> Option<&Fields> {
    if let DataType::Struct(fields) = element(data_type)? {
        Some(fields)
    } else {
        None
    }
}

/// The struct type of alternating names and values.
fn named_fields(
    arguments: &[Typed],
    type_of: &dyn Fn(&Typed) -> Option<DataType>,
) -> Result<DataType> {
    let fields = arguments.as_chunks::<2>().0.iter().map(|[name, value]| {
        let data_type = type_of(value).ok_or_else(|| {
            plan_datafusion_err!("expected an array, found {}", display(&value.data_type))
        })?;
        Ok(Field::new(name.constant_text()?, data_type, true))
    });
    Ok(DataType::Struct(fields.collect::<Result<_>>()?))
}

fn to_struct(columns: &[ArrayRef], to: &DataType) -> Result<ArrayRef> {
    let DataType::Struct(fields) = to else {
        return plan_err!("expected a struct, found {}", display(to));
    };
    Ok(Arc::new(StructArray::try_new(
        fields.clone(),
        columns.to_vec(),
        None,
    )?))
}

fn from_entries(a: &Row) -> Result<Value> {
    let entries = a[0].items().iter().map(|entry| {
        Some((
            entry.items().first()?.clone(),
            entry.items().get(1)?.clone(),
        ))
    });
    entries
        .collect::<Option<_>>()
        .map_or(Ok(Value::Null), collections::map_of)
}

/// The index of the value of the one JSON option that is supported. The first value is the default.
fn option(options: &[Typed], name: &str, values: &[&str]) -> Result<usize> {
    let (options, mut chosen) = (
        options
            .first()
            .map(Typed::constant)
            .transpose()?
            .unwrap_or_default(),
        0,
    );
    for (key, value) in options.entries() {
        let known = values
            .iter()
            .position(|own| own.eq_ignore_ascii_case(value.text()))
            .filter(|_| key.text().eq_ignore_ascii_case(name));
        chosen = known.ok_or_else(|| {
            plan_datafusion_err!(
                "the JSON option {} = {} is not supported",
                key.text(),
                value.text()
            )
        })?;
    }
    Ok(chosen)
}

/// A struct for each key of two maps, with its value in both.
fn zip_maps(left: &Typed, right: &Typed) -> Result<Typed> {
    let parts = map_parts(&left.data_type).zip(map_parts(&right.data_type));
    let Some((key, l, r)) =
        parts.and_then(|(a, b)| Some((common_type(a.0, b.0)?, a.1.clone(), b.1.clone())))
    else {
        return Err(mismatch("map_zip_with", &[left.clone(), right.clone()]));
    };
    let body = Body::Strict(|a| {
        let mut others: BTreeMap<_, _> = a[1]
            .entries()
            .iter()
            .map(|(key, value)| (key, value))
            .collect();
        let firsts = a[0]
            .entries()
            .iter()
            .map(|(key, value)| [key, value, others.remove(key).unwrap_or(&Value::Null)]);
        let mut entries = Vec::from_iter(firsts);
        let rest = a[1]
            .entries()
            .iter()
            .filter(|(key, _)| others.contains_key(key));
        entries.extend(rest.map(|(key, value)| [key, &Value::Null, value]));
        Ok(entries
            .into_iter()
            .map(|own| Value::Struct(own.map(Value::clone).into()))
            .collect())
    });
    let maps = [
        left.to(&map_of(key.clone(), l.clone()))?,
        right.to(&map_of(key.clone(), r.clone()))?,
    ];
    Ok(Typed::kernel(
        "zip_maps",
        body,
        &maps,
        list_of(struct_of([("key", key), ("l", l), ("r", r)])),
    ))
}

fn sequence(arguments: &[Typed]) -> Result<Typed> {
    let has_interval = arguments
        .get(2)
        .is_some_and(|step| is_interval(&step.data_type));
    let bounds = &arguments[..if has_interval { 2 } else { arguments.len() }];
    let common = Typed::common(bounds)?;
    if !(is_datetime(&common) || (common.is_integer() && !has_interval)) {
        return Err(mismatch("sequence", arguments));
    }
    let converted = bounds
        .iter()
        .map(|bound| bound.to(&common))
        .chain(arguments[bounds.len()..].iter().cloned().map(Ok));
    let converted = converted.collect::<Result<Vec<_>>>()?;
    Ok(Typed::kernel(
        "sequence",
        Body::Strict(collections::sequence),
        &converted,
        list_of(common),
    ))
}

/// `parent.name`: a struct's field, that field of each element of an array, or a map's value.
pub(super) fn member(parent: &Typed, name: &str) -> Result<Typed> {
    let fields = match &parent.data_type {
        DataType::Struct(fields) => fields,
        DataType::Map(..) => return call("__index", &[parent.clone(), Typed::literal(name)]),
        other => element_fields(other)
            .ok_or_else(|| plan_datafusion_err!("{} has no field {name}", display(other)))?,
    };
    let exact = fields.iter().position(|field| field.name() == name);
    let Some(index) = exact.or_else(|| {
        fields
            .iter()
            .position(|field| field.name().eq_ignore_ascii_case(name))
    }) else {
        return plan_err!("{} has no field {name}", display(&parent.data_type));
    };
    let data_type = fields[index].data_type().clone();
    if let DataType::Struct(_) = parent.data_type {
        return Ok(Typed::new(
            get_field(parent.expr.clone(), fields[index].name().as_str()),
            data_type,
        ));
    }
    let body = Body::Strict(|a| {
        Ok(a[0]
            .items()
            .iter()
            .map(|item| item.items().get(a[1].int() as usize).cloned())
            .collect())
    });
    Ok(Typed::kernel(
        "fields",
        body,
        &[parent.clone(), Typed::literal(index as i32)],
        list_of(data_type),
    ))
}

/// Gives the map keys in a path of [`member`]s their original spelling.
pub(super) fn respell(path: &mut Expr, mut names: Vec<Expr>) {
    if let (Expr::ScalarFunction(call), Some(name)) = (path, names.pop()) {
        let is_key = call.name().ends_with("__index");
        if let [parent, key] = call.args.as_mut_slice() {
            if is_key
                && key
                    .as_literal()
                    .is_some_and(|own| own.try_as_str().is_some())
            {
                *key = name;
            }
            respell(parent, names);
        }
    }
}

/// A generator such as `explode` gives an array with one struct for each row, which the query unnests.
fn generator(name: &str, arguments: &[Typed]) -> Result<Option<Typed>> {
    Ok(Some(match (name, arguments) {
        ("__explode" | "__posexplode", [source]) => {
            let mut columns = match (element(&source.data_type), map_parts(&source.data_type)) {
                (Some(item), _) => vec![("col", item.clone())],
                (_, Some((key, value))) => vec![("key", key.clone()), ("value", value.clone())],
                _ => return Err(mismatch(name, arguments)),
            };
            let is_numbered = name == "__posexplode";
            columns.splice(0..0, is_numbered.then_some(("pos", DataType::Int32)));
            Typed::kernel(
                name,
                Body::Strict(explode),
                &[source.clone(), Typed::literal(is_numbered)],
                list_of(struct_of(columns)),
            )
        }
        ("__inline", [array]) if element_fields(&array.data_type).is_some() => array.clone(),
        ("__json_tuple", [_, _, ..]) => {
            let texts = arguments
                .iter()
                .map(|text| text.implicitly(&DataType::Utf8))
                .collect::<Result<Vec<_>>>()?;
            let columns = (1..texts.len())
                .map(|number| Field::new(format!("c{}", number - 1), DataType::Utf8, true));
            let body = Body::Nullable(|a| {
                let members = a[1..]
                    .iter()
                    .map(|name| member_text(a[0].text(), name.text()).into());
                Ok(Value::List(vec![Value::Struct(members.collect())]))
            });
            Typed::kernel(
                name,
                body,
                &texts,
                list_of(DataType::Struct(columns.collect())),
            )
        }
        // One column of a generated row, and how many the query has names for.
        ("__column", [row, index, count]) => match &row.data_type {
            DataType::Struct(fields) if fields.len() as i64 == count.constant()?.int() => {
                let field = fields
                    .get(index.constant()?.int() as usize)
                    .ok_or_else(|| mismatch(name, arguments))?;
                member(row, field.name())?
            }
            other => {
                return plan_err!(
                    "expected one alias for each generated column of {}",
                    display(other)
                );
            }
        },
        _ => return Ok(None),
    }))
}

fn explode(a: &Row) -> Result<Value> {
    let items = a[0].items().iter().map(|item| vec![item.clone()]);
    let rows = items.chain(
        a[0].entries()
            .iter()
            .map(|(key, value)| vec![key.clone(), value.clone()]),
    );
    let rows = rows.enumerate().map(|(position, mut columns)| {
        columns.splice(0..0, a[1].is_true().then(|| position.into()));
        Value::Struct(columns)
    });
    Ok(rows.collect())
}
