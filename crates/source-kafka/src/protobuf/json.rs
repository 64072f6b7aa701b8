//! Writes a decoded message as the payload that its [`Layout`](super::layout::Layout) describes. Pure.
//!
//! Every field is written. An absent one is NULL if it has presence, and otherwise its type's default.

use prost_reflect::{DynamicMessage, Kind, MapKey, ReflectMessage, Value};
use tidegate_change::Result;
use tidegate_change::json::write_string;
use tidegate_change::text::number::parse_unscaled;
use tidegate_decode::transcode::{JSON_BYTES_MAX, close, write_bytes, write_float, write_instant};

use super::layout::{Form, WellKnown};
use super::{invalid_record, too_long};

pub(super) fn write_message(
    message: &DynamicMessage,
    form: &Form,
    out: &mut Vec<u8>,
) -> Result<()> {
    match (form, WellKnown::of(&message.descriptor())) {
        (Form::Text, _) => {
            let start = out.len();
            write_message(message, &Form::Plain, out)?;
            write_string(&String::from_utf8_lossy(&out.split_off(start)), out);
            Ok(())
        }
        (Form::Decimal(scale), _) => write_decimal(message, *scale, out),
        (Form::Fields(forms), _) => write_fields(message, forms, out),
        (Form::Plain, None) => write_fields(message, &[], out),
        (Form::Plain, Some(known)) => write_well_known(message, known, out),
    }
}

fn write_fields(message: &DynamicMessage, forms: &[Form], out: &mut Vec<u8>) -> Result<()> {
    out.push(b'{');
    for (position, field) in message.descriptor().fields().enumerate() {
        write_string(field.name(), out);
        out.push(b':');
        if field.supports_presence() && !message.has_field(&field) {
            out.extend(b"null");
        } else {
            let form = forms.get(position).unwrap_or(&Form::Plain);
            write_value(&message.get_field(&field), &field.kind(), form, out)?;
        }
        out.push(b',');
    }
    close(b'}', out);
    Ok(())
}

/// An integer field of a well-known type.
fn integer(message: &DynamicMessage, number: u32) -> i64 {
    let value = message.get_field_by_number(number);
    value
        .and_then(|own| own.as_i64().or_else(|| own.as_i32().map(i64::from)))
        .unwrap_or(0)
}

fn write_well_known(message: &DynamicMessage, known: WellKnown, out: &mut Vec<u8>) -> Result<()> {
    let field = |number| i128::from(integer(message, number));
    match known {
        WellKnown::Wrapper | WellKnown::Json => {
            let descriptor = message.descriptor();
            let mut fields = descriptor.fields();
            match fields.find(|own| !own.supports_presence() || message.has_field(own)) {
                Some(own) if own.name() != "null_value" => {
                    return write_value(&message.get_field(&own), &own.kind(), &Form::Plain, out);
                }
                _ => out.extend(b"null"),
            }
        }
        WellKnown::Timestamp => write_instant(field(1) * 1_000_000_000 + field(2), out),
        WellKnown::Date => write_string(
            &format!("{:04}-{:02}-{:02}", field(1), field(2), field(3)),
            out,
        ),
        WellKnown::TimeOfDay => {
            let seconds = (field(1) * 60 + field(2)) * 60 + field(3);
            out.extend((seconds * 1_000_000_000 + field(4)).to_string().as_bytes());
        }
        WellKnown::Billionths => {
            let billionths = field(1) * 1_000_000_000 + field(2);
            let (sign, size) = (if billionths < 0 { "-" } else { "" }, billionths.abs());
            let (units, fraction) = (size / 1_000_000_000, size % 1_000_000_000);
            out.extend(format!("{sign}{units}.{fraction:09}").as_bytes());
        }
        WellKnown::Decimal => {
            out.extend(format!(r#"{{"scale":{},"value":"#, field(3)).as_bytes());
            write_unscaled(message, out);
            out.push(b'}');
        }
    }
    Ok(())
}

fn write_decimal(message: &DynamicMessage, scale: i32, out: &mut Vec<u8>) -> Result<()> {
    let own_scale = integer(message, 3);
    if own_scale == i64::from(scale) {
        write_unscaled(message, out);
        return Ok(());
    }

    // The decoder converts a number to the schema's scale, if that is exact.
    let value = message.get_field_by_number(1);
    let bytes = value
        .as_deref()
        .and_then(Value::as_bytes)
        .filter(|bytes| !bytes.is_empty());
    let unscaled = bytes.map_or(Ok(0), |bytes| parse_unscaled(bytes));
    let unscaled = unscaled.or(Err(invalid_record(
        "expected a decimal of at most 38 digits",
    )))?;
    out.extend(format!("{unscaled}e{}", -own_scale).as_bytes());
    Ok(())
}

fn write_unscaled(decimal: &DynamicMessage, out: &mut Vec<u8>) {
    let value = decimal.get_field_by_number(1);
    let bytes = value
        .as_deref()
        .and_then(Value::as_bytes)
        .filter(|bytes| !bytes.is_empty());
    write_bytes(bytes.map_or(&[0], |bytes| bytes), out);
}

fn write_value(value: &Value, kind: &Kind, form: &Form, out: &mut Vec<u8>) -> Result<()> {
    if out.len() > JSON_BYTES_MAX {
        return Err(too_long());
    }
    match value {
        Value::Bool(value) => out.extend(value.to_string().as_bytes()),
        Value::I32(value) => out.extend(value.to_string().as_bytes()),
        Value::I64(value) => out.extend(value.to_string().as_bytes()),
        Value::U32(value) => out.extend(value.to_string().as_bytes()),
        Value::U64(value) => out.extend(value.to_string().as_bytes()),
        Value::F32(value) => write_float(value, out),
        Value::F64(value) => write_float(value, out),
        Value::String(text) => write_string(text, out),
        Value::Bytes(bytes) => write_bytes(bytes, out),
        // A producer's code can be newer than the schema that it has registered.
        Value::EnumNumber(number) => match kind.as_enum().and_then(|own| own.get_value(*number)) {
            Some(known) => write_string(known.name(), out),
            None => write_string(&number.to_string(), out),
        },
        Value::Message(message) => write_message(message, form, out)?,
        Value::List(items) => {
            out.push(b'[');
            for item in items {
                write_value(item, kind, form, out)?;
                out.push(b',');
            }
            close(b']', out);
        }
        Value::Map(entries) => {
            let kind = kind
                .as_message()
                .map_or(Kind::String, |entry| entry.map_entry_value_field().kind());
            // A record must give the same row each time it is read.
            let mut entries = Vec::from_iter(entries);
            entries.sort_unstable_by_key(|(key, _)| *key);
            out.push(b'{');
            for (key, value) in entries {
                write_string(&key_text(key), out);
                out.push(b':');
                write_value(value, &kind, form, out)?;
                out.push(b',');
            }
            close(b'}', out);
        }
    }
    Ok(())
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
    }
}
