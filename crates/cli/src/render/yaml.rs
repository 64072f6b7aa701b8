//! Specs as YAML.

use serde::{Serialize, Serializer};
use serde_json::Value;
use tidegate_change::{Error, Result};

use super::members::Members;

/// Writes an object as YAML, with its fields in declaration order.
pub(crate) fn to_string(object: &impl Serialize) -> Result<String> {
    serde_saphyr::to_string(&Members::of(object)?)
        .map_err(|e| Error::internal("failed to write YAML").with_source(e))
}

impl Serialize for Members {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, Plain(value))))
    }
}

/// A JSON value whose numbers serialize as numbers; with `arbitrary_precision` they would become maps.
struct Plain<'a>(&'a Value);

impl Serialize for Plain<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Number(number) => match (number.as_i128(), number.as_f64()) {
                (Some(integer), _) => serializer.serialize_i128(integer),
                (None, Some(float)) => serializer.serialize_f64(float),
                (None, None) => serializer.collect_str(number),
            },
            Value::Array(items) => serializer.collect_seq(items.iter().map(Plain)),
            Value::Object(fields) => {
                serializer.collect_map(fields.iter().map(|(name, value)| (name, Plain(value))))
            }
            other => other.serialize(serializer),
        }
    }
}
