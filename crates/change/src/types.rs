//! Delta type names, as specs and table schemas write them, and the Arrow types that stand for them.
//!
//! Source: Delta protocol, "Schema Serialization Format". Timestamps count microseconds.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Fields, TimeUnit};

use crate::variant::{VARIANT, has_variant};
use crate::{Code, Error, Result};

/// Most digits that a Delta decimal holds.
pub const DECIMAL_DIGITS_MAX: u8 = 38;

/// Deepest nesting of a declared type.
const NESTING_MAX: usize = 32;

/// The Arrow type of a Delta `timestamp`.
#[must_use]
pub fn timestamp_utc() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

/// Parses a type as a spec writes it: `long`, `decimal(10,2)`, `array<string>`, `struct<a:long,b:…>`.
///
/// A member's name goes to the first colon; between backticks it may hold anything, a backtick twice.
///
/// # Errors
/// `INVALID_SPEC` for an unknown name, with a hint that offers `string` for decimals of more than 38 digits (R-K9).
pub fn parse_type(text: &str) -> Result<DataType> {
    parse(text, false)
}

/// Like [`parse_type`], and accepts `variant`.
///
/// # Errors
/// As for [`parse_type`].
pub fn parse_sql_type(text: &str) -> Result<DataType> {
    parse(text, true)
}

fn parse(text: &str, has_variants: bool) -> Result<DataType> {
    let mut parser = Parser {
        rest: text,
        text,
        has_variants,
    };
    let parsed = parser.parse(0)?;
    parser.skip_space();
    if parser.rest.is_empty() {
        Ok(parsed)
    } else {
        Err(parser.invalid("unexpected text after the type"))
    }
}

/// The name of an Arrow type, as specs write it; the inverse of [`parse_type`].
///
/// # Errors
/// `UNSUPPORTED` for an Arrow type that no Delta type stands for.
pub fn type_name(data_type: &DataType) -> Result<String> {
    match has_variant(data_type) {
        true => Err(no_delta_type(&VARIANT)),
        false => sql_type_name(data_type),
    }
}

/// The inverse of [`parse_sql_type`].
///
/// # Errors
/// As for [`type_name`].
pub fn sql_type_name(data_type: &DataType) -> Result<String> {
    Ok(match data_type {
        DataType::Utf8 => "string".into(),
        &VARIANT => "variant".into(),
        DataType::Int64 => "long".into(),
        DataType::Int32 => "integer".into(),
        DataType::Int16 => "short".into(),
        DataType::Int8 => "byte".into(),
        DataType::Float64 => "double".into(),
        DataType::Float32 => "float".into(),
        DataType::Boolean => "boolean".into(),
        DataType::Date32 => "date".into(),
        DataType::Binary => "binary".into(),
        DataType::Timestamp(TimeUnit::Microsecond, Some(_)) => "timestamp".into(),
        DataType::Timestamp(TimeUnit::Microsecond, None) => "timestamp_ntz".into(),
        DataType::Decimal128(precision, scale) => format!("decimal({precision},{scale})"),
        DataType::List(item) => format!("array<{}>", sql_type_name(item.data_type())?),
        DataType::Map(entries, _) => match entries.data_type() {
            DataType::Struct(pair) if pair.len() == 2 => {
                let mut names = pair.iter().map(|field| sql_type_name(field.data_type()));
                let key = names.next().transpose()?.unwrap_or_default();
                let value = names.next().transpose()?.unwrap_or_default();
                format!("map<{key},{value}>")
            }
            _ => return Err(no_delta_type(data_type)),
        },
        DataType::Struct(fields) => {
            let mut members = Vec::with_capacity(fields.len());
            for field in fields {
                members.push(format!(
                    "{}:{}",
                    member_name(field.name()),
                    sql_type_name(field.data_type())?
                ));
            }
            format!("struct<{}>", members.join(","))
        }
        _ => return Err(no_delta_type(data_type)),
    })
}

/// The name that Databricks shows for a type.
///
/// # Errors
/// As for [`type_name`].
pub fn sql_name(data_type: &DataType) -> Result<String> {
    Ok(match data_type {
        DataType::Int64 => "bigint".to_owned(),
        DataType::Int32 => "int".to_owned(),
        DataType::Int16 => "smallint".to_owned(),
        DataType::Int8 => "tinyint".to_owned(),
        other => sql_type_name(other)?,
    })
}

/// A member's name as the text of its struct has it: in backticks where it would be read as something else.
fn member_name(name: &str) -> Cow<'_, str> {
    if name.contains([':', ',', '<', '>', '`']) || name.trim() != name {
        Cow::Owned(format!("`{}`", name.replace('`', "``")))
    } else {
        Cow::Borrowed(name)
    }
}

/// An array type with nullable elements, in the form that every Tidegate array has.
#[must_use]
pub fn list_of(item: DataType) -> DataType {
    DataType::List(Arc::new(Field::new("element", item, true)))
}

/// A map type with nullable values, in the form that every Tidegate array has.
#[must_use]
pub fn map_of(key: DataType, value: DataType) -> DataType {
    let pair = Fields::from(vec![
        Field::new("key", key, false),
        Field::new("value", value, true),
    ]);
    DataType::Map(
        Arc::new(Field::new("key_value", DataType::Struct(pair), false)),
        false,
    )
}

/// Whether values of `from` are values of `to` without loss (R-E2: widening).
#[must_use]
pub fn widens_to(from: &DataType, to: &DataType) -> bool {
    use DataType::{Date32, Decimal128, Float32, Float64, Int8, Int16, Int32, Int64, Timestamp};
    match (from, to) {
        (a, b) if a == b => true,
        (Int8, Int16 | Int32 | Int64) | (Int16, Int32 | Int64) | (Int32, Int64) => true,
        (Float32, Float64) | (Int8 | Int16 | Int32, Float64) => true,
        (Date32, Timestamp(TimeUnit::Microsecond, None)) => true,
        (Decimal128(p, s), Decimal128(q, t)) => {
            t >= s && i16::from(*q) - i16::from(*t) >= i16::from(*p) - i16::from(*s)
        }
        (Int8 | Int16 | Int32, Decimal128(p, s)) => i16::from(*p) - i16::from(*s) >= 10,
        (Int64, Decimal128(p, s)) => i16::from(*p) - i16::from(*s) >= 20,
        _ => false,
    }
}

/// Whether a widening adds values between the old ones, as `int` to `double` does, but `int` to `long` does not.
///
/// DuckDB rounds a filter's constant to the type in each file. In a file of integers, `n < 7.2` becomes `n < 7` and loses
/// the rows with 7, so the files of the narrow type must be rewritten.
#[must_use]
pub fn refines_to(from: &DataType, to: &DataType) -> bool {
    let scale = |data_type: &DataType| match data_type {
        DataType::Decimal128(_, scale) => Some(*scale),
        other => other.is_integer().then_some(0),
    };
    let keeps_scale = scale(from).is_some() && scale(from) == scale(to);
    from != to && widens_to(from, to) && !keeps_scale
}

/// Whether a change of type is the one that requires a rewrite of the table, because Delta cannot widen it (R-E2).
#[must_use]
pub fn is_long_to_double(from: &DataType, to: &DataType) -> bool {
    *from == DataType::Int64 && *to == DataType::Float64
}

/// Whether a string gets another type, as an inferred field or sequence can. That also requires a rewrite (R-E2).
#[must_use]
pub fn is_text_to_typed(from: &DataType, to: &DataType) -> bool {
    *from == DataType::Utf8 && *to != DataType::Utf8
}

/// Whether a batch can change an inferred type in this way by rewriting the table.
#[must_use]
pub fn is_inferred_again(from: &DataType, to: &DataType) -> bool {
    is_long_to_double(from, to) || is_text_to_typed(from, to)
}

/// Whether a change of a primitive type undoes a widening or a conversion to a double, as a restore can.
#[must_use]
pub fn narrows_to(from: &DataType, to: &DataType) -> bool {
    from != to && (widens_to(to, from) || is_long_to_double(to, from))
}

/// Whether [`narrows_to`] holds at any depth.
#[must_use]
pub fn is_narrowed(from: &DataType, to: &DataType) -> bool {
    has_leaf_change(from, to, narrows_to)
}

/// Selects changes of a primitive type, given the old and the new type.
pub type LeafChange = fn(&DataType, &DataType) -> bool;

/// `from` with those primitive types of `to`, at any depth, that `change` selects. Struct fields are matched by name.
#[must_use]
pub fn change_leaves(from: &DataType, to: &DataType, change: LeafChange) -> DataType {
    let changed = |from: &Field, to: &Field| {
        let data_type = change_leaves(from.data_type(), to.data_type(), change);
        Arc::new(from.clone().with_data_type(data_type))
    };
    match (from, to) {
        (DataType::List(from), DataType::List(to)) => DataType::List(changed(from, to)),
        (DataType::Map(from, is_sorted), DataType::Map(to, _)) => {
            DataType::Map(changed(from, to), *is_sorted)
        }
        (DataType::Struct(from), DataType::Struct(to)) => {
            let fields = from.iter().map(|field| match to.find(field.name()) {
                Some((_, other)) => changed(field, other),
                None => Arc::clone(field),
            });
            DataType::Struct(fields.collect())
        }
        _ if change(from, to) => to.clone(),
        _ => from.clone(),
    }
}

/// Whether [`change_leaves`] would change anything.
#[must_use]
pub fn has_leaf_change(from: &DataType, to: &DataType, change: LeafChange) -> bool {
    from != to && change_leaves(from, to, change) != *from
}

/// Whether `to` differs from `from` only by wider types and appended struct fields, at any depth (R-E1, R-E2).
#[must_use]
pub fn evolves_to(from: &DataType, to: &DataType) -> bool {
    gains_fields(&change_leaves(from, to, widens_to), to)
}

/// Whether `to` is `from` with struct fields appended, at any depth (R-E1).
#[must_use]
pub fn gains_fields(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::List(a), DataType::List(b)) | (DataType::Map(a, _), DataType::Map(b, _)) => {
            gains_fields(a.data_type(), b.data_type())
        }
        (DataType::Struct(a), DataType::Struct(b)) => {
            a.len() <= b.len()
                && a.iter().zip(b).all(|(a, b)| {
                    a.name() == b.name() && gains_fields(a.data_type(), b.data_type())
                })
        }
        _ => from == to,
    }
}

/// Whether the type, or a type nested in it, is a matching primitive.
pub fn contains(data_type: &DataType, matches: &dyn Fn(&DataType) -> bool) -> bool {
    match data_type {
        DataType::List(item) | DataType::Map(item, _) => contains(item.data_type(), matches),
        DataType::Struct(fields) => fields
            .iter()
            .any(|field| contains(field.data_type(), matches)),
        primitive => matches(primitive),
    }
}

/// Whether the type orders its values, as keys and sequences need (R-S1, R-K4).
#[must_use]
pub fn is_orderable(data_type: &DataType) -> bool {
    match data_type {
        DataType::Map(..) | DataType::List(_) => false,
        DataType::Struct(fields) => fields.iter().all(|field| is_orderable(field.data_type())),
        _ => true,
    }
}

fn no_delta_type(data_type: &DataType) -> Error {
    Error::new(
        Code::Unsupported,
        format!("arrow type {data_type} has no Delta type"),
    )
}

const TYPE_NAMES: &str = "use string, long, integer, short, byte, double, float, decimal(p,s), boolean, date, \
    timestamp, timestamp_ntz, binary, array<…>, map<…> or struct<…>";

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    has_variants: bool,
}

impl Parser<'_> {
    fn parse(&mut self, depth: usize) -> Result<DataType> {
        if depth > NESTING_MAX {
            return Err(self.invalid(&format!("nested deeper than {NESTING_MAX} levels")));
        }
        let name = self.word();
        Ok(match name.to_ascii_lowercase().as_str() {
            "string" => DataType::Utf8,
            "variant" if self.has_variants => VARIANT,
            "long" | "bigint" => DataType::Int64,
            "integer" | "int" => DataType::Int32,
            "short" | "smallint" => DataType::Int16,
            "byte" | "tinyint" => DataType::Int8,
            "double" => DataType::Float64,
            "float" => DataType::Float32,
            "boolean" => DataType::Boolean,
            "date" => DataType::Date32,
            "timestamp" => timestamp_utc(),
            "timestamp_ntz" => DataType::Timestamp(TimeUnit::Microsecond, None),
            "binary" => DataType::Binary,
            "decimal" => self.decimal()?,
            "array" => {
                self.expect('<')?;
                let item = self.parse(depth + 1)?;
                self.expect('>')?;
                list_of(item)
            }
            "map" => {
                self.expect('<')?;
                let key = self.parse(depth + 1)?;
                self.expect(',')?;
                let value = self.parse(depth + 1)?;
                self.expect('>')?;
                map_of(key, value)
            }
            "struct" => self.members(depth)?,
            _ => {
                let error = self.invalid(&format!("unknown type name {name:?}"));
                return Err(error.with_hint(TYPE_NAMES));
            }
        })
    }

    fn decimal(&mut self) -> Result<DataType> {
        self.skip_space();
        if !self.rest.starts_with('(') {
            return Ok(DataType::Decimal128(10, 0));
        }
        self.expect('(')?;
        let precision = self.word();
        let scale = if self.take(',') {
            self.word()
        } else {
            "0".into()
        };
        self.expect(')')?;
        let (Ok(precision), Ok(scale)) = (precision.parse::<u16>(), scale.parse::<u16>()) else {
            return Err(self.invalid("expected decimal(precision, scale)"));
        };
        if precision > u16::from(DECIMAL_DIGITS_MAX) {
            let hint =
                "Delta decimals hold 38 digits; declare the column as string to keep all digits";
            return Err(self
                .invalid("decimal precision exceeds 38 digits")
                .with_hint(hint));
        }
        match (u8::try_from(precision), i8::try_from(scale)) {
            (Ok(p), Ok(s)) if p >= 1 && scale <= precision => Ok(DataType::Decimal128(p, s)),
            _ => Err(self.invalid("decimal scale must be between 0 and the precision")),
        }
    }

    fn members(&mut self, depth: usize) -> Result<DataType> {
        self.expect('<')?;
        let mut fields = Vec::new();
        while !self.take('>') {
            if !fields.is_empty() {
                self.expect(',')?;
            }
            let name = self.member_name()?;
            let member = self.parse(depth + 1)?;
            fields.push(Field::new(name, member, true));
        }
        if fields.is_empty() {
            return Err(self.invalid("a struct needs at least one field"));
        }
        Ok(DataType::Struct(fields.into()))
    }

    /// A member's name, and the colon after it.
    fn member_name(&mut self) -> Result<String> {
        if !self.take('`') {
            let Some((name, rest)) = self.rest.split_once(':') else {
                return Err(self.invalid("expected name:type for a struct field"));
            };
            self.rest = rest;
            return Ok(name.trim().to_owned());
        }
        let mut name = String::new();
        loop {
            let Some((part, rest)) = self.rest.split_once('`') else {
                return Err(self.invalid("missing closing backtick"));
            };
            name.push_str(part);
            self.rest = rest;
            // Not `take`, which skips space: only the next character can double a backtick.
            let Some(rest) = rest.strip_prefix('`') else {
                break;
            };
            name.push('`');
            self.rest = rest;
        }
        self.expect(':')?;
        Ok(name)
    }

    fn word(&mut self) -> String {
        self.skip_space();
        let end = self
            .rest
            .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            .unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        word.to_owned()
    }

    fn take(&mut self, c: char) -> bool {
        self.skip_space();
        match self.rest.strip_prefix(c) {
            Some(rest) => {
                self.rest = rest;
                true
            }
            None => false,
        }
    }

    fn expect(&mut self, c: char) -> Result<()> {
        if self.take(c) {
            Ok(())
        } else {
            Err(self.invalid(&format!("expected {c:?}")))
        }
    }

    fn skip_space(&mut self) {
        self.rest = self.rest.trim_start();
    }

    fn invalid(&self, what: &str) -> Error {
        let shown: String = self.text.chars().take(120).collect();
        Error::new(Code::InvalidSpec, format!("type {shown:?}: {what}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_survive_a_round_trip() {
        for name in [
            "string",
            "long",
            "integer",
            "short",
            "byte",
            "double",
            "float",
            "boolean",
            "date",
            "timestamp",
            "timestamp_ntz",
            "binary",
            "decimal(38,10)",
            "array<array<long>>",
            "map<string,decimal(5,0)>",
            "struct<a:long,b c:struct<d:string>>",
        ] {
            assert_eq!(type_name(&parse_type(name).unwrap()).unwrap(), name);
        }
    }

    #[test]
    fn members_may_have_any_name() {
        for (name, text) in [
            ("a b", "a b"),
            ("", ""),
            ("a:b", "`a:b`"),
            ("a,b", "`a,b`"),
            ("<a>", "`<a>`"),
            (" a ", "` a `"),
            ("`", "````"),
            ("a`:`b", "`a``:``b`"),
        ] {
            let members = vec![
                Field::new(name, DataType::Int64, true),
                Field::new("z", DataType::Utf8, true),
            ];
            let data_type = DataType::Struct(members.into());
            let expected = format!("struct<{text}:long,z:string>");
            assert_eq!(type_name(&data_type).unwrap(), expected);
            assert_eq!(parse_type(&expected).unwrap(), data_type);
        }
        assert!(parse_type("struct<`a:long>").is_err());
        let spaced = parse_type("struct< `a` : long , b,c:string >").unwrap();
        assert_eq!(type_name(&spaced).unwrap(), "struct<a:long,`b,c`:string>");
    }

    #[test]
    fn decimals_beyond_38_digits_are_refused_with_a_way_out() {
        let error = parse_type("decimal(39,0)").unwrap_err();
        assert_eq!(error.code(), Code::InvalidSpec);
        assert!(error.hint().unwrap().contains("string"));
    }

    #[test]
    fn deep_nesting_is_refused() {
        let text = format!("{}long{}", "array<".repeat(100), ">".repeat(100));
        assert!(parse_type(&text).is_err());
    }

    #[test]
    fn only_a_widening_that_adds_values_in_between_refines() {
        use DataType::{Date32, Decimal128, Float32, Float64, Int32, Int64, Timestamp};
        let cases = [
            (Int32, Int64, false),
            (Int32, Decimal128(12, 0), false),
            (Decimal128(5, 2), Decimal128(20, 2), false),
            (Float64, Float64, false),
            (Int64, Float64, false),
            (Int32, Float64, true),
            (Int32, Decimal128(12, 2), true),
            (Decimal128(5, 2), Decimal128(6, 3), true),
            (Float32, Float64, true),
            (Date32, Timestamp(TimeUnit::Microsecond, None), true),
        ];
        for (from, to, expected) in cases {
            assert_eq!(refines_to(&from, &to), expected, "{from} to {to}");
        }
    }

    #[test]
    fn decimals_widen_only_when_no_digit_is_lost() {
        let decimal = |p, s| DataType::Decimal128(p, s);
        assert!(widens_to(&decimal(10, 2), &decimal(14, 4)));
        assert!(!widens_to(&decimal(10, 2), &decimal(11, 4)));
        assert!(!widens_to(&DataType::Int64, &DataType::Int32));
    }
}
