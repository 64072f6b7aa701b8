//! The rows of one file by Spark's rules.

use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use serde_json::Value;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_decode::{Chunk, Chunks};
use tidegate_expression::spark::RowBuilder;

use super::{TextFiles, is_blank};
use crate::error::from_datafusion;
use crate::sources::files::Reader;
use crate::sources::files::options::Mode;
use crate::sources::files::rescue::Members;

const BATCH_ROWS: usize = 4096;
/// The member of the rescued data that holds a line which is not a JSON object.
const CORRUPT_RECORD: &str = "_corrupt_record";

/// Why a record does not fit the columns.
enum Fault {
    /// The column at this position has another type.
    Value(usize),
    Record(&'static str),
}

/// What a record has that its row lacks.
#[derive(Default)]
struct Unread {
    members: Members,
    fault: Option<Fault>,
}

struct FileReader {
    reader: Arc<Reader>,
    files: TextFiles,
    file: usize,
    is_csv: bool,
    rows: RowBuilder,
    /// One entry for each row in `rows`.
    rescued: Vec<Members>,
    /// The number of rows in earlier batches.
    taken: u64,
    /// The name and the column of each CSV cell. None before the first record.
    layout: Option<Vec<(String, Option<usize>)>>,
    /// The columns that the file's directories fill, with their values.
    partitions: Vec<(usize, Option<String>)>,
}

pub(in crate::sources::files) fn read(
    reader: &Arc<Reader>,
    files: &TextFiles,
    file: usize,
) -> BoxStream<'static, Result<RecordBatch>> {
    let start = FileReader {
        reader: Arc::clone(reader),
        files: files.clone(),
        file,
        is_csv: files.is_csv(file),
        rows: RowBuilder::new(reader.fields.clone(), files.formats.clone()),
        rescued: Vec::new(),
        taken: 0,
        layout: None,
        partitions: Vec::new(),
    };
    let chunks = stream::try_unfold(
        (start, None::<Chunks>),
        move |(mut reader, chunks)| async move {
            // Reading never waits, so this is where a deadline can end it.
            tokio::task::yield_now().await;
            let mut chunks = chunks.map_or_else(|| reader.open(), Ok)?;
            let batches = chunks
                .next()
                .map(|chunk| reader.batches(&chunk?))
                .transpose()?;
            Ok::<_, Error>(batches.map(|batches| {
                (
                    stream::iter(batches).map(Ok::<_, Error>),
                    (reader, Some(chunks)),
                )
            }))
        },
    );
    chunks.try_flatten().boxed()
}

impl FileReader {
    /// Opens the records that a pipeline has not applied yet. The first record of a CSV file still determines its layout.
    fn open(&mut self) -> Result<Chunks> {
        let decoder = self.files.decoder.clone();
        let file = &decoder.files.selected[self.file];
        if self.is_csv
            && file.admission.applied_bytes > 0
            && let Some(chunk) = decoder.open(file)?.next().transpose()?
        {
            self.note_partitions(&chunk);
            chunk.visit_text(|line, record| {
                self.layout = record
                    .ok()
                    .filter(|cells| !is_blank(cells))
                    .map(|cells| self.layout_of(line, cells));
                Ok(self.layout.is_none())
            })?;
        }
        decoder.open_rest(file)
    }

    fn note_partitions(&mut self, chunk: &Chunk) {
        let options = &self.files.options;
        let partitions = chunk
            .partitions()
            .filter_map(|(name, value)| Some((options.position(name)?, value.map(str::to_owned))));
        self.partitions = partitions.collect();
    }

    fn batches(&mut self, chunk: &Chunk) -> Result<Vec<RecordBatch>> {
        self.note_partitions(chunk);
        let mut batches = Vec::new();
        chunk.visit_text(|line, record| {
            match record {
                Ok(cells) => self.add(line, cells)?,
                Err(reason) if self.files.options.mode == Mode::Drop => {
                    self.warn(line, &Fault::Record(reason), "the record was dropped");
                }
                // Spark guesses the cells of such a record. Other guesses would be wrong values.
                Err(reason) => return Err(self.rejection(line, &Fault::Record(reason))),
            }
            if self.rescued.len() >= BATCH_ROWS {
                batches.push(self.take_batch()?);
            }
            Ok(true)
        })?;
        batches.push(self.take_batch()?);
        Ok(batches)
    }

    fn take_batch(&mut self) -> Result<RecordBatch> {
        let columns = self.rows.take_columns().map_err(from_datafusion)?;
        let rescued = std::mem::take(&mut self.rescued);
        let records = self.taken..self.taken + rescued.len() as u64;
        self.taken = records.end;
        self.reader
            .with_added_columns(self.file, columns, records, rescued)
    }

    fn add(&mut self, line: u64, cells: &[Option<&str>]) -> Result<()> {
        if is_blank(cells) {
            return Ok(());
        }
        if self.is_csv && self.layout.is_none() {
            self.layout = Some(self.layout_of(line, cells));
            if self.files.has_header() {
                return Ok(());
            }
        }
        let mut unread = match cells {
            [Some(record)] if !self.is_csv => self.set_json(record),
            _ => self.set_cells(cells),
        };
        for (column, value) in &self.partitions {
            if let Some(text) = value
                && !self.rows.set_cell(*column, text)
            {
                unread.members.insert(
                    self.reader.fields[*column].name().clone(),
                    text.as_str().into(),
                );
                unread.fault.get_or_insert(Fault::Value(*column));
            }
        }
        let rescues = self.reader.options.rescued.is_some();
        match (&unread.fault, self.files.options.mode) {
            (None, _) => {}
            (Some(fault @ Fault::Value(_)), _) if rescues => self.warn(
                line,
                fault,
                "it is NULL, and the rescued data has the value",
            ),
            (Some(fault), Mode::Permissive) => {
                self.warn(line, fault, "what could not be read is NULL");
            }
            (Some(fault), Mode::Fail) => return Err(self.rejection(line, fault)),
            (Some(fault), Mode::Drop) => {
                self.warn(line, fault, "the record was dropped");
                self.rows.discard_row();
                return Ok(());
            }
        }
        self.rows.keep_row();
        self.rescued.push(unread.members);
        Ok(())
    }

    /// The column of each cell.
    fn layout_of(&self, line: u64, first: &[Option<&str>]) -> Vec<(String, Option<usize>)> {
        let options = &self.files.options;
        if !options.source.contains_key("delimiter")
            && matches!(first, [Some(text)] if text.contains([';', '\t', '|']))
        {
            self.warn(
                line,
                &Fault::Record("the first record has no comma"),
                "if the file has another delimiter, specify sep",
            );
        }
        let names = self.files.cell_names(first);
        let by_name: Vec<_> = names.iter().map(|name| options.position(name)).collect();
        if !self.files.matches_by_position() {
            return names.into_iter().zip(by_name).collect();
        }
        let is_in_file = |column: &usize| {
            self.partitions
                .iter()
                .all(|(partition, _)| partition != column)
        };
        let columns: Vec<_> = (0..options.columns.len()).filter(is_in_file).collect();
        if by_name
            .iter()
            .zip(&columns)
            .any(|(named, column)| named.is_some_and(|named| named != *column))
        {
            self.warn(
                line,
                &Fault::Record("the header has the schema's names in other positions"),
                "the cells were matched by position",
            );
        }
        columns
            .into_iter()
            .map(|column| (options.columns[column].0.clone(), Some(column)))
            .collect()
    }

    fn set_cells(&mut self, cells: &[Option<&str>]) -> Unread {
        let layout = self.layout.as_deref().unwrap_or_default();
        let mut unread = Unread::default();
        if cells.len() != layout.len() {
            unread.fault = Some(Fault::Record("a record has too few or too many cells"));
        }
        for (position, cell) in cells.iter().enumerate() {
            let Some(text) = self.files.value(*cell) else {
                continue;
            };
            let name = match layout.get(position) {
                Some((name, Some(column))) => {
                    if self.rows.set_cell(*column, text) {
                        continue;
                    }
                    unread.fault.get_or_insert(Fault::Value(*column));
                    name.clone()
                }
                Some((name, None)) => name.clone(),
                None => format!("_c{position}"),
            };
            unread.members.insert(name, text.into());
        }
        unread
    }

    fn set_json(&mut self, record: &str) -> Unread {
        let Some(unread) = self.rows.set_json(record) else {
            return Unread {
                members: Members::from_iter([(CORRUPT_RECORD.to_owned(), Value::from(record))]),
                fault: Some(Fault::Record("a record is not a JSON object")),
            };
        };
        let mismatched = unread
            .mismatched
            .first()
            .and_then(|(name, _)| self.files.options.position(name));
        let rescues = self.reader.options.rescued.is_some();
        let members = unread
            .mismatched
            .into_iter()
            .chain(unread.unknown)
            .filter(|_| rescues);
        // Spark also reads values that are not standard JSON. Those are kept as text.
        let members = members.map(|(name, text)| {
            (
                name,
                serde_json::from_str(&text).unwrap_or(Value::String(text)),
            )
        });
        Unread {
            members: members.collect(),
            fault: mismatched.map(Fault::Value),
        }
    }

    fn describe(&self, fault: &Fault) -> String {
        match fault {
            Fault::Record(reason) => (*reason).to_owned(),
            Fault::Value(column) => {
                let (name, type_name) = &self.files.options.columns[*column];
                format!("column {name}: expected {type_name}, found another value")
            }
        }
    }

    fn position(&self, line: u64) -> String {
        format!("{} line {line}", self.files.name(self.file))
    }

    fn warn(&self, line: u64, fault: &Fault, effect: &str) {
        let warning = Warning::new(
            WarningCode::MalformedRecords,
            format!("{}; {effect}", self.describe(fault)),
        );
        self.files
            .decoder
            .files
            .warnings
            .add(warning.at(self.position(line)));
    }

    fn rejection(&self, line: u64, fault: &Fault) -> Error {
        let code = match fault {
            Fault::Value(_) => Code::InvalidValue,
            Fault::Record(_) => Code::InvalidRecord,
        };
        Error::new(
            code,
            format!("{}: {}", self.position(line), self.describe(fault)),
        )
        .with_hint("correct the file, or skip such records with mode => 'DROPMALFORMED'")
    }
}
