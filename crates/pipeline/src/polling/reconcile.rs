//! Compares a polled table with all rows of its source, and turns the differences into events.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray, new_null_array,
};
use arrow::datatypes::{Field, SchemaRef};
use tidegate_capture::{Staged, StagedWriter};
use tidegate_change::source::SourceOperation;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableSpec, capture, types};
use tidegate_query::compare::{Comparison, Correction, Join, live_filter};
use tidegate_query::{ReadOptions, Rows};

use super::reads::{Outcome, Read};
use super::watermark::Watermark;
use crate::database::events;
use crate::staging::failed;
use crate::verify::{Columns, explain_duplicate};

impl Read {
    pub(super) async fn compare(&self) -> Result<Outcome> {
        let (files, watermark) = self.export().await?;
        let (sink, layout) = (&self.host.sink, self.source.layout());
        let resolved = sink.resolved(&self.table).await?;
        let columns = Columns::of(&resolved, layout)?;
        let schema = events::schema(layout);
        // The events keep their other columns, after those that are compared.
        let mut names = columns.source.clone();
        let others = schema.fields().iter().map(|own| own.name());
        names.extend(
            others
                .filter(|name| !columns.source.contains(name))
                .cloned(),
        );
        let source =
            Rows::new(Arc::clone(&schema), events::read_all(Arc::new(files))).select(&names)?;
        let (mut stored, compared) = (columns.stored, columns.source.len());
        // Deletes need the row ids of a table without a key.
        stored.extend(
            resolved
                .spec
                .keys
                .iter()
                .filter(|_| !layout.has_key)
                .cloned(),
        );
        let stored = self.stored_rows(&resolved, stored).await?;
        let join = Join {
            keys: columns.keys,
            columns: compared,
            memory: sink.tables().memory().queries(),
            ..Join::default()
        };
        let keys = if layout.has_key {
            0..columns.keys
        } else {
            compared..compared + 1
        };
        let (mut upserts, mut deletes) = (
            StagedWriter::new(&self.directory),
            StagedWriter::new(&self.directory),
        );
        let mut correct = |correction| match correction {
            Correction::Upsert(rows) => upserts.write(&rows),
            Correction::Delete(rows) => {
                deletes.write(&self.deletes(&schema, &rows.columns()[keys.clone()])?)
            }
        };
        let comparison = join
            .run(stored, source, &mut correct)
            .await
            .map_err(explain_duplicate)?;
        check_deletes(&resolved.spec, &comparison)?;
        Ok(Outcome {
            files: upserts
                .finish()?
                .into_iter()
                .chain(deletes.finish()?)
                .collect(),
            watermark,
            rows: comparison.equal + comparison.different + comparison.missing,
            ..Outcome::default()
        })
    }

    /// All rows of the source, and the watermark that precedes them if this is the first read.
    async fn export(&self) -> Result<(Vec<Staged>, Option<Watermark>)> {
        let (mut reader, permit) = self.pool.take().await?;
        let watermark = self.first_watermark(&mut reader).await?;
        let scan = reader.scan(&self.source.relation, self.plan()).await?;
        let (reader, files) = scan.export().await?;
        self.pool.give_back(reader);
        drop(permit);
        Ok((self.transformed(files, false).await?, watermark))
    }

    async fn stored_rows(&self, resolved: &ResolvedSpec, columns: Vec<String>) -> Result<Rows> {
        let options = ReadOptions {
            columns: Some(columns),
            filter: live_filter(resolved)?,
            ..ReadOptions::default()
        };
        let sink = &self.host.sink;
        let (snapshot, _) = sink.latest(&self.table).await?;
        let root = sink.tables().reader().root(&self.table)?;
        tidegate_query::read(&root, &snapshot, &options)
    }

    /// The events that delete these keys.
    fn deletes(&self, schema: &SchemaRef, keys: &[ArrayRef]) -> Result<RecordBatch> {
        let (count, positions) = (
            keys.first().map_or(0, |own| own.len()),
            &self.source.layout().key_positions,
        );
        let sequence = capture::SEQUENCE.iter().zip([self.epoch, self.number, 0]);
        let column = |(position, field): (usize, &Arc<Field>)| -> ArrayRef {
            let key = positions.iter().zip(keys).find(|(at, _)| **at == position);
            let member = sequence.clone().find(|((_, name), _)| name == field.name());
            match (key, member, field.name().as_str()) {
                (Some((_, key)), ..) => Arc::clone(key),
                (_, Some((_, value)), _) => Arc::new(Int64Array::from_value(value, count)),
                (.., capture::OPERATION) => Arc::new(StringArray::from(vec![
                    capture::letter(
                        SourceOperation::Delete
                    );
                    count
                ])),
                (.., capture::COMMIT_TIME) => {
                    let times = TimestampMicrosecondArray::from_value(self.clock.now, count);
                    Arc::new(times.with_data_type(types::timestamp_utc()))
                }
                _ => new_null_array(field.data_type(), count),
            }
        };
        let columns = schema.fields().iter().enumerate().map(column).collect();
        RecordBatch::try_new(Arc::clone(schema), columns).map_err(failed)
    }
}

fn check_deletes(spec: &TableSpec, comparison: &Comparison) -> Result<()> {
    let (deletes, rows) = (
        comparison.extra,
        comparison.extra + comparison.equal + comparison.different,
    );
    match spec.max_delete_fraction {
        Some(limit) if deletes as f64 > limit * rows as f64 => {
            let message = format!(
                "the source lacks {deletes} of its {rows} rows, and max_delete_fraction is {limit}"
            );
            Err(Error::new(Code::TooManyDeletes, message)
                .with_hint("check the source, or raise max_delete_fraction in the pipeline file"))
        }
        _ => Ok(()),
    }
}
