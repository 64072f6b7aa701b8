//! Where the files of an export's task go: to a directory beside the export, or else to the coordinator.

use std::sync::Arc;

use arrow::array::{ArrayRef, BinaryArray, UInt64Array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableRoot;

use crate::resources::stage::{RowKind, Stage, rows_of};

/// The file that has the token of the running export. It shows a worker that it sees the same directory as the coordinator.
pub const EXPORT_MARKER: &str = "_RUNNING";
/// Bytes of a file in one row of the result.
const PIECE_BYTES: usize = 1 << 20;

/// The rows of an export: its files in order, each in pieces. The last piece of a file has the number of its rows.
#[must_use]
pub fn export_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("bytes", DataType::Binary, false),
        Field::new("rows", DataType::UInt64, true),
    ]))
}

/// The name of an export's file.
#[must_use]
pub fn export_file_name(token: u64, number: usize) -> String {
    format!("export-{token:016x}-{number:05}.parquet")
}

/// An export whose files workers may write.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExportStaging {
    /// The URL of the export.
    pub location: String,
    /// The random number in the names of its files, and in [`EXPORT_MARKER`].
    pub token: u64,
}

/// A file that a worker has written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StagedFile {
    /// Its name in the workers' directory.
    pub name: String,
    /// Its rows.
    pub rows: u64,
    /// Its size.
    pub bytes: u64,
}

/// The workers' directory, for one try.
#[derive(Debug)]
struct Directory {
    root: TableRoot,
    token: u64,
    try_number: u32,
}

/// Takes the files of one try, in order. After the first that it fails to write, all go to the coordinator.
#[derive(Debug)]
pub(crate) struct ExportSink<'a> {
    directory: Option<Directory>,
    pub staged: Vec<StagedFile>,
    sent: &'a mut Stage,
}

impl<'a> ExportSink<'a> {
    pub(crate) fn new(sent: &'a mut Stage) -> Self {
        Self {
            directory: None,
            staged: Vec::new(),
            sent,
        }
    }

    /// Writes the files to the workers' directory, if this node could open it.
    pub(crate) fn stage_in(&mut self, root: Result<TableRoot>, token: u64, try_number: u32) {
        match root {
            Ok(root) => {
                self.directory = Some(Directory {
                    root,
                    token,
                    try_number,
                });
            }
            Err(error) => self.fall_back(&error),
        }
    }

    pub(super) async fn push(&mut self, bytes: Bytes, rows: u64) -> Result<()> {
        if let Some(directory) = &self.directory {
            match directory.write(self.staged.len(), bytes.clone()).await {
                Ok(name) => {
                    let bytes = bytes.len() as u64;
                    self.staged.push(StagedFile { name, rows, bytes });
                    return Ok(());
                }
                Err(error) => self.fall_back(&error),
            }
        }
        let mut pieces = bytes.chunks(PIECE_BYTES).peekable();
        while let Some(piece) = pieces.next() {
            let rows = pieces.peek().is_none().then_some(rows);
            let columns: Vec<ArrayRef> = vec![
                Arc::new(BinaryArray::from_iter_values([piece])),
                Arc::new(UInt64Array::from(vec![rows])),
            ];
            self.sent
                .push(RowKind::Exported, rows_of(&export_schema(), columns)?)?;
        }
        Ok(())
    }

    /// Only metadata nodes need access to the location of an export, so this is not a failure.
    fn fall_back(&mut self, error: &Error) {
        tracing::info!(%error, "cannot write the files of an export; sending them to the coordinator");
        self.directory = None;
    }
}

impl Directory {
    async fn write(&self, number: usize, bytes: Bytes) -> Result<String> {
        // Checked for each file, so that a try that outlives its export stops writing.
        if self.root.read(EXPORT_MARKER).await? != self.token.to_string().as_bytes() {
            return Err(Error::new(
                Code::NotFound,
                "the directory belongs to another export",
            ));
        }
        // The coordinator's names have the token itself.
        let name = export_file_name(self.token ^ (u64::from(self.try_number) + 1), number);
        self.root.write(&name, bytes).await?;
        Ok(name)
    }
}
