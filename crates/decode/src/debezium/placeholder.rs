//! The value that stands for one that the source could not tell, such as an unchanged TOAST column.

use md5::{Digest as _, Md5};
use tidegate_change::text::binary;

use crate::scan::{Kind, Raw};

/// Debezium's default.
const DEFAULT: &str = "__debezium_unavailable_value";

/// The placeholder in every form that Debezium's PostgreSQL and Oracle converters give it.
#[derive(Debug)]
pub(crate) struct Placeholder {
    bytes: Vec<u8>,
    text: String,
    /// Under each `binary.handling.mode`: base64, URL-safe base64 and hex.
    encoded: [String; 3],
    /// The element of a `uuid[]`.
    uuid: String,
    /// How the JSON of a string can start if it is one of the forms.
    first_bytes: [bool; 256],
}

impl Placeholder {
    /// The forms of a connector's `unavailable.value.placeholder`: text, or `hex:` and bytes.
    pub(crate) fn new(setting: Option<&str>) -> Self {
        let setting = setting.unwrap_or(DEFAULT);
        let bytes = setting
            .strip_prefix("hex:")
            .and_then(|hex| binary::parse_hex(hex).ok());
        let bytes = bytes.unwrap_or_else(|| setting.into());
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let mut base64 = Vec::new();
        binary::write_base64(&bytes, &mut base64);
        let base64 = String::from_utf8_lossy(&base64).into_owned();
        let hex = hex::encode(&bytes);
        let encoded = [base64.replace('+', "-").replace('/', "_"), base64, hex];
        let starts = encoded
            .iter()
            .chain([&text])
            .filter_map(|form| form.bytes().next());
        let starts: Vec<u8> = starts
            .flat_map(|byte| [byte, byte.to_ascii_uppercase()])
            .chain(*b"\\{\"")
            .collect();
        Self {
            first_bytes: std::array::from_fn(|byte| {
                starts.iter().any(|own| usize::from(*own) == byte)
            }),
            uuid: uuid::Builder::from_md5_bytes(Md5::digest(&bytes).into())
                .into_uuid()
                .to_string(),
            bytes,
            text,
            encoded,
        }
    }

    /// Whether a value is the placeholder; `bytes` is true if the value is known to be binary.
    #[inline]
    pub(crate) fn matches(&self, raw: Raw<'_>, bytes: bool) -> bool {
        let is_possible = match raw.0.as_bytes() {
            [b'"', first, ..] => self.first_bytes.get(usize::from(*first)) == Some(&true),
            [b'[' | b'{', ..] => true,
            _ => false,
        };
        is_possible && self.is_any_form(raw, bytes)
    }

    #[inline(never)]
    fn is_any_form(&self, raw: Raw<'_>, bytes: bool) -> bool {
        if raw.0.len() > self.bytes.len().saturating_mul(16) + 64 {
            return false;
        }
        match raw.kind() {
            Kind::String => raw
                .string()
                .is_some_and(|text| self.is_string(&text, bytes) || self.is_map(Raw(&text))),
            Kind::Array => self.is_array(raw),
            Kind::Object => self.is_map(raw),
            Kind::Null | Kind::Boolean | Kind::Number => false,
        }
    }

    /// Binary columns are strings in schema-less events and in most binary modes. The encoded forms of a short
    /// placeholder could be ordinary text, so they match only values known to be binary.
    fn is_string(&self, text: &str, bytes: bool) -> bool {
        let [url_safe, base64, hex] = &self.encoded;
        text == self.text
            || ((bytes || self.bytes.len() >= 4)
                && (text == base64 || text == url_safe || text.eq_ignore_ascii_case(hex)))
    }

    /// One element that is the placeholder, or one number for each of its bytes, which are signed in Java.
    fn is_array(&self, raw: Raw<'_>) -> bool {
        let mut items = Vec::new();
        let scanned = raw.elements(|item| {
            items.push(item);
            Ok(())
        });
        if let [only] = items[..]
            && let Some(text) = only.string()
        {
            return self.is_string(&text, true) || text == self.uuid;
        }
        let numbers = items.iter().map(|item| {
            item.0
                .strip_suffix(".0")
                .unwrap_or(item.0)
                .parse::<i8>()
                .ok()
        });
        scanned.is_ok()
            && !items.is_empty()
            && numbers.eq(self.bytes.iter().map(|byte| Some(byte.cast_signed())))
    }

    /// An hstore that maps the placeholder to itself.
    fn is_map(&self, raw: Raw<'_>) -> bool {
        let (mut entries, mut is_match) = (0, false);
        let scanned = raw.members(|name, value| {
            entries += 1;
            is_match = name.decode()? == self.text
                && value.string().is_some_and(|value| value == self.text);
            Ok(())
        });
        scanned.is_ok() && entries == 1 && is_match
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_is_known_and_nothing_else() {
        let placeholder = Placeholder::new(None);
        let numbers: Vec<String> = DEFAULT.bytes().map(|b| b.to_string()).collect();
        for text in [
            "\"__debezium_unavailable_value\"".to_owned(),
            "[\"__debezium_unavailable_value\"]".to_owned(),
            format!("[{}]", numbers.join(", ")),
            "{\"__debezium_unavailable_value\":\"__debezium_unavailable_value\"}".to_owned(),
            "\"{\\\"__debezium_unavailable_value\\\":\\\"__debezium_unavailable_value\\\"}\""
                .to_owned(),
        ] {
            assert!(placeholder.matches(Raw(&text), false), "{text}");
        }
        let base64 = Raw("\"X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==\"");
        assert!(placeholder.matches(base64, true));
        assert!(placeholder.matches(base64, false));
        let short = Placeholder::new(Some("hex:10"));
        assert!(short.matches(Raw("\"10\""), true));
        assert!(!short.matches(Raw("\"10\""), false));
        for text in [
            "null",
            "\"x\"",
            "[]",
            "[95,95]",
            "[\"a\",\"__debezium_unavailable_value\"]",
            "{}",
        ] {
            assert!(!placeholder.matches(Raw(text), true), "{text}");
        }
    }
}
