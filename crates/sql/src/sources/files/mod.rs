//! `read_files`: JSON, CSV, Parquet and Avro, through the decoder that batches use.
//!
//! `options` says how to read, `inference` finds the columns, and `rescue` and `metadata` provide the columns that
//! are not in the files. `spark` reads CSV and JSON by Spark's rules instead.

mod inference;
mod lines;
mod metadata;
mod misread;
mod options;
mod rescue;
mod spark;

use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, Int64Array, RecordBatch, StringArray, UInt32Array, new_null_array,
};
use arrow::compute::{filter_record_batch, is_not_null, take};
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use globset::GlobBuilder;
use serde_json::Value;
use tidegate_apply::{SourceFile, SourceInput};
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::source::InvalidEvent;
use tidegate_change::variant::has_variant;
use tidegate_change::{Code, Error, Result, SourceBatch, WarningCode, types};
use tidegate_decode::{Chunk, Chunks, DecodePlan, Decoded, FileFormat, Input, numbers_by_value};
use tidegate_engine::statements::QueryFiles;
use tidegate_expression::spark::{CastMode, read_variants};
use tidegate_server::extension::NodeHandle;

use super::partitions::Part;
use super::{StreamedRows, with_order};
use crate::context::Context;
use crate::error::{from_arrow, from_datafusion, invalid, unsupported};
use crate::names::FILE_RULES;
use crate::syntax::METADATA;
use crate::warnings::StatementWarnings;
use crate::wording::reworded;
pub(crate) use inference::Inference;
pub(crate) use options::FileOptions;
use options::{Mode, decoded_name};
use rescue::{Members, Repair, unknown_members};
use spark::TextFiles;

/// The files of a source.
#[derive(Clone)]
pub(crate) struct Files {
    selected: Arc<[SourceFile]>,
    /// Keeps the copies of objects. None if a pipeline listed the files.
    listed: Option<Arc<QueryFiles>>,
    warnings: StatementWarnings,
}

impl Files {
    /// The files of a pipeline's batch that the options select.
    pub(crate) fn of(
        context: &Context,
        files: &[SourceFile],
        options: &FileOptions,
    ) -> Result<Self> {
        Ok(Self {
            selected: select(files, options.include.iter().chain(&options.also_include))?,
            listed: None,
            warnings: context.warnings.clone(),
        })
    }

    pub(crate) async fn list(context: &Context, options: &FileOptions) -> Result<Self> {
        let host = &context.engine.host;
        // A local pattern is expanded without listing everything above it, if it names files and no directories.
        let is_local =
            host.node().is_none_or(NodeHandle::is_hosted) && !metadata::is_remote(options);
        let names_files = |pattern: &String| {
            !pattern.contains('/') && pattern.contains('.') && options.also_include.is_empty()
        };
        let include = options.include.clone();
        let (path, include) = match is_local && include.as_ref().is_some_and(names_files) {
            true => (options.origin(), None),
            false => (options.path.clone(), include),
        };
        let listed = host.files(&context.session.path(&path)?).await?;
        let mut files = listed.files().to_vec();
        let mut ordered = Vec::from_iter(&mut files);
        ordered.sort_by_cached_key(|file| numbers_by_value(&file.name));
        for (number, file) in (0..).zip(ordered) {
            file.admission.number = number;
        }
        let selected = select(&files, include.iter().chain(&options.also_include))?;
        if selected.is_empty() {
            let message = format!("source {}: no files match", options.origin());
            return Err(Error::new(Code::NotFound, message));
        }
        Ok(Self {
            selected,
            listed: Some(Arc::new(listed)),
            warnings: context.warnings.clone(),
        })
    }

    fn len(&self) -> usize {
        self.selected.len()
    }

    /// The rows, with the columns that the options know.
    pub(crate) fn rows(&self, options: &FileOptions) -> Result<StreamedRows> {
        let text = TextFiles::of(self, options)?;
        let reader = Arc::new(Reader::new(self, options, text.is_some())?);
        let part = |file| -> Part {
            let reader = Arc::clone(&reader);
            if options.is_lines {
                return Arc::new(move || lines::read(&reader, file));
            }
            if let Some(text) = text.clone() {
                return Arc::new(move || spark::read(&reader, &text, file));
            }
            Arc::new(move || {
                let (chunks, reader) = (reader.decoder.chunks(file), Arc::clone(&reader));
                let batches = chunks.map(move |decoded| reader.batches(file, &decoded?));
                let batches = batches.map_ok(|batches| stream::iter(batches).map(Ok));
                batches.try_flatten().boxed()
            })
        };
        let (description, parts) = (format!("{} files", self.len()), (0..self.len()).map(part));
        Ok(StreamedRows::new(
            description,
            &reader.schema,
            parts.collect(),
        ))
    }
}

/// The files whose path, or one of whose directories, matches each of the patterns.
fn select<'a>(
    files: &[SourceFile],
    patterns: impl Iterator<Item = &'a String>,
) -> Result<Arc<[SourceFile]>> {
    let mut selected = files.to_vec();
    for pattern in patterns {
        let glob = GlobBuilder::new(pattern).literal_separator(true).build();
        let glob = glob.map_err(|e| invalid(format!("invalid pattern {pattern}: {}", e.kind())))?;
        let matcher = glob.compile_matcher();
        selected.retain(|file| {
            let directories = file
                .name
                .match_indices('/')
                .map(|(end, _)| &file.name[..end]);
            directories
                .chain([file.name.as_str()])
                .any(|path| matcher.is_match(path))
        });
    }
    Ok(selected.into())
}

#[derive(Clone)]
struct Decoder {
    files: Files,
    format: Option<FileFormat>,
    plan: Arc<DecodePlan>,
    /// The declared columns, if a CSV header must not have other names in their positions.
    checked_names: Arc<[String]>,
}

impl Decoder {
    fn new(files: &Files, options: &FileOptions) -> Result<Self> {
        let format = options.format.as_deref().map(FileFormat::from_word);
        Ok(Self {
            files: files.clone(),
            format: format.transpose()?,
            plan: Arc::new(DecodePlan::new(&options.spec(true)?)?),
            checked_names: options.checked_names(),
        })
    }

    /// The format of a file, unless only its content tells.
    fn format(&self, file: usize) -> Option<FileFormat> {
        let file = &self.files.selected[file];
        let declared = file.format.or(self.format);
        declared.or_else(|| FileFormat::from_name(&file.name))
    }

    fn is_text(&self, file: usize) -> bool {
        matches!(
            self.format(file),
            Some(FileFormat::Csv | FileFormat::JsonLines)
        )
    }

    fn chunks(&self, file: usize) -> BoxStream<'static, Result<Decoded>> {
        let chunks =
            stream::try_unfold((self.clone(), None), move |(decoder, chunks)| async move {
                // Decoding never waits, so this is where a deadline can end it.
                tokio::task::yield_now().await;
                let mut chunks =
                    chunks.map_or_else(|| decoder.open_rest(&decoder.files.selected[file]), Ok)?;
                let decoded = chunks
                    .next()
                    .map(|chunk| decoder.decode(file, &chunk?))
                    .transpose()?;
                Ok(decoded.map(|decoded| (decoded, (decoder, Some(chunks)))))
            });
        chunks.boxed()
    }

    fn decode(&self, file: usize, chunk: &Chunk) -> Result<Decoded> {
        let decoded = self.plan.decode(chunk)?;
        if decoded.batches.iter().any(|batch| !batch.is_empty())
            && let Some(position) = self.plan.misnamed_column(chunk)
            && let Some(name) = self.checked_names.get(position)
        {
            // The header's text may be a row of a file that has no header, so it is not shown.
            let message = format!(
                "{}: the header lacks the declared column {name}, and has an undeclared name in its position ({})",
                self.files.selected[file].name,
                position + 1
            );
            return Err(Error::new(Code::UnknownColumn, message).with_hint(format!(
                "use the header's names in the schema; or SET {FILE_RULES} = spark to match by position, or = tidegate to read NULL"
            )));
        }
        Ok(decoded)
    }

    fn require_unchanged(&self, file: &SourceFile) -> Result<()> {
        // A pipeline's private copy of an object has the stamp of the object.
        if self.files.listed.is_some() || matches!(file.input, SourceInput::Shared(_)) {
            file.require_unchanged()?;
        }
        Ok(())
    }

    /// The records that a pipeline has not applied yet.
    fn open_rest(&self, file: &SourceFile) -> Result<Chunks> {
        let chunks = self.open(file)?;
        if file.admission.applied_bytes == 0 {
            return Ok(chunks);
        }
        let applied = file.open()?.start(file.admission.applied_bytes)?;
        chunks.after(tidegate_decode::open(
            &self.plan,
            file.format.or(self.format),
            &file.name,
            applied,
            None,
        )?)
    }

    fn open(&self, file: &SourceFile) -> Result<Chunks> {
        self.require_unchanged(file)?;
        let (format, scratch) = (file.format.or(self.format), std::env::temp_dir());
        let (plan, name, scratch) = (&self.plan, &file.name, Some(scratch.as_path()));
        match &file.input {
            SourceInput::Object(object) => {
                tidegate_decode::open_path(plan, format, name, &object.fetch()?, scratch)
            }
            SourceInput::Rows(rows) => tidegate_decode::open_rows(plan, name, rows),
            SourceInput::Bytes(bytes) => {
                tidegate_decode::open(plan, format, name, Input::Bytes(bytes.clone()), scratch)
            }
            SourceInput::Path(path) | SourceInput::Shared(path) => {
                tidegate_decode::open_path(plan, format, name, path, scratch)
            }
        }
    }
}

/// Turns decoded chunks into rows.
struct Reader {
    decoder: Decoder,
    options: FileOptions,
    /// The columns of the files.
    fields: Fields,
    /// Those, then the rescued data, the metadata and the order.
    schema: SchemaRef,
    /// Decodes records that were repaired.
    json_plan: DecodePlan,
}

impl Reader {
    /// With `is_text`, Spark's rules convert the values, so the decoder need not accept the columns and their formats.
    fn new(files: &Files, options: &FileOptions, is_text: bool) -> Result<Self> {
        let field = |(name, kind): &(String, String)| {
            Ok(Field::new(name, types::parse_sql_type(kind)?, true))
        };
        let mut all = options
            .columns
            .iter()
            .map(field)
            .collect::<Result<Vec<_>>>()?;
        let (fields, mut options) = (Fields::from(all.clone()), options.clone());
        // A column of the files hides one that would be added.
        let is_free = |name: &str| {
            !fields
                .iter()
                .any(|own| own.name().eq_ignore_ascii_case(name))
        };
        options.rescued = options
            .rescued
            .filter(|name| is_free(name) && !options.is_single_variant);
        options.has_metadata &= is_free(METADATA);
        all.extend(
            options
                .rescued
                .iter()
                .map(|name| Field::new(name, DataType::Utf8, true)),
        );
        all.extend(
            options
                .has_metadata
                .then(|| Field::new(METADATA, metadata::data_type(), true)),
        );
        let decoded = if is_text {
            FileOptions::default()
        } else {
            options.clone()
        };
        Ok(Self {
            decoder: Decoder::new(files, &decoded)?,
            json_plan: DecodePlan::new(&decoded.spec(false)?)?,
            options,
            fields,
            schema: with_order(&Schema::new(all)),
        })
    }

    fn batches(&self, file: usize, decoded: &Decoded) -> Result<Vec<RecordBatch>> {
        let (rescues, mode) = (self.options.rescued.is_some(), self.options.mode);
        let has_unknown =
            !(decoded.findings.fields.is_empty() && decoded.findings.grown.is_empty());
        let mut batches = Vec::new();
        for batch in &decoded.batches {
            for warning in batch.warnings.as_slice() {
                misread::check(warning, &self.options)?;
            }
            let warnings = batch.warnings.clone().into_vec().into_iter();
            for mut warning in warnings.filter(|warning| warning.is(WarningCode::TextEscapes)) {
                warning.message = reworded(&warning.message);
                self.decoder.files.warnings.add(warning);
            }
            let unknown = (0..batch.len())
                .filter(|_| rescues && has_unknown)
                .map(|row| {
                    let record = batch
                        .origin
                        .raw(row)
                        .and_then(|own| serde_json::from_str(&own).ok());
                    unknown_members(&record.unwrap_or_default(), &self.fields)
                });
            batches.push(self.batch(file, batch, &batch.origin.rows, unknown.collect())?);
            if rescues || mode == Mode::Permissive {
                let repair = Repair {
                    plan: &self.json_plan,
                    fields: &self.fields,
                    mode,
                };
                for (batch, records, rescued) in repair.run(&batch.origin.file, &batch.invalid)? {
                    batches.push(self.batch(file, &batch, &records, rescued)?);
                }
            } else if mode == Mode::Fail {
                check(batch)?;
            }
        }
        Ok(batches)
    }

    /// A column with variants. Decoded text would not tell the number 1 from the string "1".
    fn variants(
        &self,
        format: Option<FileFormat>,
        batch: &SourceBatch,
        field: &Field,
    ) -> Result<ArrayRef> {
        if format.is_some_and(|own| own != FileFormat::JsonLines) {
            return Err(unsupported("VARIANT in files other than JSON")
                .with_hint("read a STRING, and use parse_json"));
        }
        let records: StringArray = (0..batch.len()).map(|row| batch.origin.raw(row)).collect();
        let member = (!self.options.is_single_variant).then(|| field.name().as_str());
        let mode = match self.options.mode == Mode::Permissive || self.drops_variants() {
            true => CastMode::Try,
            false => CastMode::Strict,
        };
        read_variants(
            &(Arc::new(records) as ArrayRef),
            member,
            field.data_type(),
            mode,
        )
        .map_err(|error| {
            from_datafusion(error).context(format!(
                "{}: column {}",
                batch.origin.file,
                field.name()
            ))
        })
    }

    /// Whether a record that is no valid variant is skipped.
    fn drops_variants(&self) -> bool {
        self.options.is_single_variant && self.options.mode == Mode::Drop
    }

    /// `rescued` is empty, or has an entry for each row.
    fn batch(
        &self,
        file: usize,
        batch: &SourceBatch,
        records: &[u64],
        rescued: Vec<Members>,
    ) -> Result<RecordBatch> {
        let format = self.decoder.format(file);
        let rows = batch.len();
        let column =
            |field: &Arc<Field>| match batch.columns.column_by_name(&decoded_name(field.name())) {
                _ if has_variant(field.data_type()) => self.variants(format, batch, field),
                Some(values) if format == Some(FileFormat::Csv) => {
                    Ok(trimmed(values, self.options.trims))
                }
                Some(values) => Ok(Arc::clone(values)),
                None => Ok(new_null_array(field.data_type(), rows)),
            };
        let columns = self.fields.iter().map(column).collect::<Result<Vec<_>>>()?;
        self.with_added_columns(file, columns, records.iter().copied(), rescued)
    }

    /// The columns of a file, followed by the rescued data, the metadata and the order. `records` ascend within the file.
    fn with_added_columns(
        &self,
        file: usize,
        mut columns: Vec<ArrayRef>,
        records: impl Iterator<Item = u64>,
        rescued: Vec<Members>,
    ) -> Result<RecordBatch> {
        let file = &self.decoder.files.selected[file];
        let first = i64::from(file.admission.number) << 32;
        let kept_bits = if is_on(Mutant::ForgetsRecordOrder) {
            0
        } else {
            u64::MAX
        };
        let order = Int64Array::from_iter_values(
            records.map(|record| first + (record & kept_bits).cast_signed()),
        );
        let rows = order.len();
        if self.options.rescued.is_some() {
            let (url, mut rescued) = (metadata::url(file, &self.options), rescued.into_iter());
            let texts = (0..rows).map(|_| {
                let mut members = rescued.next().filter(|own| !own.is_empty())?;
                members.insert("_file_path".to_owned(), url.as_str().into());
                Some(Value::from(members).to_string())
            });
            columns.push(Arc::new(texts.collect::<StringArray>()));
        }
        if self.options.has_metadata {
            let value = metadata::value(file, &self.options)?;
            columns
                .push(take(&value, &UInt32Array::from(vec![0; rows]), None).map_err(from_arrow)?);
        }
        columns.push(Arc::new(order));
        let rows = RecordBatch::try_new(Arc::clone(&self.schema), columns);
        rows.and_then(|rows| match self.drops_variants() {
            true => filter_record_batch(&rows, &is_not_null(rows.column(0))?),
            false => Ok(rows),
        })
        .map_err(from_arrow)
    }
}

fn trimmed(values: &ArrayRef, [start, end]: [bool; 2]) -> ArrayRef {
    let Some(texts) = values.as_string_opt::<i32>().filter(|_| start || end) else {
        return Arc::clone(values);
    };
    let texts = texts.iter().map(|text| {
        let text = if start { text?.trim_start() } else { text? };
        Some(if end { text.trim_end() } else { text })
    });
    Arc::new(texts.collect::<StringArray>())
}

fn rejection(event: &InvalidEvent) -> Error {
    Error::new(
        event.code,
        format!("{} {}", event.file, event.placed_detail()),
    )
}

fn check(batch: &SourceBatch) -> Result<()> {
    batch
        .invalid
        .first()
        .map_or(Ok(()), |event| Err(rejection(event)))
}
