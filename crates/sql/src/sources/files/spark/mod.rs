//! CSV and JSON by Spark's rules. The decoder only splits the records.
//!
//! `columns` infers the schema, and `rows` reads the files. Under Tidegate's rules, `differences` warns where these
//! would give another result.

mod columns;
mod differences;
mod rows;

use std::collections::HashMap;
use std::sync::Arc;

use serde_json::Value;
use tidegate_change::Result;
use tidegate_decode::{Chunks, FileFormat};
use tidegate_expression::spark::TimeFormats;

use super::{Decoder, FileOptions, Files};
use crate::error::{from_datafusion, invalid};
use crate::settings::FileRules;
pub(super) use differences::warn_of_differences;
pub(super) use rows::read;

/// Files as records of text. A CSV header is their first record.
#[derive(Clone)]
pub(super) struct TextFiles {
    decoder: Decoder,
    options: Arc<FileOptions>,
    formats: TimeFormats,
}

impl TextFiles {
    /// None unless Spark's rules apply, which they do not for formats that have types.
    pub(super) fn of(files: &Files, options: &FileOptions) -> Result<Option<Self>> {
        if options.rules != FileRules::Spark || options.is_single_variant || options.is_lines {
            return Ok(None);
        }
        let formats = TimeFormats::new(
            options.date_format.as_deref(),
            options.timestamp_format.as_deref(),
        );
        let text = Self::new(files, options, formats.map_err(from_datafusion)?)?;
        let is_typed = |file: usize| match text.decoder.format(file) {
            Some(_) => !text.decoder.is_text(file),
            None => files.selected[file].name.ends_with(".avro"),
        };
        if files.len() > 0 && (0..files.len()).all(is_typed) {
            return Ok(None);
        }
        let is_like_first =
            |file: &usize| text.decoder.is_text(*file) && text.is_csv(*file) == text.is_csv(0);
        if let Some(file) = (0..files.len()).find(|file| !is_like_first(file)) {
            let name = &files.selected[file].name;
            return Err(invalid(format!(
                "{name}: the file names do not determine one format"
            ))
            .with_hint(
                "specify format => 'csv' or 'json', and select the files with pathGlobFilter",
            ));
        }
        Ok(Some(text))
    }

    fn new(files: &Files, options: &FileOptions, formats: TimeFormats) -> Result<Self> {
        let mut splitting = options.clone();
        // The decoder needs names for a file without a header, but nothing is decoded into them.
        splitting.columns = ["first", "second"]
            .map(|name| (name.to_owned(), "string".to_owned()))
            .into();
        splitting.source.insert("header".to_owned(), false.into());
        if options.rules == FileRules::Spark {
            splitting
                .source
                .entry("delimiter")
                .or_insert_with(|| ",".into());
        }
        Ok(Self {
            decoder: Decoder::new(files, &splitting)?,
            options: Arc::new(options.clone()),
            formats,
        })
    }

    fn name(&self, file: usize) -> &str {
        &self.decoder.files.selected[file].name
    }

    fn is_csv(&self, file: usize) -> bool {
        self.decoder.format(file) == Some(FileFormat::Csv)
    }

    fn open(&self, file: usize) -> Result<Chunks> {
        self.decoder.open(&self.decoder.files.selected[file])
    }

    /// A declared schema matches cells by position, unless data is rescued: Databricks then ignores `enforceSchema`.
    fn matches_by_position(&self) -> bool {
        self.options.is_fixed && !(self.options.rescued.is_some() && self.has_header())
    }

    fn has_header(&self) -> bool {
        !self.options.source.contains_key("header")
    }

    /// The text of a CSV cell, unless it is NULL. `""` is NULL unless `nullValue` is set.
    fn value<'a>(&self, cell: Option<&'a str>) -> Option<&'a str> {
        let raw = cell?;
        let [trims_start, trims_end] = self.options.trims;
        let text = if trims_start { raw.trim_start() } else { raw };
        let text = if trims_end { text.trim_end() } else { text };
        let null = self
            .options
            .source
            .get("null_value")
            .and_then(Value::as_str);
        let is_trimmed_away = text.is_empty() && !raw.is_empty();
        (text != null.unwrap_or_default() && !is_trimmed_away).then_some(text)
    }

    /// The names of the cells of a CSV file with this first record.
    fn cell_names(&self, first: &[Option<&str>]) -> Vec<String> {
        let names: Vec<_> = first
            .iter()
            .map(|cell| self.value(*cell).filter(|_| self.has_header()))
            .collect();
        distinct_names(&names)
    }
}

/// A missing name is `_c` and its position. A repeated one gets its position as a suffix.
fn distinct_names(names: &[Option<&str>]) -> Vec<String> {
    let mut counts = HashMap::<_, usize>::new();
    for name in names.iter().flatten() {
        *counts.entry(name.to_lowercase()).or_default() += 1;
    }
    let distinct = names.iter().enumerate().map(|(position, name)| match name {
        None | Some("") => format!("_c{position}"),
        Some(name) if counts.get(&name.to_lowercase()) > Some(&1) => format!("{name}{position}"),
        Some(name) => (*name).to_owned(),
    });
    distinct.collect()
}

/// Spark skips a line of spaces.
fn is_blank(cells: &[Option<&str>]) -> bool {
    matches!(cells, [Some(text)] if !text.is_empty() && text.trim_ascii().is_empty())
}

impl FileOptions {
    /// The position of a column. An exact name wins over one with other spaces around it.
    fn position(&self, name: &str) -> Option<usize> {
        let find = |name: &str| {
            self.columns
                .iter()
                .position(|(known, _)| known.eq_ignore_ascii_case(name))
        };
        find(name).or_else(|| find(name.trim()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_repeated_names_get_their_positions() {
        let names = distinct_names(&[Some("id"), Some("a"), Some("A"), None]);
        assert_eq!(names, ["id", "a1", "A2", "_c3"]);
    }
}
