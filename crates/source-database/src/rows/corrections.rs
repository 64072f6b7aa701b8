//! Compares one version of a table with rows of its source, and turns the differences into events.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray, new_null_array,
};
use arrow::compute::cast;
use arrow::datatypes::{Field, SchemaRef};
use futures::{StreamExt, TryStreamExt};
use tidegate_apply::Guard;
use tidegate_capture::{CopyPlan, Layout, Ranges, Staged, StagedWriter};
use tidegate_change::numbers::has_decimals;
use tidegate_change::quoting::{quote_name, quote_text};
use tidegate_change::source::SourceOperation;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableSpec, capture, types};
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_query::compare::{Comparison, Correction, Join};
use tidegate_query::{QueryMemory, ReadOptions, Rows};
use tidegate_stream::host::Host;
use tidegate_stream::session::Session;
use tidegate_stream::spec::Target;
use tidegate_stream::staging::failed;

use super::events;
use super::renamed;
use super::{ComparedNumbers, ComparedSides, explain_duplicate, row_filter};

/// The latest version of a table.
#[derive(Clone)]
pub(crate) struct Stored {
    root: TableRoot,
    snapshot: Arc<TableSnapshot>,
    pub(crate) resolved: ResolvedSpec,
    /// The source to whose rows it is limited.
    source: Option<String>,
}

pub(crate) struct Corrector {
    stored: Stored,
    /// The columns of the events that the table receives.
    layout: Layout,
    plan: CopyPlan,
    memory: QueryMemory,
    max_delete_fraction: Option<f64>,
    /// Whether the table is an append table that follows a log, and so can only gain rows.
    only_adds: bool,
}

/// Fails if correcting the differences would delete more than this fraction of a table's rows.
pub(crate) fn check_deletes(limit: Option<f64>, comparison: &Comparison) -> Result<()> {
    let deletes = comparison.extra;
    let rows = deletes + comparison.equal + comparison.different;
    match limit {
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

/// Fails unless an append table only lacks rows, or also has others that it `may_keep`.
fn check_addition(comparison: &Comparison, has_key: bool, may_keep: bool) -> Result<()> {
    let Comparison {
        different,
        extra,
        missing,
        ..
    } = *comparison;
    let message = if different > 0 {
        format!("{different} of its rows have other values in the source")
    } else if extra > 0 && !may_keep {
        format!("the source lacks {extra} of its rows")
    } else if extra > 0 && missing > 0 && !has_key {
        format!("it has no key, so the {missing} rows that it lacks may be changed ones")
    } else {
        return Ok(());
    };
    Err(Error::new(Code::TableDiffers, message))
}

/// The rows that a table loses if its differences are corrected. Without a key, a changed row is both extra and missing.
pub(crate) fn removed_rows(has_key: bool, extra: u64, missing: u64) -> u64 {
    if has_key {
        extra
    } else {
        extra.saturating_sub(missing)
    }
}

impl Stored {
    pub(crate) async fn open(host: &Host, table: &str) -> Result<Self> {
        let (snapshot, _) = host.sink.latest(table).await?;
        Ok(Self {
            root: host.sink.tables().reader().root(table)?,
            resolved: host.sink.resolved(table).await?,
            snapshot,
            source: None,
        })
    }

    /// Limits a merged table to the rows of one source.
    pub(crate) fn of_source(self, source: Option<&str>) -> Self {
        let source = source.map(str::to_owned);
        Self { source, ..self }
    }

    /// Whether keys were erased from it.
    pub(crate) fn has_erasures(&self) -> bool {
        self.snapshot
            .domains
            .contains_key(tidegate_apply::erasure::DOMAIN)
    }

    /// The number of its live rows. Only a table with history or soft deletes is read for that.
    pub(crate) async fn count(&self) -> Result<u64> {
        if row_filter(&self.resolved, self.source.as_deref(), None)?.is_none() {
            let files = self.snapshot.files.iter();
            return files
                .map(|file| Ok(file.num_records()?.saturating_sub(file.deleted_count())))
                .sum();
        }
        let rows = self.rows(self.resolved.spec.keys.clone(), None)?;
        let add = |sum, batch: RecordBatch| std::future::ready(Ok(sum + batch.num_rows() as u64));
        rows.into_stream().try_fold(0, add).await
    }

    /// Its live rows, without the files that are outside the ranges.
    pub(crate) fn rows(&self, columns: Vec<String>, ranges: Option<&Ranges>) -> Result<Rows> {
        let within = ranges.map(|ranges| {
            let name = renamed(&self.resolved.spec, &ranges.column);
            let known = self.resolved.column(name).map(|own| own.column.data_type());
            let is_number = known.is_some_and(|known| known.is_ok_and(|known| known.is_numeric()));
            let literal = |text: &str| match is_number {
                true => text.to_owned(),
                false => quote_text(text),
            };
            ranges.condition(&quote_name(name), literal)
        });
        let options = ReadOptions {
            columns: Some(columns),
            filter: row_filter(&self.resolved, self.source.as_deref(), within)?,
            ..ReadOptions::default()
        };
        tidegate_query::read(&self.root, &self.snapshot, &options)
    }
}

impl Corrector {
    /// The plan is that of the source's read.
    pub(crate) fn new(host: &Host, stored: Stored, layout: &Layout, plan: CopyPlan) -> Self {
        Self {
            stored,
            layout: layout.clone(),
            plan,
            memory: host.sink.tables().memory().queries(),
            max_delete_fraction: None,
            only_adds: false,
        }
    }

    /// Enforces the `max_delete_fraction` of a table that is polled, and protects the rows of any other append table.
    pub(crate) fn with_limits(mut self, session: &Session, table: &str) -> Self {
        let target = session.target(table);
        if target.is_some_and(|target| target.poll.is_some()) {
            self.max_delete_fraction = self.spec().max_delete_fraction;
        } else {
            self.only_adds = target.is_some_and(Target::appends);
        }
        self
    }

    pub(crate) fn spec(&self) -> &TableSpec {
        &self.stored.resolved.spec
    }

    /// The corrections for the source's rows, and their counts.
    pub(crate) async fn run(&self, files: Vec<Staged>) -> Result<(Vec<Staged>, Comparison)> {
        let (layout, ranges) = (&self.layout, self.plan.ranges.as_ref());
        let sides = if self.only_adds {
            ComparedSides::by_source_key
        } else {
            ComparedSides::of
        };
        let sides = sides(&self.stored.resolved, layout)?;
        let masks = sides.masks.as_ref();
        let is_masked =
            |ranges: &&Ranges| masks.is_some_and(|masks| masks.get(&ranges.column).is_some());
        if let Some(ranges) = ranges.filter(is_masked) {
            let message = format!(
                "mask: column {} is needed to find the rows that a foreign key changed",
                ranges.column
            );
            return Err(Error::new(Code::InvalidSpec, message)
                .with_hint("do not mask a column that references another table"));
        }

        let schema = events::schema(layout);
        let mut upserts = StagedWriter::derived_from(&files, &self.plan.directory);
        // The events keep their other columns, after those that are compared.
        let others = schema.fields().iter().map(|field| field.name());
        let others = others.filter(|name| !sides.source.contains(name));
        let names: Vec<String> = sides.source.iter().chain(others).cloned().collect();
        let guard = Guard::of(&self.stored.resolved);
        let mut source = sides.source_rows(Arc::new(files), &names, guard)?;
        // Without stored rows nothing is compared, so the source's numbers keep their spelling.
        if !self.stored.snapshot.files.is_empty() {
            source = sides.with_event_types(source);
        }
        // Deletes need the row ids of a table without a key.
        let row_ids = self.spec().keys.iter().filter(|_| !layout.has_key);
        let columns = sides.stored.iter().chain(row_ids).cloned().collect();
        let stored = sides.with_event_types(self.stored.rows(columns, ranges)?);
        let [stored, source] = [stored, source].map(|rows| within(rows, ranges, &names));

        let join = sides.join(&self.memory);
        let compared = sides.source.len();
        let keys = if layout.has_key {
            0..sides.keys
        } else {
            compared..compared + layout.key_positions.len()
        };
        let mut deletes = StagedWriter::new(&self.plan.directory);
        let mut correct = |correction| match correction {
            // Only the stream adds rows to a range of a table without a key.
            Correction::Upsert(_) if ranges.is_some() && !layout.has_key => Ok(()),
            Correction::Upsert(rows) => match masks {
                Some(masks) => upserts.write(&masks.mark(&rows)?),
                None => upserts.write(&rows),
            },
            Correction::Delete(_) if self.only_adds => Ok(()),
            // A read of some keys leaves all the table's other rows unmatched.
            Correction::Delete(_) if self.plan.cursor.is_some() || self.plan.until.is_some() => {
                Ok(())
            }
            Correction::Delete(rows) => {
                deletes.write(&self.deletes(&schema, &rows.columns()[keys.clone()])?)
            }
        };
        let comparison = join
            .run(stored, source, &mut correct)
            .await
            .map_err(explain_duplicate)?;
        check_deletes(self.max_delete_fraction, &comparison)?;
        if self.only_adds {
            check_addition(&comparison, sides.keys > 0, self.plan.deletes_max.is_none())?;
        }
        // The source may have been emptied since the verification that asked for this. Its next check finds that.
        let removed = removed_rows(layout.has_key, comparison.extra, comparison.missing);
        let may_delete = self.plan.deletes_max.is_none_or(|limit| removed <= limit);
        let deletes = deletes.finish()?.filter(|_| may_delete);
        Ok((
            upserts.finish()?.into_iter().chain(deletes).collect(),
            comparison,
        ))
    }

    /// The deletes of the keys that the source's rows lack, and their counts. The other columns may have any types.
    /// If the source has another key, there are no deletes, and only the numbers of rows are compared.
    pub(crate) async fn run_on_keys(
        &self,
        files: Arc<Vec<Staged>>,
        source_rows: u64,
    ) -> Result<(Option<Staged>, Comparison)> {
        if !self.has_source_key()? {
            let rows = self.stored.count().await?;
            let comparison = Comparison {
                equal: rows.min(source_rows),
                extra: rows.saturating_sub(source_rows),
                ..Comparison::default()
            };
            return Ok((None, comparison));
        }
        let (schema, keys) = (events::schema(&self.layout), self.layout.keys());
        let source = Rows::new(Arc::clone(&schema), events::read_all(files)).select(&keys)?;
        let wanted = Arc::clone(source.schema());
        let widen = move |batch: Result<RecordBatch>| {
            let batch = batch?;
            let columns = batch.columns().iter().zip(wanted.fields());
            let columns = columns.map(|(column, field)| cast(column, field.data_type()));
            let columns = columns.collect::<Result<_, _>>().map_err(failed)?;
            RecordBatch::try_new(Arc::clone(&wanted), columns).map_err(failed)
        };
        let stored = self.stored.rows(self.spec().keys.clone(), None)?;
        let stored = Rows::new(Arc::clone(source.schema()), stored.into_stream().map(widen));
        let numbers = ComparedNumbers::of(&self.stored.resolved, &self.layout, &keys)?;
        let [stored, source] = [stored, source].map(|rows| numbers.to_text(rows));
        let join = Join {
            keys: keys.len(),
            columns: keys.len(),
            memory: self.memory.clone(),
            ..Join::default()
        };
        let mut deletes = StagedWriter::new(&self.plan.directory);
        let mut correct = |correction| match correction {
            Correction::Upsert(_) => Ok(()),
            Correction::Delete(rows) => deletes.write(&self.deletes(&schema, rows.columns())?),
        };
        let comparison = join.run(stored, source, &mut correct).await;
        Ok((deletes.finish()?, comparison.map_err(explain_duplicate)?))
    }

    /// Whether the table's key is the source's, apart from wider types.
    fn has_source_key(&self) -> Result<bool> {
        let (layout, spec) = (&self.layout, self.spec());
        let keys = layout.keys();
        if !layout.has_key || !keys.iter().map(|key| renamed(spec, key)).eq(&spec.keys) {
            return Ok(false);
        }
        let fields = layout
            .key_positions
            .iter()
            .filter_map(|at| layout.fields.get(*at));
        for (field, key) in fields.zip(&spec.keys) {
            let known = self.stored.resolved.require_column(key)?.data_type()?;
            let is_number = layout.numbers.contains_key(field.name()) && has_decimals(&known);
            if !is_number && !types::widens_to(&known, field.data_type()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The events that delete these keys.
    fn deletes(&self, schema: &SchemaRef, keys: &[ArrayRef]) -> Result<RecordBatch> {
        let (count, stamp) = (keys.first().map_or(0, |key| key.len()), self.plan.stamp());
        let sequence = capture::SEQUENCE
            .iter()
            .zip([self.plan.epoch, stamp.lsn.0, stamp.ordinal]);
        let column = |(position, field): (usize, &Arc<Field>)| -> ArrayRef {
            let key = self
                .layout
                .key_positions
                .iter()
                .zip(keys)
                .find(|(at, _)| **at == position);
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
                    let times = TimestampMicrosecondArray::from_value(stamp.time_micros, count);
                    Arc::new(times.with_data_type(types::timestamp_utc()))
                }
                _ => new_null_array(field.data_type(), count),
            }
        };
        let columns = schema.fields().iter().enumerate().map(column).collect();
        RecordBatch::try_new(Arc::clone(schema), columns).map_err(failed)
    }
}

/// One filter for both sides, so that they agree on every value. `names` are the source's names of the columns.
fn within(rows: Rows, ranges: Option<&Ranges>, names: &[String]) -> Rows {
    let position = |ranges: &Ranges| names.iter().position(|name| *name == ranges.column);
    let Some((position, ranges)) = ranges.and_then(position).zip(ranges.cloned()) else {
        return rows;
    };
    let schema = Arc::clone(rows.schema());
    Rows::new(
        schema,
        rows.into_stream()
            .map(move |batch| ranges.filter(&batch?, position)),
    )
}
