//! The records of a file as JSON lines, for callers that route them before any table is known.

use bytes::Bytes;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableSpec};

use crate::chunk::{Chunk, Content, open};
use crate::input::{FileFormat, Input};
use crate::plan::DecodePlan;

/// Reads a JSON or Avro file in pieces of whole lines, one record a line.
///
/// # Errors
/// `UNSUPPORTED` for CSV and Parquet; otherwise as for [`open`].
pub fn json_lines(
    format: Option<FileFormat>,
    name: &str,
    input: Input,
) -> Result<impl Iterator<Item = Result<Bytes>>> {
    let any_table = TableSpec::from_json(r#"{"name":"records","mode":"append"}"#)?;
    let plan = DecodePlan::new(&ResolvedSpec::declared(any_table))?;
    let lines = |chunk: Chunk| match chunk.content {
        Content::Lines(bytes) | Content::Records(bytes) => Ok(bytes),
        Content::Csv { .. } | Content::Parquet { .. } | Content::Arrow(_) => Err(Error::new(
            Code::Unsupported,
            "expected JSON or Avro, found CSV or Parquet",
        )
        .context(chunk.name)),
    };
    Ok(open(&plan, format, name, input, None)?.map(move |chunk| chunk.and_then(lines)))
}
