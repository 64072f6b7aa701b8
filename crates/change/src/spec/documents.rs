//! The table of a MongoDB collection, which stores each document whole.

use crate::spec::{SourceFormat, TableSpec};
use crate::variant::VARIANT;
use crate::{Code, Error, Result};

/// The document's id as text.
pub const ID: &str = "_id";
/// The kind of the id. MongoDB tells `1` from `"1"`, so this is part of the key.
pub const ID_TYPE: &str = "_id_type";
/// The values of `source.shard_key`, as a JSON array.
pub const SHARD_KEY: &str = "_shard_key";
/// The document as Relaxed Extended JSON.
pub const DOCUMENT: &str = "doc";
/// The key that a collection's events declare.
pub const KEYS: [&str; 2] = [ID, ID_TYPE];

impl TableSpec {
    /// The table's name for a column of a collection.
    fn document_column<'a>(&'a self, name: &'a str) -> &'a str {
        self.source.columns.get(name).map_or(name, String::as_str)
    }

    fn has_document_key(&self, name: &str) -> bool {
        let column = self.document_column(name);
        self.keys.iter().any(|key| key == column)
    }

    /// Whether the table has the key of a collection.
    #[must_use]
    pub fn holds_documents(&self) -> bool {
        self.source.format == SourceFormat::Debezium
            && KEYS.iter().all(|key| self.has_document_key(key))
    }

    /// Completes the key of a new table for a collection, and makes its documents variants.
    ///
    /// # Errors
    /// `INTERNAL` if the type cannot be recorded.
    pub fn declare_documents(&mut self) -> Result<()> {
        for name in self.required_document_keys() {
            if self.has_document_key(ID) && !self.has_document_key(name) {
                self.keys.push(self.document_column(name).to_owned());
            }
        }
        let column = self.document_column(DOCUMENT).to_owned();
        if !self.mask.contains_key(&column) {
            self.declare_sql_type(&column, &VARIANT)?;
        }
        Ok(())
    }

    fn required_document_keys(&self) -> Vec<&'static str> {
        let shard_key = self.source.shard_key.as_ref().map(|_| SHARD_KEY);
        Vec::from_iter(KEYS.into_iter().chain(shard_key))
    }

    /// Checks that the table can take the events of a collection.
    ///
    /// # Errors
    /// `INVALID_RECORD` for another key, and `INVALID_SPEC` if a value that the table hides would stay in its documents.
    pub fn check_documents(&self) -> Result<()> {
        let keys = self.required_document_keys();
        if !self.keys.is_empty() && !keys.iter().all(|key| self.has_document_key(key)) {
            let message = format!(
                "unsupported Debezium connector \"mongodb\" for a table with the key {}",
                self.keys.join(", ")
            );
            return Err(Error::new(Code::InvalidRecord, message).with_hint(format!(
                "create the table with keys: [{}] and without a schema; or flatten the events with \
                 ExtractNewDocumentState, and use format debezium-flat with sequence_by",
                keys.join(", ")
            )));
        }

        let hidden = self
            .mask
            .keys()
            .chain(self.except_column_list.iter().flatten());
        let hidden = Vec::from_iter(hidden.map(|name| name.trim()));
        let is = |name: &str, column: &str| name.eq_ignore_ascii_case(self.document_column(column));
        let hides_documents = hidden.iter().any(|name| is(name, DOCUMENT));
        let is_whole_column = |name: &str| {
            let mut metadata = self.source.metadata_columns.values();
            // The document repeats its id and its shard key.
            let is_key = [ID, ID_TYPE, SHARD_KEY].iter().any(|key| is(name, key));
            is(name, DOCUMENT) || (is_key && hides_documents) || metadata.any(|own| own == name)
        };
        match hidden.iter().find(|name| !is_whole_column(name)) {
            None => Ok(()),
            Some(name) => {
                let message = format!(
                    "table {}: cannot hide {name}, because the column {DOCUMENT} holds each MongoDB document whole",
                    self.name
                );
                Err(Error::new(Code::InvalidSpec, message).with_hint(
                    "remove the field with the connector's field.exclude.list, and remove this table's mask or \
                     exclusion, also one from `defaults`",
                ))
            }
        }
    }
}
