//! The header of a CSV file, and what it must name.

use tidegate_change::spec::{PSEUDO_COLUMNS, ResolvedSpec, TableMode};
use tidegate_change::{Code, Error, Result};

use crate::names::same_name;
use crate::paths::PathValue;

/// Columns without which no row of a file can be an event, by the source's names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Needs {
    /// Each of them.
    keys: Vec<String>,
    /// One of them, since a sequence is NULL only if all its members are (R-S3).
    sequence: Vec<String>,
    /// Earlier names of renamed columns, each with today's name.
    former: Vec<(String, String)>,
}

impl Needs {
    /// What a spec needs; `source_name` says how the source calls a column.
    pub(crate) fn of(spec: &ResolvedSpec, source_name: impl Fn(&str) -> String) -> Self {
        let table = &spec.spec;
        let has_default = |name: &String| {
            let mut columns = spec.columns.iter();
            columns.any(|known| known.column.name == *name && known.column.default.is_some())
        };
        let keys = table.keys.iter().filter(|key| !has_default(key));
        let keys = keys.map(|key| source_name(key)).collect();
        let members = || table.sequence_by.iter().flat_map(|by| by.names());
        let is_filled =
            |name: &String| has_default(name) || PSEUDO_COLUMNS.contains(&name.as_str());
        let sequence = if members().any(is_filled) {
            Vec::new()
        } else {
            members().map(|name| source_name(name)).collect()
        };
        let former = spec.former_names();
        Self {
            keys: match table.mode {
                TableMode::Append => Vec::new(),
                _ => keys,
            },
            sequence,
            former: former.map(|(old, new)| (old.into(), new.into())).collect(),
        }
    }

    fn fills(&self, field: &str, column: &str) -> bool {
        let mut former = self.former.iter();
        same_name(field, column) || former.any(|(old, new)| new == column && same_name(old, field))
    }

    /// Whether a field is a key or sequence column.
    pub(crate) fn includes(&self, name: &str) -> bool {
        self.keys
            .iter()
            .chain(&self.sequence)
            .any(|needed| self.fills(name, needed))
    }

    /// Checks a header, together with the partition directories of its file.
    ///
    /// # Errors
    /// `UNKNOWN_COLUMN` where it lacks a key column, or the sequence.
    pub(crate) fn check(&self, header: &[String], path: &[PathValue]) -> Result<()> {
        let names = |name: &&String| {
            header
                .iter()
                .chain(path.iter().map(|directory| &directory.name))
                .any(|found| self.fills(found, name))
        };
        let lack = match self.keys.iter().find(|key| !names(key)) {
            Some(key) => format!("the key column {key}"),
            None if self.sequence.is_empty() || self.sequence.iter().any(|n| names(&n)) => {
                return Ok(());
            }
            None => format!("the sequence column {}", self.sequence.join(", ")),
        };
        let error = Error::new(Code::UnknownColumn, format!("the CSV header lacks {lack}"));
        // The header's text may be a row of a file that has no header, so it is not shown.
        Err(error.with_hint(
            "check source.delimiter and source.skip_rows, map the name with source.columns, or set source.header: false if the file has no header",
        ))
    }
}
