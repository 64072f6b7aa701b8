//! Files in pieces: columns `file` and `chunk`, and `file_number` where names repeat.

use std::collections::BTreeMap;
use std::path::PathBuf;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Int64Type, Schema};
use tidegate_change::file_trace::FileTrace;
use tidegate_change::{Code, Error, Result};
use tidegate_decode::FileFormat;
use tidegate_engine::input::InputDigest;
use tidegate_engine::spool::Upload;
use tidegate_rpc::flight::{CHUNK, FILE, FILE_NUMBER, PARTITIONS, TRACE};

use super::{Content, IntakeLimits, Written, column, invalid};

/// Longest name of a file, bytes.
const NAME_BYTES_MAX: usize = 4_096;

/// Files as they come, one after the other.
pub(super) struct Files {
    upload: Upload,
    format: Option<FileFormat>,
    limits: IntakeLimits,
    has_numbers: bool,
    open: Option<OpenFile>,
    digest: InputDigest,
    names: Vec<String>,
    origins: BTreeMap<usize, PathBuf>,
    traces: Vec<Option<FileTrace>>,
}

struct OpenFile {
    name: String,
    number: Option<i64>,
}

impl Files {
    pub(super) fn new(
        schema: &Schema,
        upload: Upload,
        format: Option<FileFormat>,
        limits: IntakeLimits,
    ) -> Result<Self> {
        for name in [FILE, CHUNK] {
            if schema.field_with_name(name).is_err() {
                return Err(invalid(&format!("no column {name}")));
            }
        }
        Ok(Self {
            upload,
            format,
            limits,
            has_numbers: schema.field_with_name(FILE_NUMBER).is_ok(),
            open: None,
            digest: InputDigest::default(),
            names: Vec::new(),
            origins: BTreeMap::new(),
            traces: Vec::new(),
        })
    }

    fn piece(
        &mut self,
        name: &str,
        number: Option<i64>,
        (partitions, trace): (&str, Option<FileTrace>),
        chunk: &[u8],
    ) -> Result<()> {
        let goes_on = self
            .open
            .as_ref()
            .is_some_and(|open| open.name == name && open.number == number);
        if !goes_on {
            self.end();
            self.begin(name, number)?;
            self.traces.push(trace.filter(|_| name != "-"));
            if !partitions.is_empty() {
                check_name(partitions)?;
                self.origins
                    .insert(self.names.len(), format!("{partitions}/{name}").into());
            }
        }
        self.digest.update(chunk);
        self.upload.append(chunk)
    }

    /// Begins a file. Its name is only shown: on disk files have numbers.
    fn begin(&mut self, name: &str, number: Option<i64>) -> Result<()> {
        check_name(name)?;
        if self.names.len() >= self.limits.files_max {
            let message = format!("the upload has more than {} files", self.limits.files_max);
            return Err(Error::new(Code::ResourceExhausted, message)
                .with_hint("send fewer files, or raise limits.put_files"));
        }
        self.upload.next_file()?;
        self.digest.begin(name);
        self.open = Some(OpenFile {
            name: name.to_owned(),
            number,
        });
        Ok(())
    }

    fn end(&mut self) {
        if let Some(open) = self.open.take() {
            self.digest.end();
            self.names.push(open.name);
        }
    }
}

impl Content for Files {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let names = column(batch, FILE, &DataType::Utf8)?;
        let chunks = column(batch, CHUNK, &DataType::LargeBinary)?;
        let numbers = match self.has_numbers {
            true => Some(column(batch, FILE_NUMBER, &DataType::Int64)?),
            false => None,
        };
        let partitions = batch
            .column_by_name(PARTITIONS)
            .map(|_| column(batch, PARTITIONS, &DataType::Utf8))
            .transpose()?;
        let traces = batch
            .column_by_name(TRACE)
            .map(|_| column(batch, TRACE, &DataType::Utf8))
            .transpose()?;
        let (names, chunks) = (names.as_string::<i32>(), chunks.as_binary::<i64>());
        for row in 0..batch.num_rows() {
            if names.is_null(row) || chunks.is_null(row) {
                return Err(invalid("a row with a NULL file or chunk"));
            }
            let number = numbers.as_ref().map(|numbers| {
                let numbers = numbers.as_primitive::<Int64Type>();
                numbers.value(row)
            });
            let directories = partitions
                .as_ref()
                .filter(|values| values.is_valid(row))
                .map_or("", |values| values.as_string::<i32>().value(row));
            // A client that sends no traces may still send files.
            let trace = traces.as_ref().filter(|values| values.is_valid(row));
            let trace = trace.map_or_else(
                || Some(FileTrace::default()),
                |values| FileTrace::parse(values.as_string::<i32>().value(row)),
            );
            self.piece(
                names.value(row),
                number,
                (directories, trace),
                chunks.value(row),
            )?;
        }
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<Written> {
        self.end();
        if self.names.is_empty() {
            return Err(invalid("no file"));
        }
        Ok(Written {
            names: self.names,
            origins: self.origins,
            traces: self.traces,
            format: self.format,
            input_digest: self.digest.finish(),
        })
    }
}

fn check_name(name: &str) -> Result<()> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        let message = format!(
            "the upload has an invalid file name of {} bytes",
            name.len()
        );
        return Err(Error::new(Code::InvalidArgument, message));
    }
    Ok(())
}
