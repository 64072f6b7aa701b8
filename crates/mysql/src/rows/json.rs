//! Prints MySQL's binary JSON as the server does, so that a logged value equals a copied one.

use base64::Engine;
use tidegate_change::Result;

use super::stored::decimal;
use super::value::{Clock, Moment};
use crate::wire::{Fields, little_endian, malformed};

/// The server allows 100 levels.
const DEPTH_MAX: usize = 128;
/// No valid document prints longer than this many times its size. One whose offsets overlap may.
const GROWTH_MAX: usize = 16;

struct Printer {
    text: Vec<u8>,
    bytes_max: usize,
}

/// The text of a document. It is not valid UTF-8 if one of its strings is not.
pub(super) fn print(document: &[u8]) -> Result<Vec<u8>> {
    let mut printer = Printer {
        text: Vec::with_capacity(document.len() + 16),
        bytes_max: document.len().saturating_mul(GROWTH_MAX),
    };
    match document.split_first() {
        Some((kind, rest)) => printer.value(*kind, Fields(rest), 0)?,
        None => printer.write("null"),
    }
    Ok(printer.text)
}

/// Bytes that follow their count, which has seven bits in each byte.
fn counted<'a>(fields: &mut Fields<'a>) -> Result<&'a [u8]> {
    let mut count = 0;
    for shift in (0..35).step_by(7) {
        let byte = fields.u8()?;
        count |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return fields.bytes(count);
        }
    }
    Err(malformed("JSON value"))
}

/// The shortest digits, with an exponent only for a very small number or one that would end in many zeros.
fn double(value: f64) -> String {
    let shortest = format!("{value:e}");
    let (mantissa, exponent) = shortest.split_once('e').unwrap_or_default();
    let point = exponent.parse::<i32>().unwrap_or(0) + 1;
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    // Of two last digits that are equally close, the server takes the even one, as only a given precision does here.
    let exact = |text: String| (text.parse() == Ok(value)).then_some(text);
    let (precision, fraction) = (
        (digits - 1).max(0) as usize,
        (digits - point).max(0) as usize,
    );
    if point < -14 || (point > 15 && fraction == 0) {
        exact(format!("{value:.precision$e}")).unwrap_or(shortest)
    } else if fraction == 0 {
        format!("{value}.0")
    } else {
        exact(format!("{value:.fraction$}")).unwrap_or_else(|| value.to_string())
    }
}

impl Printer {
    fn write(&mut self, text: &str) {
        self.text.extend(text.as_bytes());
    }

    fn value(&mut self, kind: u8, mut fields: Fields<'_>, depth: usize) -> Result<()> {
        let text = match kind {
            0..=3 => {
                return self.container(
                    kind < 2,
                    if kind & 1 == 1 { 4 } else { 2 },
                    fields.0,
                    depth + 1,
                );
            }
            4 => match fields.u8()? {
                0 => "null".to_owned(),
                own => (own == 1).to_string(),
            },
            5 => (fields.uint(2)? as i16).to_string(),
            6 => fields.uint(2)?.to_string(),
            7 => (fields.uint(4)? as i32).to_string(),
            8 => fields.uint(4)?.to_string(),
            9 => fields.uint(8)?.cast_signed().to_string(),
            10 => fields.uint(8)?.to_string(),
            11 => double(f64::from_bits(fields.uint(8)?)),
            12 => return counted(&mut fields).map(|bytes| self.string(bytes)),
            15 => return self.opaque(fields.u8()?, counted(&mut fields)?),
            _ => return Err(malformed("JSON value")),
        };
        self.write(&text);
        Ok(())
    }

    /// An object or array: its count and size, the entries of its keys and values, and what those point to.
    fn container(
        &mut self,
        is_object: bool,
        width: usize,
        bytes: &[u8],
        depth: usize,
    ) -> Result<()> {
        let at = |offset: u64| {
            bytes
                .get(offset as usize..)
                .map(Fields)
                .ok_or_else(|| malformed("JSON value"))
        };
        let mut entries = Fields(bytes);
        let (count, _) = (entries.uint(width)? as usize, entries.uint(width)?);
        let mut keys = Fields(entries.bytes(if is_object { count * (width + 2) } else { 0 })?);
        self.write(if is_object { "{" } else { "[" });
        for index in 0..count {
            if depth > DEPTH_MAX || self.text.len() > self.bytes_max {
                return Err(malformed("JSON value"));
            }
            self.write(if index > 0 { ", " } else { "" });
            if is_object {
                self.string(at(keys.uint(width)?)?.bytes(keys.uint(2)? as usize)?);
                self.write(": ");
            }
            let (kind, entry) = (entries.u8()?, entries.bytes(width)?);
            let is_inline = matches!((kind, width), (4..=6, _) | (7 | 8, 4));
            self.value(
                kind,
                if is_inline {
                    Fields(entry)
                } else {
                    at(little_endian(entry))?
                },
                depth,
            )?;
        }
        self.write(if is_object { "}" } else { "]" });
        Ok(())
    }

    fn string(&mut self, bytes: &[u8]) {
        self.text.push(b'"');
        for byte in bytes {
            match byte {
                b'"' | b'\\' => self.text.extend([b'\\', *byte]),
                8 => self.write("\\b"),
                9 => self.write("\\t"),
                10 => self.write("\\n"),
                12 => self.write("\\f"),
                13 => self.write("\\r"),
                0..0x20 => self.write(&format!("\\u{byte:04x}")),
                _ => self.text.push(*byte),
            }
        }
        self.text.push(b'"');
    }

    /// A value of an SQL type, which has this code.
    fn opaque(&mut self, code: u8, bytes: &[u8]) -> Result<()> {
        let mut fields = Fields(bytes);
        let text = match code {
            246 => {
                let (precision, scale) = (fields.u8()?, fields.u8()?);
                decimal(fields.0, precision, scale)?
            }
            11 => format!(
                "\"{}\"",
                Clock::unpack_signed(fields.uint(8)?.cast_signed()).text(6)
            ),
            7 | 10 | 12 => {
                let packed = fields.uint(8)?;
                let Moment {
                    year,
                    month,
                    day,
                    clock,
                } = Moment::unpack(packed >> 24, packed & 0xff_ffff);
                let time = if code == 10 {
                    String::new()
                } else {
                    format!(" {}", clock.text(6))
                };
                format!("\"{year:04}-{month:02}-{day:02}{time}\"")
            }
            253 => {
                self.string(bytes);
                return Ok(());
            }
            _ => {
                let lines = bytes
                    .chunks(57)
                    .map(|line| base64::prelude::BASE64_STANDARD.encode(line));
                format!(
                    "\"base64:type{code}:{}\"",
                    Vec::from_iter(lines).join("\\n")
                )
            }
        };
        self.write(&text);
        Ok(())
    }
}
