//! Converts text to UTF-8 for the encodings in which the server's own conversion can fail.
//!
//! Such a failure would end the replication stream for all tables, at the same byte every time.

use std::borrow::Cow;

use bytes::BufMut;
use encoding_rs::Encoding;
use tidegate_change::Result;

use super::{Fields, malformed};

/// The kind of a value that is not text, in a `pgoutput` row.
pub(crate) const INVALID_VALUE: u8 = b'?';

#[derive(Clone, Debug)]
pub(crate) struct Transcoder {
    /// The server's name for the encoding.
    pub(crate) name: String,
    encoding: &'static Encoding,
}

impl Transcoder {
    /// None if the server can convert all text. `SQL_ASCII` accepts any bytes, which are taken as UTF-8.
    pub(crate) fn of(name: &str) -> Option<Self> {
        let encoding = match name.strip_prefix("WIN") {
            Some(page) => Encoding::for_label(format!("windows-{page}").as_bytes())?,
            None => (name == "SQL_ASCII").then_some(encoding_rs::UTF_8)?,
        };
        Some(Self {
            name: name.to_owned(),
            encoding,
        })
    }

    /// None if the bytes are not text in the encoding.
    pub(crate) fn text<'a>(&self, bytes: &'a [u8]) -> Option<Cow<'a, str>> {
        self.encoding
            .decode_without_bom_handling_and_without_replacement(bytes)
    }

    /// Converts the names in a `Relation` message, which are compared with those of the catalog.
    fn relation(&self, message: &[u8]) -> Result<Vec<u8>> {
        let copy_name = |fields: &mut Fields<'_>, converted: &mut Vec<u8>| -> Result<()> {
            let name = fields.terminated()?;
            converted.put_slice(self.text(name).as_deref().map_or(name, str::as_bytes));
            converted.put_u8(0);
            Ok(())
        };
        let mut fields = Fields(message);
        let mut converted = fields.bytes(5)?.to_vec();
        copy_name(&mut fields, &mut converted)?;
        copy_name(&mut fields, &mut converted)?;
        // The replica identity and the number of columns. Each column then has flags, a name, a type and a modifier.
        converted.put_slice(fields.bytes(3)?);
        while !fields.0.is_empty() {
            converted.put_u8(fields.u8()?);
            copy_name(&mut fields, &mut converted)?;
            converted.put_slice(fields.bytes(8)?);
        }
        Ok(converted)
    }

    /// Converts the names or values in a `pgoutput` message; none if it has neither.
    pub(crate) fn message(&self, message: &[u8]) -> Result<Option<Vec<u8>>> {
        if message.first() == Some(&b'R') {
            return self.relation(message).map(Some);
        }
        if !matches!(message.first(), Some(b'I' | b'U' | b'D')) {
            return Ok(None);
        }
        let mut fields = Fields(message);
        let mut converted = fields.bytes(5)?.to_vec();
        while !fields.0.is_empty() {
            converted.put_u8(fields.u8()?);
            let count = fields.u16()?;
            converted.put_u16(count);
            for _ in 0..count {
                let kind = fields.u8()?;
                if kind != b't' {
                    converted.put_u8(kind);
                    continue;
                }
                let length = fields.u32()?;
                let Some(text) = self.text(fields.bytes(length as usize)?) else {
                    converted.put_u8(INVALID_VALUE);
                    continue;
                };
                converted.put_u8(kind);
                converted.put_u32(u32::try_from(text.len()).map_err(|_| malformed("value"))?);
                converted.put_slice(text.as_bytes());
            }
        }
        Ok(Some(converted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_a_relation_are_converted() {
        let message = |name: &[u8]| {
            [
                b"R\0\0\0\xe9".as_slice(),
                name,
                name,
                b"d\0\x01\x01",
                name,
                &[0xff; 8],
            ]
            .concat()
        };
        let converted = Transcoder::of("WIN1252")
            .unwrap()
            .message(&message(b"caf\xe9\0"));
        assert_eq!(converted.unwrap(), Some(message("café\0".as_bytes())));
    }
}
