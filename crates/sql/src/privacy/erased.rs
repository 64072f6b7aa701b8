//! Keeps erased rows out of an append table that is loaded again after a drop.
//!
//! Such a table knows a row by its batch and all its values, which a full refresh changes. The rows are therefore
//! recognized by the columns of the erasure's condition, in the input that is older than the erasure.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::BooleanArray;
use arrow::compute::filter_record_batch;
use futures::StreamExt;
use tidegate_apply::{FileStamp, SourceFile, SourceInput};
use tidegate_change::{Error, Result, Warning, WarningCode};
use tidegate_engine::privacy::ErasedValues;
use tidegate_pipeline::TransformInput;
use tidegate_query::Rows;

use crate::catalog::spec::find_column;
use crate::error::from_arrow;
use crate::warnings::StatementWarnings;

/// Zero if it is unknown.
fn modified_ms(file: &SourceFile) -> Result<i64> {
    let stamp = match (&file.input, file.stamp) {
        (SourceInput::Path(path) | SourceInput::Shared(path), None) => {
            FileStamp::of(path).map_err(|e| Error::io(&file.name, e))?
        }
        (_, stamp) => stamp,
    };
    Ok(stamp.map_or(0, |stamp| (stamp.modified_ns / 1_000_000).cast_signed()))
}

/// Splits a batch by the erasures that came after its parts, which are those from the returned position on.
pub(crate) fn split(
    input: TransformInput,
    erasures: &[(i64, ErasedValues)],
) -> Result<Vec<(TransformInput, usize)>> {
    Ok(match input {
        TransformInput::Files(files) if !files.is_empty() => {
            let mut parts = BTreeMap::<usize, Vec<SourceFile>>::new();
            for file in files {
                let modified_ms = modified_ms(&file)?;
                let first = erasures.partition_point(|(time_ms, _)| *time_ms < modified_ms);
                parts.entry(first).or_default().push(file);
            }
            parts
                .into_iter()
                .map(|(first, files)| (TransformInput::Files(files), first))
                .collect()
        }
        TransformInput::Rows(rows, Some(range)) if range.previous.is_some() => {
            vec![(TransformInput::Rows(rows, Some(range)), erasures.len())]
        }
        input => vec![(input, 0)],
    })
}

/// The rows that none of the erasures has selected.
pub(crate) fn without(
    rows: Rows,
    erasures: &[(i64, ErasedValues)],
    warnings: StatementWarnings,
) -> Rows {
    let schema = Arc::clone(rows.schema());
    let mut tests: Vec<(ErasedValues, Vec<String>)> = Vec::new();
    for (_, values) in erasures {
        if tests.iter_mut().any(|(known, _)| known.merge(values)) {
            continue;
        }
        let names: Result<Vec<_>> = values
            .names()
            .iter()
            .map(|name| find_column(&schema, name))
            .collect();
        match names {
            Ok(names) if !names.is_empty() => tests.push((values.clone(), names)),
            _ => {
                let message = "the flow lacks the values by which rows were erased before its table was dropped; erase them again";
                warnings.add(Warning::new(WarningCode::ErasureIncomplete, message));
            }
        }
    }
    let kept = rows.into_stream().map(move |batch| {
        let mut batch = batch?;
        let count = batch.num_rows();
        for (values, names) in &tests {
            let others = BooleanArray::from(!&values.find(&batch, names)?);
            batch = filter_record_batch(&batch, &others).map_err(from_arrow)?;
        }
        if batch.num_rows() < count {
            let message = "the source still has rows that were erased, which were dropped; erase them there too";
            let warning = Warning::new(WarningCode::ErasedKeyInSource, message);
            warnings.add(warning.times((count - batch.num_rows()) as u64));
        }
        Ok(batch)
    });
    Rows::new(schema, kept)
}
