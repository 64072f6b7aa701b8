//! The format `text`: each line of a file is a row, with the values of its partition directories.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::datatypes::FieldRef;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tidegate_apply::SourceFile;
use tidegate_change::Result;
use tidegate_decode::{TextLines, partitions_below};

use super::{FileOptions, Files, Inference, Reader};
use crate::error::from_arrow;
use crate::functions::convert;

/// Adds the partition columns that the options lack. One with only integers is a `BIGINT`.
pub(super) fn add_partitions(options: &mut FileOptions, files: &Files, inference: Inference) {
    let known = options.columns.len();
    let infers_types = inference != Inference::Later && !options.infers_strings;
    for (name, value) in files
        .selected
        .iter()
        .flat_map(|file| partitions_below(&file.name))
    {
        let position = options
            .columns
            .iter()
            .position(|(own, _)| own.eq_ignore_ascii_case(&name));
        let position = position.unwrap_or_else(|| {
            options.columns.push((name, "long".to_owned()));
            options.columns.len() - 1
        });
        let is_integer = value.is_none_or(|text| {
            text.parse::<i64>()
                .is_ok_and(|number| number.to_string() == *text)
        });
        if position >= known && !(infers_types && is_integer) {
            "string".clone_into(&mut options.columns[position].1);
        }
    }
}

/// The columns after the line's. A declared one can also come from a directory above the source.
fn partition_columns(reader: &Reader, file: &SourceFile, rows: usize) -> Result<Vec<ArrayRef>> {
    let above = file.partitions_above();
    let above = above
        .iter()
        .filter_map(|directory| directory.split_once('='));
    let above =
        above.map(|(name, value)| (name.to_owned(), (!value.is_empty()).then(|| value.into())));
    let values = Vec::from_iter(partitions_below(&file.name).chain(above));
    let column = |field: &FieldRef| {
        let found = values
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(field.name()));
        let text = found.and_then(|(_, value)| value.as_deref());
        let texts: ArrayRef = Arc::new(StringArray::from(vec![text; rows]));
        convert(&texts, field.data_type(), false).map_err(|e| from_arrow(e).context(&file.name))
    };
    reader.fields.iter().skip(1).map(column).collect()
}

pub(super) fn read(reader: &Arc<Reader>, file: usize) -> BoxStream<'static, Result<RecordBatch>> {
    let reader = Arc::clone(reader);
    let batches = stream::try_unfold(
        (reader, None, 0),
        move |(reader, opened, first)| async move {
            // Reading never waits, so this is where a deadline can end it.
            tokio::task::yield_now().await;
            let source = &reader.decoder.files.selected[file];
            let (mut lines, applied) = opened.map_or_else(|| open(&reader, source), Ok)?;
            let values: StringArray = lines.next_batch().map_err(|e| e.context(&source.name))?;

            let end = first + arrow::array::Array::len(&values);
            if end == first {
                return Ok(None);
            }
            let records = applied.clamp(first, end)..end;
            let columns = [
                vec![Arc::new(values.slice(records.start - first, records.len())) as ArrayRef],
                partition_columns(&reader, source, records.len())?,
            ];
            let batch = reader.with_added_columns(
                file,
                columns.concat(),
                records.map(|record| record as u64),
                Vec::new(),
            )?;
            Ok(Some((batch, (reader, Some((lines, applied)), end))))
        },
    );
    batches.into_stream().boxed()
}

/// The lines of a file, and how many of them a pipeline has applied before.
fn open(reader: &Reader, file: &SourceFile) -> Result<(TextLines, usize)> {
    reader.decoder.require_unchanged(file)?;
    let open =
        |input| TextLines::open(&reader.decoder.plan, input).map_err(|e| e.context(&file.name));
    let applied = match file.admission.applied_bytes {
        0 => 0,
        bytes => open(file.open()?.start(bytes)?)?.count()?,
    };
    Ok((open(file.open()?)?, applied))
}
