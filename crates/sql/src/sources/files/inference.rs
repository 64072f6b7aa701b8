//! The columns of files that no schema declares.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::AsArray;
use futures::TryStreamExt;
use serde_json::{Map, Value};
use tidegate_change::spec::ColumnMark;
use tidegate_change::text::time::{parse_date, parse_timestamp};
use tidegate_change::{Code, Error, Result};
use tidegate_decode::{DecodePlan, FileFormat, Findings, evolve};

use super::options::{Mode, NewColumns, UNNAMED_COLUMN, decoded_name, is_variant, original_name};
use super::spark::{TextFiles, warn_of_differences};
use super::{Decoder, FileOptions, Files, check, lines, misread};
use crate::settings::FileRules;

const STRING: &str = "string";

/// Why columns are inferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Inference {
    /// For a query or a new flow, from this many files.
    First(usize),
    /// For a batch of a flow. Its new columns must have the same type in every batch, so text stays text.
    Later,
}

/// What the values of a string column could be instead.
struct Candidate {
    column: usize,
    is_date: bool,
    is_timestamp: bool,
    has_values: bool,
}

impl FileOptions {
    /// Adds the columns that the files have.
    pub(crate) async fn infer(&mut self, files: &Files, inference: Inference) -> Result<()> {
        let sampled = match inference {
            Inference::Later => files.len(),
            Inference::First(count) => files.len().min(count),
        };
        let ignores_new = inference == Inference::Later && self.new_columns == NewColumns::Ignore;
        let declared = self.columns.clone();
        if self.is_lines && !ignores_new {
            lines::add_partitions(self, files, inference);
            self.check_new_columns(declared.len(), inference)?;
        } else if !self.is_fixed && !ignores_new {
            match TextFiles::of(files, self)? {
                Some(text) => Box::pin(text.infer(self, sampled, inference)).await?,
                None => Box::pin(self.infer_decoded(files, sampled, inference)).await?,
            }
        }
        // Spark cannot read a database's text export.
        if self.rules != FileRules::Warn || self.is_lines || self.source.contains_key("text_export")
        {
            return Ok(());
        }
        let mut inferred = self.columns.clone();
        inferred.retain(|(name, _)| {
            !self.infers_strings && declared.iter().all(|(known, _)| known != name)
        });
        Box::pin(warn_of_differences(files, self, &inferred, sampled)).await
    }

    /// Fails if there are more than the `known` columns, although a stream may gain none.
    pub(super) fn check_new_columns(&self, known: usize, inference: Inference) -> Result<()> {
        match (inference, self.new_columns, self.columns.get(known)) {
            (Inference::Later, NewColumns::Fail, Some((name, _))) => {
                let error = Error::new(Code::InvalidRecord, format!("found the new column {name}"));
                Err(error.with_hint("add it to schemaHints, or change schemaEvolutionMode"))
            }
            _ => Ok(()),
        }
    }

    async fn infer_decoded(
        &mut self,
        files: &Files,
        sampled: usize,
        inference: Inference,
    ) -> Result<()> {
        let (known, mut spec) = (self.columns.len(), self.spec(true)?);
        // Without a rescue, a later fraction would only stop the flow. Its table decides whether it takes a double.
        if inference == Inference::Later && self.mode == Mode::Fail && self.rescued.is_none() {
            for (name, _) in &self.columns {
                spec.spec
                    .set_mark(&decoded_name(name), ColumnMark::Inferred);
            }
        }
        let decoder = Decoder {
            plan: Arc::new(DecodePlan::new(&spec)?),
            ..Decoder::new(files, self)?
        };
        let (mut findings, mut header, mut has_unnamed) = (Findings::default(), None, false);
        let is_csv = (0..sampled).all(|file| decoder.format(file) == Some(FileFormat::Csv));
        // An invalid record is reported when it is read, unless it is why there are no columns.
        let mut validity = Ok(());
        for file in 0..sampled {
            let mut chunks = decoder.chunks(file);
            while let Some(decoded) = chunks.try_next().await? {
                validity = validity.and_then(|()| decoded.batches.iter().try_for_each(check));
                let mut warnings = decoded
                    .batches
                    .iter()
                    .flat_map(|own| own.warnings.as_slice());
                has_unnamed |= warnings.any(misread::is_unnamed_column);
                findings.merge(decoded.findings)?;
                if is_csv && header.is_none() {
                    header = decoded.batches.iter().find_map(|batch| batch.origin.raw(0));
                }
            }
        }
        let spec = evolve(&spec, &findings, true)?.unwrap_or(spec);
        let spec = findings
            .convert_to_doubles(&spec)?
            .map_or(spec, |own| own.resolved);
        if !self.infers_strings
            && let Some(warning) = findings.spelled_nulls(&spec).first()
        {
            return Err(misread::spelled_null(warning));
        }
        let columns = spec.columns.into_iter().map(|own| own.column);
        let columns = columns.map(|own| (original_name(&own.name).to_owned(), own.type_name));
        for declared in std::mem::replace(&mut self.columns, columns.collect()) {
            if is_variant(&declared.1) {
                self.put(declared);
            }
        }
        if has_unnamed {
            self.put((UNNAMED_COLUMN.to_owned(), STRING.to_owned()));
        }
        self.check_new_columns(known, inference)?;
        if self.columns.is_empty() {
            validity?;
            let message = "the files have no values to infer columns from";
            return Err(Error::new(Code::NotFound, message).with_hint("specify schema => '...'"));
        }
        let is_text = (0..sampled).all(|file| decoder.is_text(file));
        if self.infers_strings && is_text {
            for column in &mut self.columns[known..] {
                STRING.clone_into(&mut column.1);
            }
        }
        if inference == Inference::Later {
            return Ok(());
        }
        self.add_empty_columns(&findings, header.as_deref(), known);
        if !self.infers_strings && is_text && (is_csv || self.infers_json_timestamps) {
            self.infer_times(files, sampled, known).await?;
        }
        if known > 0 {
            Box::pin(self.place_hinted(files, known)).await?;
        }
        Ok(())
    }

    /// Moves the first columns, which hints name, to their places in the first file. Those that it lacks go last.
    async fn place_hinted(&mut self, files: &Files, count: usize) -> Result<()> {
        let mut plain = Self {
            columns: Vec::new(),
            infers_strings: true,
            ..self.clone()
        };
        match plain
            .infer_decoded(files, files.len().min(1), Inference::First(1))
            .await
        {
            Err(error) if error.code() == Code::NotFound => return Ok(()),
            inferred => inferred?,
        }
        let place = |name: &str| {
            plain
                .columns
                .iter()
                .position(|own| own.0.eq_ignore_ascii_case(name))
        };
        self.columns.rotate_left(count);
        self.columns
            .sort_by_key(|own| place(&own.0).unwrap_or(usize::MAX));
        Ok(())
    }

    /// As in Spark, a column without a value is a string. `header` is a CSV record as a JSON object.
    fn add_empty_columns(&mut self, findings: &Findings, header: Option<&str>, known: usize) {
        let record = header.and_then(|text| serde_json::from_str::<Map<String, Value>>(text).ok());
        let names = findings
            .fields
            .iter()
            .map(|field| original_name(&field.name));
        let mut taken: HashSet<_> = self
            .columns
            .iter()
            .map(|own| own.0.to_lowercase())
            .collect();
        for name in names
            .chain(record.iter().flat_map(Map::keys).map(String::as_str))
            .map(|own| own.trim())
        {
            if taken.insert(name.to_lowercase()) {
                self.columns.push((name.to_owned(), STRING.to_owned()));
            }
        }
        if let Some(text) = header {
            let position = |name: &str| text.find(&format!("{}:", Value::from(name)));
            let unlisted = |name: &str| {
                if name == UNNAMED_COLUMN {
                    0
                } else {
                    usize::MAX
                }
            };
            self.columns[known..]
                .sort_by_cached_key(|own| position(&own.0).unwrap_or_else(|| unlisted(&own.0)));
        }
    }

    /// Gives the new string columns whose values are all dates, or all timestamps, that type.
    async fn infer_times(&mut self, files: &Files, sampled: usize, known: usize) -> Result<()> {
        let strings = (known..self.columns.len()).filter(|own| self.columns[*own].1 == STRING);
        let candidate = |column| Candidate {
            column,
            is_date: true,
            is_timestamp: true,
            has_values: false,
        };
        let mut candidates: Vec<_> = strings.map(candidate).collect();
        let decoder = Decoder::new(files, self)?;
        for file in 0..sampled {
            let mut chunks = decoder.chunks(file);
            while !candidates.is_empty()
                && let Some(decoded) = chunks.try_next().await?
            {
                candidates.retain_mut(|candidate| {
                    let name = &decoded_name(&self.columns[candidate.column].0);
                    let batches = decoded.batches.iter();
                    let columns = batches.filter_map(|own| own.columns.column_by_name(name));
                    let texts = columns.filter_map(|own| own.as_string_opt::<i32>());
                    texts
                        .flatten()
                        .flatten()
                        .all(|text| candidate.admits(text, self))
                });
            }
        }
        for candidate in candidates.iter().filter(|own| own.has_values) {
            let kind = if candidate.is_date {
                "date"
            } else {
                "timestamp"
            };
            kind.clone_into(&mut self.columns[candidate.column].1);
        }
        Ok(())
    }
}

impl Candidate {
    fn admits(&mut self, text: &str, options: &FileOptions) -> bool {
        let fits =
            |pattern: &Option<String>| pattern.as_ref().is_some_and(|own| has_shape(text, own));
        self.has_values = true;
        self.is_date = self.is_date && (parse_date(text).is_ok() || fits(&options.date_format));
        self.is_timestamp =
            self.is_timestamp && (is_timestamp(text) || fits(&options.timestamp_format));
        self.is_date || self.is_timestamp
    }
}

/// Digits below a microsecond do not matter, because decoding truncates them.
fn is_timestamp(text: &str) -> bool {
    let whole = text.split_once('.').and_then(|(seconds, fraction)| {
        let zone = fraction.trim_start_matches(|own: char| own.is_ascii_digit());
        (zone.len() < fraction.len()).then(|| format!("{seconds}{zone}"))
    });
    parse_timestamp(whole.as_deref().unwrap_or(text)).is_ok()
}

/// Whether a text has the separators of a date pattern, and enough digits. Decoding checks the rest.
fn has_shape(text: &str, pattern: &str) -> bool {
    let is_separator = |own: &char| !own.is_alphanumeric() && *own != '\'';
    let separators = |own: &str| own.chars().filter(is_separator).collect::<String>();
    let (found, wanted) = (separators(text), separators(pattern));
    let has_zone = pattern.ends_with(['X', 'Z', 'x']);
    text.chars().filter(char::is_ascii_digit).count() >= 4
        && text.chars().filter(|own| own.is_alphabetic()).count()
            <= 2 + 3 * pattern.matches("MMM").count()
        && (found == wanted || (has_zone && found.starts_with(&wanted)))
}
