//! The records of a file as text, for callers that route them before any table is known.

use bytes::Bytes;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableSpec};

use crate::cdc::table_of_record;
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

/// Passes each record of a DMS transaction file to `take`, without its line ending and with its `schema.table`, which
/// is empty for an invalid record.
///
/// # Errors
/// Those of `take`; otherwise as for [`open`].
pub fn transaction_records(
    name: &str,
    input: Input,
    mut take: impl FnMut(&str, &[u8]) -> Result<()>,
) -> Result<()> {
    let any_table = TableSpec::from_yaml(
        "{name: records, mode: append, schema: [{name: row, type: string}], source: {format: dms}}",
    )?;
    let plan = DecodePlan::new(&ResolvedSpec::declared(any_table))?;
    for chunk in open(&plan, Some(FileFormat::Csv), name, input, None)? {
        let Content::Csv { header, bytes } = chunk?.content else {
            return Err(Error::new(Code::InvalidRecord, "expected CSV").context(name));
        };
        let (mut records, mut cells, mut start) = (header.records(&bytes), Vec::new(), 0);
        while records.next(&mut cells).is_some() {
            let table = table_of_record(&cells)
                .and_then(|own| Some(format!("{}.{}", own.schema?.0, own.table?.0)));
            let end = records.position();
            let record = bytes
                .get(std::mem::replace(&mut start, end)..end)
                .unwrap_or_default();
            let record = record.strip_suffix(b"\n").unwrap_or(record);
            take(table.as_deref().unwrap_or_default(), record)?;
        }
    }
    Ok(())
}
