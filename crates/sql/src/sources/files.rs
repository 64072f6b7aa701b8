//! `read_files`: JSON lines, CSV and Parquet, through the decoder that batches use.

use std::sync::Arc;

use arrow::array::{RecordBatch, new_null_array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tidegate_apply::{SourceFile, SourceInput};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, SourceBatch, types};
use tidegate_decode::{Chunks, DecodePlan, Decoded, FileFormat, Findings, Input, evolve};
use tidegate_server::statements::QueryFiles;

use super::StreamedRows;
use super::partitions::Part;
use crate::error::{from_arrow, invalid, unsupported};
use crate::syntax::types::parse_schema;

/// How files are read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FileOptions {
    pub(crate) format: Option<String>,
    /// Names and types of the known columns.
    pub(crate) columns: Vec<(String, String)>,
    /// Whether other columns are ignored instead of inferred.
    pub(crate) is_fixed: bool,
    /// Fields of a table spec's `source`.
    source: Map<String, Value>,
}

impl FileOptions {
    pub(crate) fn of(arguments: &[(String, String)]) -> Result<Self> {
        let mut options = Self::default();
        for (name, value) in arguments {
            let mut set = |field: &str, value| drop(options.source.insert(field.to_owned(), value));
            match (
                name.to_ascii_lowercase().as_str(),
                value.to_ascii_lowercase().as_str(),
            ) {
                ("format", "json") => options.format = Some("jsonl".to_owned()),
                ("format", format) => options.format = Some(format.to_owned()),
                (kind @ ("schema" | "schemahints"), _) => {
                    let DataType::Struct(fields) = parse_schema(value)? else {
                        return Err(invalid(format!(
                            "{name}: expected columns, such as 'id INT, name STRING'"
                        )));
                    };
                    options.pin(&Schema::new(fields))?;
                    options.is_fixed = kind == "schema";
                }
                ("header", "false") => set("header", json!(false)),
                ("sep" | "delimiter", _) => set("delimiter", json!(value)),
                ("encoding" | "charset", _) => set("encoding", json!(value)),
                ("nullvalue", _) => set("null_value", json!(value)),
                // These describe what always happens.
                ("header" | "inferschema" | "infercolumntypes" | "recursivefilelookup", "true")
                | ("mode", "failfast") => {}
                _ => return Err(unsupported(&format!("read_files option {name} => {value}"))),
            }
        }
        Ok(options)
    }

    /// Whether a table's own decoding reads the files in the same way.
    pub(crate) fn are_defaults(&self) -> bool {
        !self.is_fixed && self.source.is_empty()
    }

    /// Adds the columns that an earlier run inferred; the types that the statement declares win.
    pub(crate) fn recall(&mut self, stored: &str) -> Result<()> {
        let known = serde_json::from_str(stored).map_err(|e| {
            invalid("invalid source columns in the table's properties").with_source(e)
        })?;
        for declared in std::mem::replace(&mut self.columns, known) {
            match self.columns.iter_mut().find(|known| known.0 == declared.0) {
                Some(known) => *known = declared,
                None => self.columns.push(declared),
            }
        }
        Ok(())
    }

    /// Fixes the types of these columns, which exist even where no file has a value for them.
    pub(crate) fn pin(&mut self, schema: &Schema) -> Result<()> {
        let columns = schema
            .fields()
            .iter()
            .map(|field| Ok((field.name().clone(), types::type_name(field.data_type())?)));
        self.columns = columns.collect::<Result<_>>()?;
        Ok(())
    }

    fn spec(&self) -> Result<ResolvedSpec> {
        let schema: Vec<_> = self
            .columns
            .iter()
            .map(|(name, kind)| json!({"name": name, "type": kind}))
            .collect();
        let spec = json!({"name": "read_files", "mode": "append", "schema": schema, "source": self.source, "on_unrepresentable": "fail"});
        let spec = serde_json::from_value(spec)
            .map_err(|e| invalid("invalid read_files options").with_source(e))?;
        Ok(ResolvedSpec::declared(spec))
    }
}

#[derive(Clone)]
struct Decoder {
    files: Arc<QueryFiles>,
    format: Option<FileFormat>,
    plan: Arc<DecodePlan>,
}

/// The rows of the files, with the columns that the first `sampled` of them have.
pub(crate) async fn read_files(
    files: QueryFiles,
    options: &FileOptions,
    sampled: usize,
) -> Result<StreamedRows> {
    let (count, mut spec) = (files.files().len(), options.spec()?);
    let format = options
        .format
        .as_deref()
        .map(FileFormat::from_word)
        .transpose()?;
    let mut decoder = Decoder {
        files: Arc::new(files),
        format,
        plan: Arc::new(DecodePlan::new(&spec)?),
    };
    // An invalid record is reported when it is read, unless it is why there are no columns.
    let mut validity = Ok(());
    if !options.is_fixed {
        let mut findings = Findings::default();
        for file in 0..count.min(sampled) {
            let mut chunks = decoder.chunks(file);
            while let Some(decoded) = chunks.try_next().await? {
                validity = validity.and_then(|()| decoded.batches.iter().try_for_each(check));
                findings.merge(decoded.findings)?;
            }
        }
        spec = evolve(&spec, &findings, true)?.unwrap_or(spec);
        decoder.plan = Arc::new(DecodePlan::new(&spec)?);
    }
    let fields = spec
        .columns
        .iter()
        .map(|own| Ok(Field::new(&own.column.name, own.column.data_type()?, true)));
    let schema = Arc::new(Schema::new(fields.collect::<Result<Vec<_>>>()?));
    if schema.fields().is_empty() {
        validity?;
        return Err(Error::new(
            Code::NotFound,
            "the files have no values to infer columns from",
        )
        .with_hint("specify schema => '...'"));
    }
    let part = |file| -> Part {
        let (decoder, schema) = (decoder.clone(), Arc::clone(&schema));
        Arc::new(move || {
            let schema = Arc::clone(&schema);
            let rows = move |decoded: Decoded| {
                stream::iter(
                    decoded
                        .batches
                        .iter()
                        .map(|batch| rows(batch, &schema))
                        .collect::<Vec<_>>(),
                )
            };
            decoder.chunks(file).map_ok(rows).try_flatten().boxed()
        })
    };
    Ok(StreamedRows::new(
        format!("{count} files"),
        &schema,
        (0..count).map(part).collect(),
    ))
}

impl Decoder {
    fn chunks(&self, file: usize) -> BoxStream<'static, Result<Decoded>> {
        let chunks =
            stream::try_unfold((self.clone(), None), move |(decoder, chunks)| async move {
                // Decoding never waits, so this is where a deadline can end it.
                tokio::task::yield_now().await;
                let mut chunks =
                    chunks.map_or_else(|| decoder.open(&decoder.files.files()[file]), Ok)?;
                let decoded = chunks
                    .next()
                    .map(|chunk| decoder.plan.decode(&chunk?))
                    .transpose()?;
                Ok(decoded.map(|decoded| (decoded, (decoder, Some(chunks)))))
            });
        chunks.boxed()
    }

    fn open(&self, file: &SourceFile) -> Result<Chunks> {
        file.require_unchanged()?;
        let (format, scratch) = (file.format.or(self.format), std::env::temp_dir());
        let (plan, name, scratch) = (&self.plan, &file.name, Some(scratch.as_path()));
        match &file.input {
            SourceInput::Object(object) => {
                tidegate_decode::open_path(plan, format, name, &object.fetch()?, scratch)
            }
            SourceInput::Bytes(bytes) => {
                tidegate_decode::open(plan, format, name, Input::Bytes(bytes.clone()), scratch)
            }
            SourceInput::Path(path) | SourceInput::Shared(path) => {
                tidegate_decode::open_path(plan, format, name, path, scratch)
            }
        }
    }
}

fn check(batch: &SourceBatch) -> Result<()> {
    batch.invalid.first().map_or(Ok(()), |event| {
        Err(Error::new(
            event.code,
            format!("{} {}", event.file, event.placed_detail()),
        ))
    })
}

fn rows(batch: &SourceBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    check(batch)?;
    let columns = schema.fields().iter().map(|field| {
        batch
            .columns
            .column_by_name(field.name())
            .cloned()
            .unwrap_or_else(|| new_null_array(field.data_type(), batch.len()))
    });
    RecordBatch::try_new(Arc::clone(schema), columns.collect()).map_err(from_arrow)
}
