//! One spelling for all ids that MongoDB finds equal.
//!
//! Numbers are equal by their exact value, whatever their type: `1`, `1.0` and the decimal `1.00` are one id, but the
//! double and the decimal `0.1` are two. Other types never equal a number, and the order of a document's fields counts.

use tidegate_change::text::binary::parse_base64;

use super::extended_json::{Bson, iso_date};

/// A double has at most this many digits after its point.
const DOUBLE_DIGITS: usize = 1074;
/// No exponent of a 128-bit decimal is larger.
const EXPONENT_MAX: u32 = 6200;

/// The text and the kind of an id. The kinds are MongoDB's names for its types.
pub(super) fn canonical(id: &Bson<'_>) -> (String, &'static str) {
    if let Some(number) = exact_number(id) {
        return (number, "number");
    }
    let wrapped = |name: &str| {
        id.member(name)
            .filter(|_| matches!(id, Bson::Document(all) if all.len() == 1))
    };
    if let Some(Bson::Text(hex)) = wrapped("$oid") {
        return (hex.to_ascii_lowercase(), "objectId");
    }
    if let Some(Bson::Text(text)) = wrapped("$symbol") {
        return (text.to_string(), "string");
    }
    if let Some(binary) = wrapped("$binary").and_then(binary) {
        return binary;
    }
    match id {
        Bson::Text(text) => (text.to_string(), "string"),
        Bson::Date(ms) => (iso_date(*ms).unwrap_or_else(|| ms.to_string()), "date"),
        Bson::Boolean(value) => (value.to_string(), "bool"),
        Bson::Null => ("null".to_owned(), "null"),
        _ => (comparable_json(id), "object"),
    }
}

/// The values of a document's shard key as a JSON array. MongoDB treats a missing field as null.
pub(super) fn shard_key(document: &Bson<'_>, fields: &[String]) -> String {
    let value = |path: &String| {
        let found = path
            .split('.')
            .try_fold(document, |parent, name| parent.member(name));
        found.cloned().unwrap_or(Bson::Null)
    };
    comparable_json(&Bson::Array(fields.iter().map(value).collect()))
}

fn comparable_json(value: &Bson<'_>) -> String {
    value.to_json(&|part| {
        let number = exact_number(part)?;
        Some(match number.ends_with(|c: char| c.is_ascii_digit()) {
            true => number,
            false => format!("{{\"$numberDouble\":\"{number}\"}}"),
        })
    })
}

fn binary(wrapped: &Bson<'_>) -> Option<(String, &'static str)> {
    let (Bson::Text(base64), Bson::Text(subtype)) =
        (wrapped.member("base64")?, wrapped.member("subType")?)
    else {
        return None;
    };
    let subtype = u8::from_str_radix(subtype, 16).ok()?;
    Some(
        match (subtype, <[u8; 16]>::try_from(parse_base64(base64).ok()?)) {
            (4, Ok(bytes)) => {
                let hex = format!("{:032x}", u128::from_be_bytes(bytes));
                (
                    [0..8, 8..12, 12..16, 16..20, 20..32]
                        .map(|part| &hex[part])
                        .join("-"),
                    "uuid",
                )
            }
            _ => (format!("{subtype:02x}:{base64}"), "binData"),
        },
    )
}

/// A number with all its digits, and without an exponent or needless zeros.
fn exact_number(value: &Bson<'_>) -> Option<String> {
    let text = match value {
        Bson::Integer(value) => return Some(value.to_string()),
        Bson::Double(value) => format!("{value:.DOUBLE_DIGITS$}").replace("inf", "Infinity"),
        Bson::Decimal(text) => text.to_string(),
        _ => return None,
    };
    let (sign, magnitude) = text
        .strip_prefix('-')
        .map_or(("", text.as_str()), |rest| ("-", rest));
    match magnitude {
        "NaN" => return Some(magnitude.to_owned()),
        "Infinity" => return Some(text),
        _ => {}
    }

    let (mantissa, exponent) = magnitude.split_once(['E', 'e']).unwrap_or((magnitude, "0"));
    let exponent = exponent
        .parse::<i32>()
        .ok()
        .filter(|own| own.unsigned_abs() <= EXPONENT_MAX)?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if !whole
        .bytes()
        .chain(fraction.bytes())
        .all(|byte| byte.is_ascii_digit())
    {
        return None;
    }

    // With zeros on both sides, the point can move by the exponent in either direction.
    let zeros = "0".repeat(exponent.unsigned_abs() as usize);
    let digits = format!("{zeros}{whole}{fraction}{zeros}");
    let point = (zeros.len() + whole.len()).checked_add_signed(exponent as isize)?;
    let (whole, fraction) = digits.split_at_checked(point)?;
    Some(
        match (
            whole.trim_start_matches('0'),
            fraction.trim_end_matches('0'),
        ) {
            ("", "") => "0".to_owned(),
            ("", fraction) => format!("{sign}0.{fraction}"),
            (whole, "") => format!("{sign}{whole}"),
            (whole, fraction) => format!("{sign}{whole}.{fraction}"),
        },
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// A server rejects the second id of a group as a duplicate key, and accepts one id of each group.
    #[test]
    fn ids_are_equal_exactly_when_mongodb_finds_them_equal() {
        let groups: &[&[&str]] = &[
            &[
                "1",
                "1.0",
                r#"{"$numberLong": "1"}"#,
                r#"{"$numberDecimal": "1.00"}"#,
                r#"{"$numberDecimal": "10E-1"}"#,
            ],
            &[r#""1""#, r#"{"$symbol": "1"}"#],
            &["0", "-0.0", r#"{"$numberDecimal": "-0E+3"}"#],
            &["0.1"],
            &[r#"{"$numberDecimal": "0.1"}"#],
            &["0.5", r#"{"$numberDecimal": "0.50"}"#],
            &["9007199254740993"],
            &["9007199254740992", "9.007199254740992E15"],
            &["NaN", r#"{"$numberDecimal": "NaN"}"#],
            &[r#""NaN""#],
            &[
                r#"{"a": 1,"b": 2}"#,
                r#"{"a": 1.0,"b": {"$numberLong": "2"}}"#,
            ],
            &[r#"{"b": 2,"a": 1}"#],
            &[
                r#"{"$date": 1}"#,
                r#"{"$date": "1970-01-01T00:00:00.001Z"}"#,
            ],
            &[r#"{"$oid": "0123456789abcdef01234567"}"#],
            &[r#""0123456789abcdef01234567""#],
            &[
                r#"{"$binary": "AQ==","$type": "8A"}"#,
                r#"{"$binary": {"base64": "AQ==","subType": "8a"}}"#,
            ],
            &[r#"{"$binary": "AQ==","$type": "00"}"#],
            &["true"],
            &["null"],
        ];
        let mut all = BTreeSet::new();
        for group in groups {
            let ids =
                BTreeSet::from_iter(group.iter().map(|id| canonical(&Bson::parse(id).unwrap())));
            assert_eq!(ids.len(), 1, "{ids:?}");
            all.extend(ids);
        }
        assert_eq!(all.len(), groups.len());
    }
}
