//! JSON objects by field name, and the wrappers that Kafka tools put around a message.

use std::borrow::Cow;

use crate::debezium::{OF_DUMPS, plain, whole};
use crate::scan::{Kind, Malformed, Raw, Scanned, Scanner};

/// The fields of a Kafka record.
const RECORD_FIELDS: [&str; 7] = [
    "topic",
    "partition",
    "offset",
    "key",
    "headers",
    "value",
    "payload",
];

/// The fields of an object, in order.
#[derive(Debug, Default)]
pub(super) struct Object<'a> {
    pub(super) text: &'a str,
    pub(super) fields: Vec<(Cow<'a, str>, Raw<'a>)>,
}

impl<'a> Object<'a> {
    /// None for `null` and for blank text.
    pub(super) fn parse(text: &'a str) -> Scanned<Option<Self>> {
        if matches!(text.trim(), "" | "null") {
            return Ok(None);
        }
        let mut fields = Vec::new();
        let mut scanner = Scanner::new(text);
        scanner.object(|name, value| {
            fields.push((name.decode()?, value));
            Ok(())
        })?;
        match scanner.peek() {
            None => Ok(Some(Self { text, fields })),
            Some(_) => Err(Malformed),
        }
    }

    fn field(&self, name: &str) -> Option<Raw<'a>> {
        let found = self
            .fields
            .iter()
            .rfind(|(own, _)| own.trim().eq_ignore_ascii_case(name));
        found.map(|(_, value)| *value)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.field(name).is_some()
    }

    /// A field that is not null.
    pub(super) fn get(&self, name: &str) -> Option<Raw<'a>> {
        self.field(name).filter(|value| !value.is_null())
    }

    pub(super) fn word(&self, name: &str) -> Option<&'a str> {
        plain(self.get(name))
    }

    pub(super) fn number(&self, name: &str) -> Option<i64> {
        whole(self.get(name))
    }

    pub(super) fn object(&self, name: &str) -> Option<Self> {
        Self::parse(self.get(name)?.0).ok()?
    }

    pub(super) fn list(&self, name: &str) -> Option<Vec<Raw<'a>>> {
        let mut items = Vec::new();
        let scanned = self.get(name)?.elements(|item| {
            items.push(item);
            Ok(())
        });
        scanned.ok().map(|()| items)
    }

    /// The message's JSON, if this object is a Kafka record and not a row with similar column names.
    pub(super) fn record_value(&self) -> Option<Cow<'a, str>> {
        let is_located = self.has("topic") && self.has("offset");
        let is_bare = self
            .fields
            .iter()
            .all(|(name, _)| RECORD_FIELDS.contains(&&**name) || OF_DUMPS.contains(&&**name));
        match self.field("value").or_else(|| self.field("payload")) {
            None => (is_located && is_bare).then_some(Cow::Borrowed("null")),
            Some(_) if !is_bare && (!is_located || self.has("__op") || self.has("__deleted")) => {
                None
            }
            Some(value) if matches!(value.kind(), Kind::Object | Kind::Null) => {
                Some(Cow::Borrowed(value.0))
            }
            Some(value) => value.string(),
        }
    }

    /// Splits Kafka Connect's `{"schema": …, "payload": …}`; any other object is its own payload.
    pub(super) fn into_payload(self) -> Scanned<(Option<Raw<'a>>, Option<Self>)> {
        match self.field("payload") {
            Some(payload) if self.fields.len() == 2 && self.has("schema") => {
                Ok((self.get("schema"), Self::parse(payload.0)?))
            }
            _ => Ok((None, Some(self))),
        }
    }
}
