//! Files of captured events as rows, and back.

use std::path::Path;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch, StringArray};
use arrow::compute::filter_record_batch;
use arrow::compute::kernels::cmp::eq;
use arrow::datatypes::SchemaRef;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tidegate_capture::{EventFile, Layout, Staged, StagedWriter};
use tidegate_change::source::SourceOperation;
use tidegate_change::{Error, Result, capture};
use tidegate_query::compare::Join;
use tidegate_query::{QueryMemory, Rows};
use tidegate_stream::staging::failed;

/// The columns of a source's events.
pub(crate) fn schema(layout: &Layout) -> SchemaRef {
    // Without events, it creates no file.
    EventFile::new(layout, 0, Path::new("")).schema()
}

/// The events of a file. They stay readable after the file is deleted.
pub(crate) fn read(file: &Staged) -> BoxStream<'static, Result<RecordBatch>> {
    stream::iter(file.batches()).boxed()
}

/// The events of several files, opened one at a time.
pub(crate) fn read_all(files: Arc<Vec<Staged>>) -> BoxStream<'static, Result<RecordBatch>> {
    let readers = stream::iter(0..files.len()).map(move |index| read(&files[index]));
    readers.flatten().boxed()
}

/// A control column of text.
pub(crate) fn control<'a>(events: &'a RecordBatch, name: &str) -> Result<&'a StringArray> {
    let column = events
        .column_by_name(name)
        .and_then(|own| own.as_string_opt());
    column.ok_or_else(|| Error::internal(format!("events lack the column {name}")))
}

/// The same events, marked so that their table parks them.
pub(crate) fn parked(file: &Staged) -> Result<Option<Staged>> {
    let mut output = StagedWriter::derived_from([file], &file.directory);
    for events in file.batches() {
        let events = events?;
        let letters = control(&events, capture::OPERATION)?.iter();
        let marked = StringArray::from_iter(letters.map(|letter| letter.map(str::to_uppercase)));
        let mut columns = events.columns().to_vec();
        columns[events
            .schema_ref()
            .index_of(capture::OPERATION)
            .map_err(failed)?] = Arc::new(marked);
        output.write(&RecordBatch::try_new(events.schema(), columns).map_err(failed)?)?;
    }
    output.finish()
}

/// Fails with `DUPLICATE_KEY` if two of the copied rows in some files have the same key.
pub(crate) async fn require_unique_keys(
    files: Vec<BoxStream<'static, Result<RecordBatch>>>,
    layout: &Layout,
    memory: QueryMemory,
) -> Result<()> {
    let copied = |events: Result<RecordBatch>| {
        let events = events?;
        let letter = StringArray::new_scalar(capture::letter(SourceOperation::Copy));
        let is_copied = eq(control(&events, capture::OPERATION)?, &letter).map_err(failed)?;
        filter_record_batch(&events, &is_copied).map_err(failed)
    };
    let batches = stream::iter(files).flatten().map(copied).boxed();
    let keys = Rows::new(schema(layout), batches).select(&layout.keys())?;

    // A comparison sorts its sides within the memory, and rejects a repeated key.
    let nothing = Rows::new(Arc::clone(keys.schema()), stream::empty());
    let join = Join {
        keys: layout.key_positions.len(),
        columns: layout.key_positions.len(),
        memory,
        ..Join::default()
    };
    let comparison = join.run(nothing, keys, &mut |_| Ok(())).await;
    comparison.map(drop).map_err(super::explain_duplicate)
}

/// The events for a table without a key, which has no use for the previous values of the source's key.
pub(crate) async fn without_old_keys(
    file: &Staged,
    layout: &Layout,
    directory: &Path,
) -> Result<Option<Staged>> {
    let (mut batches, mut output) = (read(file), StagedWriter::derived_from([file], directory));
    while let Some(mut events) = batches.try_next().await? {
        for position in 0..layout.key_positions.len() {
            let index = events.schema_ref().index_of(&capture::old_key(position));
            events.remove_column(index.map_err(failed)?);
        }
        output.write(&events)?;
    }
    output.finish()
}
