//! Replaces the values of masked columns.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions, StringArray, StructArray,
    new_null_array,
};
use arrow::error::ArrowError;
use aws_lc_rs::hmac;
use serde_json::Value;
use tidegate_change::spec::{AbsentFields, Hiding, Mask, ResolvedSpec, TableLayout};
use tidegate_change::{Code, Digest, Error, Result, SecretPlace, SourceBatch};

/// Marks a value that is a hash already, so that a replayed reject or a mirror's correction is not hashed twice.
pub const MASKED: &str = "tidegate-masked:";
/// The fingerprint is in the table's log, so a shorter secret could be guessed from it.
const SECRET_BYTES_MIN: usize = 16;

/// The masks of a table, with their secret.
#[derive(Clone, Debug)]
pub struct Masks {
    by_name: Arc<BTreeMap<String, Mask>>,
    key: Option<hmac::Key>,
    /// The key columns, and the text that stands for NULL in the source.
    keys: Vec<String>,
    null_value: Option<String>,
}

/// Whether a text has the form of a hashed value.
pub fn is_hash(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn failed(error: ArrowError) -> Error {
    Error::internal("failed to mask a column").with_source(error)
}

impl Masks {
    /// Returns None if the table has no masks. Calls `read_secret` only if a column is hashed.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` or `IO` if the secret is missing or too short.
    pub fn new(
        resolved: &ResolvedSpec,
        read_secret: impl FnOnce(&SecretPlace) -> Result<String>,
    ) -> Result<Option<Self>> {
        let spec = &resolved.spec;
        if spec.mask.is_empty() {
            return Ok(None);
        }
        let place = spec
            .mask_secret
            .as_ref()
            .filter(|_| spec.mask.values().any(|mask| *mask == Mask::Hash));
        let secret = place.map(read_secret).transpose();
        let secret = secret.map_err(|e| e.context(format!("table {}: mask_secret", spec.name)))?;
        if secret
            .as_ref()
            .is_some_and(|secret| secret.len() < SECRET_BYTES_MIN)
        {
            let message = format!(
                "table {}: mask_secret: expected at least {SECRET_BYTES_MIN} bytes",
                spec.name
            );
            return Err(Error::new(Code::InvalidArgument, message)
                .with_hint("create one with `openssl rand -hex 32`"));
        }
        Ok(Some(Self {
            by_name: Arc::new(resolved.masks()),
            key: secret.map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes())),
            keys: spec.keys.clone(),
            null_value: spec.source.null_value.clone(),
        }))
    }

    /// Identifies the secret, if there is one. Fails if it is not the `expected` one.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`.
    pub fn fingerprint(&self, table: &str, expected: Option<&String>) -> Result<Option<String>> {
        let found = self.hash("tidegate mask fingerprint");
        if found
            .as_ref()
            .zip(expected)
            .is_some_and(|(found, expected)| found != expected)
        {
            let message = format!(
                "table {table}: mask_secret is not the secret that hashed the stored values"
            );
            return Err(Error::new(Code::InvalidArgument, message).with_hint(
                "give every node the original secret, or load a new table with the new one",
            ));
        }
        Ok(found)
    }

    /// The key of the stored digests of events. Its input is invalid UTF-8, so no stored hash equals it.
    pub fn digest_key(&self) -> Option<Digest> {
        Some(Digest::of(
            hmac::sign(self.key.as_ref()?, b"\xffevent digests").as_ref(),
        ))
    }

    /// The mask of a column or a field.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Mask> {
        self.by_name.get(&name.trim().to_lowercase()).copied()
    }

    pub(crate) fn hash(&self, text: &str) -> Option<String> {
        if let Some(hash) = text.strip_prefix(MASKED).filter(|hash| is_hash(hash)) {
            return Some(hash.to_owned());
        }
        let tag = hmac::sign(self.key.as_ref()?, text.as_bytes());
        Some(hex::encode(tag))
    }

    /// Masks the values of one column.
    ///
    /// # Errors
    /// `INVALID_SPEC` if a hashed column is not a string.
    pub fn column(&self, name: &str, values: &ArrayRef) -> Result<ArrayRef> {
        match (self.get(name), values.as_string_opt::<i32>()) {
            (None, _) => Ok(Arc::clone(values)),
            (Some(Mask::Null), _) => Ok(new_null_array(values.data_type(), values.len())),
            (Some(Mask::Hash), Some(texts)) => Ok(Arc::new(StringArray::from_iter(
                texts.iter().map(|text| self.hash(text?)),
            ))),
            (Some(Mask::Hash), None) => {
                let message = format!(
                    "mask: column {name}: expected type string, found {}",
                    values.data_type()
                );
                Err(Error::new(Code::InvalidSpec, message)
                    .with_hint("declare it as a string, or mask it with null"))
            }
        }
    }

    fn map(
        rows: &RecordBatch,
        column: impl Fn(&str, &ArrayRef) -> Result<ArrayRef>,
    ) -> Result<RecordBatch> {
        let fields = rows.schema_ref().fields().iter().zip(rows.columns());
        let columns = fields
            .map(|(field, values)| column(field.name(), values))
            .collect::<Result<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        RecordBatch::try_new_with_options(rows.schema(), columns, &options).map_err(failed)
    }

    /// Rows as the table stores them.
    ///
    /// # Errors
    /// `INVALID_SPEC` if a hashed column is not a string.
    pub fn apply(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        Self::map(rows, |name, values| self.column(name, values))
    }

    /// Masked rows as events, which a batch stores unchanged.
    ///
    /// # Errors
    /// `INTERNAL`.
    pub fn mark(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        Self::map(rows, |name, values| {
            match (self.get(name), values.as_string_opt::<i32>()) {
                (Some(Mask::Hash), Some(hashes)) => {
                    let marked = hashes.iter().map(|hash| Some(format!("{MASKED}{}", hash?)));
                    Ok(Arc::new(StringArray::from_iter(marked)))
                }
                _ => Ok(Arc::clone(values)),
            }
        })
    }

    /// What a table's definition may keep of a column's default. A hash is marked, so that events do not hash it again.
    #[must_use]
    pub fn stored_default(
        masks: Option<&Self>,
        hiding: Option<Hiding>,
        default: &Value,
    ) -> Option<Value> {
        match hiding {
            None => Some(default.clone()),
            Some(Hiding::Masked(Mask::Hash)) => {
                Some(format!("{MASKED}{}", masks?.hash(default.as_str()?)?).into())
            }
            Some(Hiding::Masked(Mask::Null) | Hiding::Excluded) => None,
        }
    }

    /// Removes the clear defaults of hidden columns from a definition. Returns whether it had any.
    pub fn hide_defaults(masks: Option<&Self>, resolved: &mut ResolvedSpec) -> bool {
        let hidden = resolved.hidden();
        let known = resolved.columns.iter_mut().map(|known| &mut known.column);
        let mut has_changed = false;
        for column in known.chain(resolved.spec.schema.iter_mut().flatten()) {
            if let Some(default) = column.default.take() {
                column.default = Self::stored_default(masks, hidden.get(&column.name), &default);
                has_changed |= column.default != Some(default);
            }
        }
        has_changed
    }

    /// A layout whose defaults are values as rows store them, for the merge, which fills in absent fields.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn with_masked_defaults<'a>(
        resolved: &ResolvedSpec,
        layout: &'a TableLayout,
        read_secret: impl FnOnce(&SecretPlace) -> Result<String>,
    ) -> Result<Cow<'a, TableLayout>> {
        let mut layout = Cow::Borrowed(layout);
        if resolved.spec.absent_fields == AbsentFields::Keep
            && layout
                .source
                .iter()
                .any(|known| known.column.default.is_some())
            && let Some(masks) = Self::new(resolved, read_secret)?
        {
            for column in layout
                .to_mut()
                .source
                .iter_mut()
                .map(|known| &mut known.column)
            {
                column.default =
                    column
                        .default
                        .take()
                        .and_then(|default| match masks.get(&column.name) {
                            None => Some(default),
                            Some(Mask::Hash) => masks.hash(default.as_str()?).map(Value::from),
                            Some(Mask::Null) => None,
                        });
            }
        }
        Ok(layout)
    }

    /// Masks decoded events.
    pub(crate) fn events(&self, mut batch: SourceBatch) -> Result<SourceBatch> {
        batch.columns = self.apply(&batch.columns)?;
        if let Some((fields, columns, nulls)) = batch.old_keys.take().map(StructArray::into_parts) {
            let names = self
                .keys
                .iter()
                .map(String::as_str)
                .chain(std::iter::repeat(""));
            let columns = columns
                .iter()
                .zip(names)
                .map(|(values, name)| self.column(name, values));
            batch.old_keys = Some(
                StructArray::try_new(fields, columns.collect::<Result<_>>()?, nulls)
                    .map_err(failed)?,
            );
        }
        Ok(batch)
    }

    /// A field of a quarantined record, in the form that a replay stores unchanged.
    pub(crate) fn value(&self, mask: Mask, value: Value) -> Value {
        // Avro's JSON encoding wraps an optional text.
        let value = value.get("string").cloned().unwrap_or(value);
        let text = match &value {
            Value::Null => return value,
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        if text.is_empty()
            || text.starts_with("__debezium_unavailable")
            || self.null_value.as_ref() == Some(&text)
        {
            return value;
        }
        self.hash(&text)
            .filter(|_| mask == Mask::Hash)
            .map(|hash| format!("{MASKED}{hash}"))
            .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_tables::{HASH_MASK, NULL_MASK, table, text_column};

    /// Test case 2 of RFC 4231.
    const TEXT: &str = "what do ya want for nothing?";
    const HASH: &str = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";

    fn masks() -> Masks {
        Masks {
            by_name: Arc::new(
                [
                    ("email".to_owned(), Mask::Hash),
                    ("phone".to_owned(), Mask::Null),
                ]
                .into(),
            ),
            key: Some(hmac::Key::new(hmac::HMAC_SHA256, b"Jefe")),
            keys: Vec::new(),
            null_value: None,
        }
    }

    #[test]
    fn a_marked_row_is_hashed_only_once() {
        let values: ArrayRef = Arc::new(StringArray::from(vec![Some(TEXT), None]));
        let masked = masks()
            .apply(&RecordBatch::try_from_iter([("Email", values)]).unwrap())
            .unwrap();
        assert_eq!(
            Vec::from_iter(masked.column(0).as_string::<i32>()),
            [Some(HASH), None]
        );
        assert_eq!(
            masks().apply(&masks().mark(&masked).unwrap()).unwrap(),
            masked
        );
    }

    fn with_secret(settings: &str, secret: &str) -> Result<Masks> {
        Masks::new(&table(settings), |_| Ok(secret.to_owned())).map(Option::unwrap)
    }

    #[test]
    fn a_column_is_stored_as_its_mask_requires() {
        // Test case 1 of RFC 4231.
        let secret = "\x0b".repeat(20);
        let text = Some("Hi There");
        let hash = Some("b0344c61d8db38535ca8afceaf0bf12b881dc200c9833da726e9376c2e32cff7");
        for (settings, column, value, expected) in [
            (HASH_MASK, "email", text, hash),
            (HASH_MASK, "email", None, None),
            (HASH_MASK, "note", text, text),
            (NULL_MASK, "email", text, None),
        ] {
            let masks = with_secret(settings, &secret).unwrap();
            let stored = masks.column(column, &text_column(value)).unwrap();
            assert_eq!(Vec::from_iter(stored.as_string::<i32>()), [expected]);
        }
    }

    #[test]
    fn only_a_hash_needs_a_secret_of_16_bytes() {
        for (settings, bytes, is_accepted) in [
            (HASH_MASK, 15, false),
            (HASH_MASK, 16, true),
            (NULL_MASK, 0, true),
        ] {
            let masks = with_secret(settings, &"s".repeat(bytes));
            assert_eq!(masks.is_ok(), is_accepted, "{bytes} bytes");
        }
    }

    #[test]
    fn the_secret_cannot_change() {
        let stored = masks().fingerprint("t", None).unwrap();
        let changed = with_secret(HASH_MASK, "0123456789abcdef").unwrap();
        assert!(masks().fingerprint("t", stored.as_ref()).is_ok());
        assert!(changed.fingerprint("t", stored.as_ref()).is_err());
    }
}
