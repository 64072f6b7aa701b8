//! Converts logged text, which is in its column's character set, as the server would.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tidegate_capture::Cell;
use tidegate_change::{Error, Result};

use super::value::Value;
use crate::Shape;
use crate::wire::{Connection, big_endian, cell, identifier, little_endian};

#[derive(Clone, Debug)]
pub(super) enum Charset {
    Utf8,
    /// UTF-16 or UTF-32: the bytes of a code unit, and how to read them.
    Wide(usize, fn(&[u8]) -> u64),
    /// The character of each sequence of up to three bytes, and whether those below 128 are ASCII.
    Mapped(Arc<HashMap<u32, char>>, bool),
}

/// The mappings of the character sets that are not Unicode, as read from the server.
#[derive(Clone, Debug, Default)]
pub struct Charsets(BTreeMap<String, Charset>);

impl Charsets {
    /// Reads the mappings that a table needs, unless they are known.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn load(&mut self, connection: &mut Connection, shape: &Shape) -> Result<()> {
        for name in shape
            .columns
            .iter()
            .filter_map(|own| own.charset.as_deref())
        {
            if self.get(Some(name)).is_err() {
                self.0
                    .insert(name.to_owned(), read(connection, name).await?);
            }
        }
        Ok(())
    }

    pub(super) fn get(&self, name: Option<&str>) -> Result<Charset> {
        Ok(match name {
            None | Some("utf8mb4" | "utf8mb3" | "utf8" | "binary") => Charset::Utf8,
            Some("ucs2" | "utf16") => Charset::Wide(2, big_endian),
            Some("utf16le") => Charset::Wide(2, little_endian),
            Some("utf32") => Charset::Wide(4, big_endian),
            Some(name) => (self.0.get(name).cloned())
                .ok_or_else(|| Error::internal("unknown character set"))?,
        })
    }
}

/// Has the server convert every byte, and every sequence that can be one character. Only EUC-JP has three bytes.
async fn read(connection: &mut Connection, name: &str) -> Result<Charset> {
    let (charset, text) = (identifier(name), "CONVERT(own USING utf8mb4)");
    let sql = format!(
        "WITH RECURSIVE bytes(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM bytes WHERE n < 255), \
         pairs(n) AS (SELECT a.n * 256 + b.n FROM bytes a, bytes b WHERE a.n > 127 AND b.n > 63), \
         codes(n, size) AS (SELECT n, 1 FROM bytes UNION ALL SELECT n, 2 FROM pairs \
            UNION ALL SELECT 9371648 + n, 3 FROM pairs WHERE n >= 41377 AND n % 256 > 160), \
         texts(n, size, own) AS (SELECT n, size, CONVERT(CHAR(n) USING {charset}) FROM codes) \
         SELECT n, {text} FROM texts WHERE length(own) = size AND hex(own) = hex(CHAR(n)) AND char_length(own) = 1 AND char_length({text}) = 1"
    );
    let rows = connection.query(&sql).await?;
    let characters = rows.iter().map(|row| Ok((cell(row, 0)?, cell(row, 1)?)));
    let characters: HashMap<u32, char> = characters.collect::<Result<_>>()?;
    let has_ascii = (0..128).all(|code| characters.get(&code).copied() == char::from_u32(code));
    Ok(Charset::Mapped(Arc::new(characters), has_ascii))
}

impl Charset {
    pub(super) fn decode<'a>(&self, bytes: &'a [u8]) -> Value<'a> {
        let text = match self {
            Self::Utf8 => return Value::utf8(bytes),
            Self::Mapped(_, true) if bytes.is_ascii() => return Value::utf8(bytes),
            Self::Wide(2, read) => {
                let units = bytes.chunks(2).map(|unit| read(unit) as u16);
                char::decode_utf16(units)
                    .map(std::result::Result::ok)
                    .collect()
            }
            Self::Wide(width, read) => {
                let units = bytes.chunks(*width);
                units
                    .map(|unit| char::from_u32(read(unit) as u32))
                    .collect()
            }
            Self::Mapped(characters, _) => Some(mapped(characters, bytes)),
        };
        text.map_or(Value::Cell(Cell::Unrepresentable), Value::Text)
    }
}

fn mapped(characters: &HashMap<u32, char>, mut bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    while !bytes.is_empty() {
        let find = |size| {
            Some((
                *characters.get(&(big_endian(bytes.get(..size)?) as u32))?,
                size,
            ))
        };
        let (character, size) = (1..=3)
            .find_map(find)
            .or_else(|| four_bytes(bytes))
            .unwrap_or(('?', 1));
        text.push(character);
        bytes = bytes.get(size..).unwrap_or_default();
    }
    text
}

/// The character of four bytes at the start of GB 18030 text. They are too many to read from the server.
fn four_bytes(bytes: &[u8]) -> Option<(char, usize)> {
    let bytes = bytes
        .get(..4)
        .filter(|bytes| bytes[1].is_ascii_digit() && bytes[3].is_ascii_digit())?;
    let text = encoding_rs::GB18030.decode_without_bom_handling_and_without_replacement(bytes)?;
    Some((text.chars().next()?, 4))
}
