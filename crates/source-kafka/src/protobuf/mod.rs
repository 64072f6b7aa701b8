//! Protobuf, transcoded to the JSON of Kafka Connect, as Avro is.
//!
//! `files` compiles a registry's schema with its references. `layout` describes one message type as a Connect schema, and
//! `json` writes its records.

mod files;
mod json;
mod layout;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use prost::encoding::decode_varint;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use tidegate_change::{Code, Error, Result};
use tidegate_decode::transcode::JSON_BYTES_MAX;

use files::Compiled;
use layout::Layout;

/// A schema can define several message types, so each record says which one it has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Numbering<'a> {
    /// The record starts with the path of the type within its file: a length and positions, as zigzag varints.
    Confluent,
    /// That path is in these bytes of a header.
    ConfluentHeader(&'a [u8]),
    /// The record starts with the position among the file's types, sorted by their full names, as a varint.
    Glue,
}

pub(crate) struct ProtobufSchema {
    compiled: Compiled,
    /// The types in Glue's order.
    by_name: Vec<MessageDescriptor>,
    /// By full name, for the types that records have had.
    layouts: BTreeMap<String, Result<Layout>>,
}

impl ProtobufSchema {
    /// Parses `.proto` text or a descriptor in base64. Each reference has a file name, and follows those that it imports.
    pub(crate) fn parse(schema: &str, references: &[(String, String)]) -> Result<Self> {
        let compiled = Compiled::new(schema, references)?;
        let (mut by_name, mut waiting) =
            (Vec::new(), VecDeque::from_iter(compiled.file.messages()));
        while let Some(message) = waiting.pop_front() {
            waiting.extend(message.child_messages());
            by_name.push(message);
        }
        by_name.sort_by(|a, b| a.full_name().cmp(b.full_name()));
        Ok(Self {
            compiled,
            by_name,
            layouts: BTreeMap::new(),
        })
    }

    /// A record as `{"schema": …, "payload": …}`, without a line break.
    pub(crate) fn transcode(
        &mut self,
        mut bytes: &[u8],
        numbering: Numbering<'_>,
    ) -> Result<Vec<u8>> {
        let message = match numbering {
            Numbering::Confluent => self.at_path(&mut bytes)?,
            Numbering::ConfluentHeader(mut header) => self.at_path(&mut header)?,
            Numbering::Glue => {
                let position = decode_varint(&mut bytes)
                    .ok()
                    .and_then(|own| usize::try_from(own).ok());
                position.and_then(|own| self.by_name.get(own)).cloned()
            }
        };
        let message = message
            .ok_or_else(|| invalid_record("its message index names no type of the schema"))?;
        let layout = match self.layouts.entry(message.full_name().to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Layout::of(&message, &self.compiled)),
        };
        let layout = layout.as_ref().map_err(Error::duplicate)?;

        if bytes.len() > JSON_BYTES_MAX {
            return Err(too_long());
        }
        // The decoder bounds the nesting, and its errors name fields but no values.
        let record = DynamicMessage::decode(message, bytes).map_err(invalid_record)?;
        let mut out = layout.prefix.clone().into_bytes();
        json::write_message(&record, &layout.form, &mut out)?;
        out.push(b'}');
        Ok(out)
    }

    /// The type at the path that these bytes start with. The Java serializer skips the entry types of maps when it
    /// counts, and others do not, so a path that names a type either way is refused.
    fn at_path(&self, bytes: &mut &[u8]) -> Result<Option<MessageDescriptor>> {
        let is_declared =
            |child: &MessageDescriptor| !self.compiled.implicit_types.contains(child.full_name());
        let other = self.walk(&mut &**bytes, |_| true).filter(is_declared);
        match (self.walk(bytes, is_declared), other) {
            (Some(one), Some(other)) if one != other => Err(invalid_record(format!(
                "its message index can mean {} or {}; declare the record's type outside the message that has a map",
                one.full_name(),
                other.full_name()
            ))),
            (found, _) => Ok(found),
        }
    }

    fn walk(
        &self,
        bytes: &mut &[u8],
        is_counted: impl Fn(&MessageDescriptor) -> bool,
    ) -> Option<MessageDescriptor> {
        let mut next = || {
            let zigzag = decode_varint(bytes).ok().filter(|own| own % 2 == 0)?;
            usize::try_from(zigzag / 2).ok()
        };
        let mut top = self.compiled.file.messages();
        // An empty path stands for the first type.
        let Some(steps) = next()?.checked_sub(1) else {
            return top.next();
        };
        let mut message = top.nth(next()?)?;
        for _ in 0..steps {
            let child = message.child_messages().filter(&is_counted).nth(next()?)?;
            message = child;
        }
        Some(message)
    }
}

fn invalid_schema(problem: impl std::fmt::Display) -> Error {
    Error::new(
        Code::InvalidRecord,
        format!("invalid Protobuf schema: {problem}"),
    )
}

fn invalid_record(problem: impl std::fmt::Display) -> Error {
    Error::new(
        Code::InvalidRecord,
        format!("invalid Protobuf record: {problem}"),
    )
}

fn too_long() -> Error {
    invalid_record("it is longer than 64 MiB")
}

#[cfg(test)]
mod tests;
