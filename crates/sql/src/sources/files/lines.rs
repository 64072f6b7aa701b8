//! The format `text`: each line of a file is a row.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tidegate_apply::SourceInput;
use tidegate_change::{Error, Result};
use tidegate_decode::{Input, TextLines};

use super::Reader;

pub(super) fn read(reader: &Arc<Reader>, file: usize) -> BoxStream<'static, Result<RecordBatch>> {
    let reader = Arc::clone(reader);
    let batches = stream::try_unfold((reader, None), move |(reader, lines)| async move {
        // Reading never waits, so this is where a deadline can end it.
        tokio::task::yield_now().await;
        let mut lines = lines.map_or_else(|| open(&reader, file), Ok)?;
        let name = &reader.decoder.files.selected[file].name;
        let values: StringArray = lines.next_batch().map_err(|e| e.context(name))?;

        let rows = arrow::array::Array::len(&values);
        if rows == 0 {
            return Ok(None);
        }
        let batch = reader.with_added_columns(
            file,
            vec![Arc::new(values) as ArrayRef],
            rows,
            Vec::new(),
        )?;
        Ok(Some((batch, (reader, Some(lines)))))
    });
    batches.into_stream().boxed()
}

fn open(reader: &Reader, file: usize) -> Result<TextLines> {
    let file = &reader.decoder.files.selected[file];
    reader.decoder.require_unchanged(file)?;
    let open = |path: &Path| File::open(path).map_err(|e| Error::io(&file.name, e));
    let input = match &file.input {
        SourceInput::Object(object) => Input::File(open(&object.fetch()?)?),
        SourceInput::Path(path) | SourceInput::Shared(path) => Input::File(open(path)?),
        SourceInput::Bytes(bytes) => Input::Bytes(bytes.clone()),
        SourceInput::Rows(_) => return Err(Error::internal("rows cannot be read as text")),
    };
    TextLines::open(&reader.decoder.plan, input).map_err(|e| e.context(&file.name))
}
