//! Encodings of values as text: hexadecimal, Base64, character sets, URLs and JSON.

use base64::Engine;
use base64::alphabet::STANDARD as ALPHABET;
use base64::engine::general_purpose::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use datafusion_common::{Result, exec_err};

use super::{Definition, attempt, strict};
use crate::spark::cast::quoted;
use crate::spark::json::{Json, path, schema, variant};
use crate::spark::kernel::Row;
use crate::spark::value::size::check_bytes;
use crate::spark::value::{Value, invalid_value, overflow};

/// Length of the lines that `base64` writes.
const MIME_LINE: usize = 76;
const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &ALPHABET,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

pub(super) const FUNCTIONS: &[Definition] = &[
    strict("hex(string) string", |a| {
        Ok(hex(a[0].bytes())?.to_uppercase().into())
    }),
    strict("hex(binary) string", |a| {
        Ok(hex(a[0].bytes())?.to_uppercase().into())
    }),
    strict("hex(bigint) string", |a| {
        Ok(format!("{:X}", a[0].int()).into())
    }),
    strict("unhex(string) binary", |a| Ok(unhex(a[0].text()).into())),
    strict("bin(bigint) string", |a| {
        Ok(format!("{:b}", a[0].int()).into())
    }),
    strict("conv(string, int, int) string", conv),
    strict("base64(binary) string", |a| {
        check_bytes(a[0].bytes().len())?;
        let lines = a[0]
            .bytes()
            .chunks(MIME_LINE / 4 * 3)
            .map(|line| STANDARD.encode(line));
        Ok(lines.collect::<Vec<_>>().join("\r\n").into())
    }),
    strict("unbase64(string) binary", |a| {
        let digits: Vec<_> = a[0]
            .text()
            .bytes()
            .filter(|c| c.is_ascii_alphanumeric() || b"+/=".contains(c))
            .collect();
        LENIENT
            .decode(digits)
            .map(Value::Bytes)
            .map_err(|_| invalid_value("invalid Base64 text"))
    }),
    strict("encode(string, string) binary", encode),
    strict("decode(binary, string) string", decode),
    strict("url_encode(string) string", |a| {
        check_bytes(a[0].bytes().len())?;
        let encoded = a[0].text().bytes().map(|byte| match byte {
            b' ' => "+".to_owned(),
            _ if byte.is_ascii_alphanumeric() || b".-*_".contains(&byte) => {
                char::from(byte).to_string()
            }
            _ => format!("%{byte:02X}"),
        });
        Ok(encoded.collect::<String>().into())
    }),
    // Its result is always NULL, of a type that converts to any other.
    super::nullable("assert_true(boolean, string?) string", |a| {
        match a[0].is_true() {
            true => Ok(Value::Null),
            false => Err(invalid_value(
                a.get(1)
                    .map_or("the assertion is not true", Value::text)
                    .to_owned(),
            )),
        }
    }),
    strict("url_decode(string) string", url_decode),
    attempt("try_url_decode(string) string", url_decode),
    strict("get_json_object(string, string) string", |a| {
        Ok(path::get_json_object(a[0].text(), a[1].text()).into())
    }),
    strict("schema_of_json(string) string", |a| {
        schema::of(a[0].text()).map(Value::from)
    }),
    strict("parse_json(string) variant", |a| {
        variant::parse(a[0].text())
    }),
    attempt("try_parse_json(string) variant", |a| {
        variant::parse(a[0].text())
    }),
    super::nullable("is_variant_null(variant) boolean", |a| {
        Ok((a[0].text() == "null").into())
    }),
    strict("__json_path(string, string) string", |a| {
        Ok(path::extract(a[0].text(), a[1].text()))
    }),
    strict(
        "json_object_keys(string) array<string>",
        |a| match Json::parse(a[0].text()) {
            Some(Json::Object(members)) => Ok(members
                .into_iter()
                .map(|(name, _)| name.into_owned())
                .collect()),
            _ => Ok(Value::Null),
        },
    ),
    strict("json_array_length(string) int", |a| {
        match Json::parse(a[0].text()) {
            Some(Json::Array(items)) => Ok(items.len().into()),
            _ => Ok(Value::Null),
        }
    }),
];

/// Lowercase hexadecimal digits.
pub(super) fn hex(bytes: &[u8]) -> Result<String> {
    check_bytes(bytes.len() * 2)?;
    Ok(hex::encode(bytes))
}

/// Spark reads an odd number of digits as if a zero came first.
fn unhex(text: &str) -> Option<Vec<u8>> {
    hex::decode("0".repeat(text.len() % 2) + text).ok()
}

/// Numbers are unsigned 64-bit integers, unless the target base is negative.
fn conv(a: &Row) -> Result<Value> {
    let (text, from, to) = (a[0].text().trim_matches(' '), a[1].int(), a[2].int());
    if text.is_empty() || !(2..=36).contains(&from) || !(2..=36).contains(&to.abs()) {
        return Ok(Value::Null);
    }
    let mut is_negative = text.starts_with('-');
    let mut digits = text
        .chars()
        .skip(is_negative.into())
        .map_while(|digit| digit.to_digit(from as u32));
    let number = digits.try_fold(0_u64, |number, digit| {
        number.checked_mul(from as u64)?.checked_add(digit.into())
    });
    let mut number = number.ok_or_else(overflow)?;
    let is_large = number > i64::MAX as u64;
    if is_negative && to > 0 {
        number = if is_large {
            u64::MAX
        } else {
            number.wrapping_neg()
        };
    } else if is_large && to < 0 {
        (number, is_negative) = (number.wrapping_neg(), true);
    }
    let base = to.unsigned_abs();
    let rests = std::iter::successors(Some(number), |rest| (*rest >= base).then(|| rest / base));
    let digits: Vec<_> = rests
        .filter_map(|rest| char::from_digit((rest % base) as u32, 36))
        .collect();
    let sign = (is_negative && to < 0).then_some('-');
    Ok(sign
        .into_iter()
        .chain(digits.into_iter().rev())
        .collect::<String>()
        .to_uppercase()
        .into())
}

fn encode(a: &Row) -> Result<Value> {
    let text = a[0].text();
    let narrow = |limit: u32| {
        text.chars()
            .map(|c| (u32::from(c) <= limit).then_some(c as u8))
            .collect::<Option<Vec<_>>>()
    };
    let bytes = match a[1].text().to_ascii_uppercase().as_str() {
        "UTF-8" => Some(text.as_bytes().to_vec()),
        "US-ASCII" => narrow(0x7f),
        "ISO-8859-1" => narrow(0xff),
        "UTF-16BE" => Some(text.encode_utf16().flat_map(u16::to_be_bytes).collect()),
        "UTF-16LE" => Some(text.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        other => return exec_err!("unsupported character set {}", quoted(other)),
    };
    bytes
        .map(Value::Bytes)
        .ok_or_else(|| invalid_value("a character is not in the character set"))
}

fn decode(a: &Row) -> Result<Value> {
    let bytes = a[0].bytes();
    let wide = |unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks(2).map(|pair| pair.try_into().ok().map(unit));
        String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
    };
    let text = match a[1].text().to_ascii_uppercase().as_str() {
        "UTF-8" => String::from_utf8(bytes.to_vec()).ok(),
        "US-ASCII" if !bytes.is_ascii() => None,
        "US-ASCII" | "ISO-8859-1" => Some(bytes.iter().copied().map(char::from).collect()),
        "UTF-16BE" => wide(u16::from_be_bytes),
        "UTF-16LE" => wide(u16::from_le_bytes),
        other => return exec_err!("unsupported character set {}", quoted(other)),
    };
    text.map(Value::Text)
        .ok_or_else(|| invalid_value("the bytes are invalid in the character set"))
}

fn url_decode(a: &Row) -> Result<Value> {
    let text = a[0].text().replace('+', " ");
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        bytes.extend(
            part.get(..2)
                .and_then(unhex)
                .ok_or_else(|| invalid_value("invalid escape in a URL"))?,
        );
        bytes.extend(&part.as_bytes()[2..]);
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned().into())
}
