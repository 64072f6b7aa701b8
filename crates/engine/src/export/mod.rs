//! Writes rows as a directory of plain Parquet files, for programs that read neither Delta nor Iceberg.
//!
//! `files` produces them on a node. The caller stages them where readers do not look, and `target` replaces the previous
//! export with them.

mod files;
mod target;

use arrow::array::AsArray;
use arrow::datatypes::UInt64Type;
use futures::future::BoxFuture;
use futures::{TryStreamExt, stream};
use serde::Serialize;
use tidegate_apply::job::export_schema;
use tidegate_change::{Error, Result, TableVersion};
use tidegate_delta::TableRoot;
use tidegate_query::Rows;

use self::target::Target;
use crate::embedded::OpenOptions;

pub use files::rows_of_task;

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
        let target = Target::open(location, &options.stores).await?;
        let mut exported = Exported {
            table: table.to_owned(),
            version,
            rows: 0,
            bytes: 0,
            files: Vec::new(),
        };
        let written = async {
            write_files(
                files,
                target.staging(),
                options.random.next_u64(),
                &mut exported,
            )
            .await?;
            target.replace(&exported).await
        };
        let written = written.await;
        if let Err(error) = target.clear_staging().await {
            tracing::warn!(%error, "failed to delete staged files; the next export deletes them");
        }
        written.map(|()| exported)
    })
}

async fn write_files(
    pieces: Rows,
    staging: &TableRoot,
    token: u64,
    exported: &mut Exported,
) -> Result<()> {
    let files = stream::try_unfold((pieces, 0), async |(mut pieces, number)| {
        let file = next_file(&mut pieces).await?;
        Ok::<_, Error>(file.map(|file| ((number, file), (pieces, number + 1))))
    });
    let files = files.map_ok(async |(number, (bytes, rows)): (u32, (Vec<u8>, u64))| {
        let (name, size) = (target::file_name(token, number), bytes.len());
        staging.write(&name, bytes).await?;
        Ok((name, rows, size))
    });
    let mut files = std::pin::pin!(files.try_buffered(CONCURRENT_FILES));
    while let Some((name, rows, bytes)) = files.try_next().await? {
        exported.files.push(name);
        exported.rows += rows;
        exported.bytes += bytes as u64;
    }
    Ok(())
}

/// The bytes of the next file, and the number of its rows.
async fn next_file(pieces: &mut Rows) -> Result<Option<(Vec<u8>, u64)>> {
    let mut bytes = Vec::new();
    while let Some(piece) = pieces.next_batch().await? {
        if piece.num_rows() != 1 {
            return Err(Error::internal(
                "expected one piece of a file in each message",
            ));
        }
        bytes.extend_from_slice(piece.column(0).as_binary::<i32>().value(0));
        if let Some(Some(rows)) = piece.column(1).as_primitive::<UInt64Type>().iter().next() {
            return Ok(Some((bytes, rows)));
        }
    }
    match bytes.is_empty() {
        true => Ok(None),
        false => Err(Error::internal("an export ended within a file")),
    }
}
