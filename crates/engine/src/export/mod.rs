//! Writes rows as a directory of plain Parquet files, for programs that read neither Delta nor Iceberg.
//!
//! `files` produces them on a node. The caller or the workers stage them where readers do not look, and `target` replaces
//! the previous export with them.

mod files;
mod target;

use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::UInt64Type;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use tidegate_apply::job::{
    ExportPiece, ExportStaging, StagedFile, export_file_name, export_schema,
};
use tidegate_change::{Error, Result, TableVersion};
use tidegate_cluster::worker::ExportGate;
use tidegate_query::Rows;

use self::target::Target;
use crate::config::Sources;
use crate::embedded::OpenOptions;
use crate::stores::RemoteStores;

pub use files::{ExportPieces, rows_of_task};

/// Files that are written at a time, while the next one arrives.
const CONCURRENT_FILES: usize = 2;

/// An export. Its file `_SUCCESS` holds this as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Exported {
    /// The table.
    pub table: String,
    /// The version whose rows were written.
    pub version: TableVersion,
    /// Rows of all files.
    pub rows: u64,
    /// Their size.
    pub bytes: u64,
    /// The names of the files, in the order of their rows.
    pub files: Vec<String>,
}

/// Writes the files of [`Reader::export_files`](crate::Reader::export_files) to a directory or URL, in place of the previous export.
///
/// # Errors
/// `INVALID_LOCATION` if the location holds anything but an export; a failure to read or write, after which the
/// previous export remains.
pub fn export<'a>(
    (table, version): (&'a str, TableVersion),
    files: Rows,
    location: &'a str,
    options: &'a OpenOptions,
) -> BoxFuture<'a, Result<Exported>> {
    Box::pin(async move {
        if files.schema().fields() != export_schema().fields() {
            return Err(Error::internal("an export has an unexpected schema"));
        }
        let pieces = files.into_stream().map_ok(ExportPiece::Bytes).boxed();
        let export = Export::open(location, options).await?;
        export.write(table, version, pieces).await
    })
}

/// Lets a worker stage the files of exports to the `allowed` locations.
#[must_use]
pub fn export_gate(allowed: Sources, stores: RemoteStores) -> ExportGate {
    Arc::new(move |location: &str| {
        allowed.allow_export(location)?;
        target::workers_directory(location, &stores)
    })
}

/// A location that is ready for the files of an export.
#[derive(Debug)]
pub struct Export {
    target: Target,
    staging: ExportStaging,
}

/// A file of an export.
enum File {
    /// Its content, and the number of its rows.
    Sent(Vec<u8>, u64),
    Staged(StagedFile),
}

impl Export {
    /// Opens a directory or URL.
    ///
    /// # Errors
    /// `INVALID_LOCATION` if it holds anything but an export; failures of storage.
    pub fn open<'a>(location: &'a str, options: &'a OpenOptions) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            Ok(Self {
                target: Target::open(location, &options.stores).await?,
                staging: ExportStaging {
                    location: location.to_owned(),
                    token: options.random.next_u64(),
                },
            })
        })
    }

    /// Lets workers write files, until [`Self::write`] ends.
    ///
    /// # Errors
    /// Failures of storage.
    pub async fn admit_workers(&self) -> Result<ExportStaging> {
        self.target.admit_workers(self.staging.token).await?;
        Ok(self.staging.clone())
    }

    /// Replaces the previous export with these files.
    ///
    /// # Errors
    /// A failure to read or write, after which the previous export remains.
    pub fn write(
        self,
        table: &str,
        version: TableVersion,
        pieces: ExportPieces,
    ) -> BoxFuture<'static, Result<Exported>> {
        let mut exported = Exported {
            table: table.to_owned(),
            version,
            rows: 0,
            bytes: 0,
            files: Vec::new(),
        };
        Box::pin(async move {
            let written = async {
                let staged = self.stage(pieces, &mut exported).await?;
                self.target.replace(&exported, &staged).await
            };
            let written = written.await;
            if let Err(error) = self.target.clear_staging().await {
                tracing::warn!(%error, "failed to delete staged files; the next export deletes them");
            }
            written.map(|()| exported)
        })
    }

    /// Writes the files that no worker has written. Returns the name under which each file is staged.
    async fn stage(&self, pieces: ExportPieces, exported: &mut Exported) -> Result<Vec<String>> {
        let token = self.staging.token;
        let files = stream::try_unfold((pieces, 0), |(mut pieces, number)| async move {
            let file = next_file(&mut pieces).await?;
            Ok::<_, Error>(file.map(|file| ((number, file), (pieces, number + 1))))
        });
        let mut files = files
            .map_ok(|(number, file)| self.stage_file(export_file_name(token, number), file))
            .try_buffered(CONCURRENT_FILES)
            .boxed();
        let mut staged = Vec::new();
        while let Some(file) = files.try_next().await? {
            exported.files.push(export_file_name(token, staged.len()));
            exported.rows += file.rows;
            exported.bytes += file.bytes;
            staged.push(file.name);
        }
        Ok(staged)
    }

    async fn stage_file(&self, name: String, file: File) -> Result<StagedFile> {
        match file {
            File::Staged(file) if target::is_data_file(&file.name) => Ok(file),
            File::Staged(_) => Err(Error::internal("a worker returned an invalid file name")),
            File::Sent(content, rows) => {
                let bytes = content.len() as u64;
                self.target.staging().write(&name, content).await?;
                Ok(StagedFile { name, rows, bytes })
            }
        }
    }
}

async fn next_file(pieces: &mut ExportPieces) -> Result<Option<File>> {
    let mut bytes = Vec::new();
    while let Some(piece) = pieces.try_next().await? {
        let piece = match piece {
            ExportPiece::Bytes(piece) if piece.num_rows() == 1 => piece,
            ExportPiece::Staged(file) if bytes.is_empty() => return Ok(Some(File::Staged(file))),
            _ => {
                return Err(Error::internal(
                    "expected one piece of a file in each message",
                ));
            }
        };
        bytes.extend_from_slice(piece.column(0).as_binary::<i32>().value(0));
        if let Some(Some(rows)) = piece.column(1).as_primitive::<UInt64Type>().iter().next() {
            return Ok(Some(File::Sent(bytes, rows)));
        }
    }
    if bytes.is_empty() {
        Ok(None)
    } else {
        Err(Error::internal("an export ended within a file"))
    }
}
