//! Completes the rows that enter a table's `filter`.
//!
//! PostgreSQL's log omits large values that an update leaves unchanged. A stored row keeps them, but a row that enters the
//! filter has none, so they are read from the source.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, StringArray, new_null_array};
use arrow::compute::{concat_batches, interleave};
use arrow::datatypes::DataType;
use arrow::util::display::array_value_to_string;
use futures::TryStreamExt;
use tidegate_apply::{Limits, VerifyWork, has_rows};
use tidegate_capture::mirror::MirrorName;
use tidegate_capture::{CopyPlan, Layout, Lsn, Staged, StagedWriter};
use tidegate_change::numbers::{self, NonNumbers};
use tidegate_change::source::SourceOperation::{Delete, Truncate};
use tidegate_change::{Code, Error, Result, capture};
use tidegate_postgres::{identifier, literal};
use tidegate_stream::staging::failed;

use super::MirrorSession;
use crate::rows::events::{self, control};
use crate::rows::{Reader, RowFilter};

const KEYS_PER_QUERY: usize = 1_000;

/// A key as a SQL row of literals.
fn key_of(rows: &RecordBatch, layout: &Layout, row: usize) -> Result<String> {
    let values = layout.keys().into_iter().map(|name| {
        let column = rows
            .column_by_name(&name)
            .ok_or_else(|| changed_column(&name))?;
        let prefix = if *column.data_type() == DataType::Binary {
            "\\x"
        } else {
            ""
        };
        Ok(literal(&format!(
            "{prefix}{}",
            array_value_to_string(column, row).map_err(failed)?
        )))
    });
    Ok(format!(
        "({})",
        values.collect::<Result<Vec<_>>>()?.join(", ")
    ))
}

fn changed_column(name: &str) -> Error {
    let message = format!(
        "filter: failed to read the values that the log lacks, because {name} has changed since"
    );
    Error::new(Code::TableDiffers, message).with_hint("run `tidegate pipeline recopy`")
}

/// The columns that an event lacks.
fn lacking(events: &RecordBatch, row: usize) -> Result<Vec<String>> {
    let names = control(events, capture::UNCHANGED)?;
    let parsed = names
        .is_valid(row)
        .then(|| serde_json::from_str(names.value(row)))
        .transpose();
    Ok(parsed
        .map_err(|e| Error::internal("an event has an invalid list of columns").with_source(e))?
        .unwrap_or_default())
}

/// Whether an event omits a value. A file that cannot be read fails its batch later.
pub(super) fn lacks_values(file: &Staged) -> bool {
    file.batches().map_while(Result::ok).any(|events| {
        control(&events, capture::UNCHANGED).is_ok_and(|names| names.null_count() < names.len())
    })
}

/// Follows which rows a table has while it takes some events.
#[derive(Default)]
struct Presence {
    changed: HashMap<String, bool>,
    is_truncated: bool,
}

impl Presence {
    /// The events whose values must be read. `stored` says whether the table had each event's key before.
    fn entering(
        &mut self,
        events: &RecordBatch,
        (filter, layout): (&RowFilter, &Layout),
        passing: &BooleanArray,
        stored: &[bool],
    ) -> Result<Vec<usize>> {
        let letters = control(events, capture::OPERATION)?;
        let (old_keys, mut entering) = (events.column_by_name(&capture::old_key(0)), Vec::new());
        for (row, is_stored) in stored.iter().enumerate() {
            if letters.value(row) == capture::letter(Truncate) {
                *self = Self {
                    is_truncated: true,
                    ..Self::default()
                };
                continue;
            }
            let (key, lacking) = (key_of(events, layout, row)?, lacking(events, row)?);
            let is_upsert = letters.value(row) != capture::letter(Delete);
            let is_undecided = is_upsert && lacking.iter().any(|name| filter.reads(name));
            let passes = is_upsert && !is_undecided && passing.is_valid(row) && passing.value(row);
            let had_row = self
                .changed
                .insert(key, passes)
                .unwrap_or(*is_stored && !self.is_truncated);
            let is_new = !had_row || old_keys.is_some_and(|old| old.is_valid(row));
            entering
                .extend((is_undecided || (passes && is_new && !lacking.is_empty())).then_some(row));
        }
        Ok(entering)
    }
}

/// Gives some events the values that they lack. One whose row the source no longer has becomes a delete.
fn complete(
    events: &RecordBatch,
    entering: &[usize],
    current: &RecordBatch,
    layout: &Layout,
) -> Result<RecordBatch> {
    let found = (0..current.num_rows())
        .map(|row| Ok((key_of(current, layout, row)?, row)))
        .collect::<Result<HashMap<_, _>>>()?;
    let mut wanted = Vec::new();
    for row in entering {
        wanted.push((
            *row,
            found.get(&key_of(events, layout, *row)?).copied(),
            lacking(events, *row)?,
        ));
    }
    let mut columns = Vec::new();
    for (field, own) in events.schema_ref().fields().iter().zip(events.columns()) {
        let name = field.name();
        let (other, taken): (Option<ArrayRef>, Vec<_>) = match name.as_str() {
            capture::UNCHANGED => (
                Some(Arc::new(StringArray::new_null(1))),
                wanted.iter().map(|own| (own.0, 0)).collect(),
            ),
            capture::OPERATION => {
                let gone = wanted
                    .iter()
                    .filter(|own| own.1.is_none())
                    .map(|own| (own.0, 0));
                (
                    Some(Arc::new(StringArray::from(vec![capture::letter(Delete)]))),
                    gone.collect(),
                )
            }
            _ => {
                let lacks = wanted.iter().filter(|own| own.2.contains(name));
                (
                    current.column_by_name(name).cloned(),
                    lacks.filter_map(|own| Some((own.0, own.1?))).collect(),
                )
            }
        };
        let mut places = Vec::from_iter((0..own.len()).map(|row| (0, row)));
        taken
            .iter()
            .for_each(|(row, from)| places[*row] = (1, *from));
        columns.push(
            match other.filter(|other| other.data_type() == own.data_type()) {
                _ if taken.is_empty() => Arc::clone(own),
                Some(other) => interleave(&[own, &other], &places).map_err(failed)?,
                None => return Err(changed_column(name)),
            },
        );
    }
    RecordBatch::try_new(events.schema(), columns).map_err(failed)
}

impl MirrorSession {
    /// The events of a table with a filter, with all values of the rows that enter it.
    pub(super) async fn complete_entering(
        &self,
        name: &str,
        layout: &Layout,
        file: Staged,
    ) -> Result<Staged> {
        let target = self.target(MirrorName::parse(name).table);
        let Some(filter) = target
            .filter(|target| target.filter.is_some() && lacks_values(&file))
            .map(|own| RowFilter::of(own, layout))
            .transpose()?
            .flatten()
        else {
            return Ok(file);
        };
        let directory = file.directory.clone();
        let (mut output, mut presence) = (
            StagedWriter::derived_from([&file], &directory),
            Presence::default(),
        );
        let mut batches = events::read(&file);
        while let Some(mut events) = batches.try_next().await? {
            let stored = Box::pin(self.has_keys(name, layout, &events)).await?;
            let verdicts = Box::pin(filter.evaluate(&events, &self.evaluator)).await?;
            let entering =
                presence.entering(&events, (&filter, layout), &verdicts.passing, &stored)?;
            for some in entering.chunks(KEYS_PER_QUERY) {
                let keys = some
                    .iter()
                    .map(|row| key_of(&events, layout, *row))
                    .collect::<Result<_>>()?;
                events = complete(
                    &events,
                    some,
                    &Box::pin(self.read_keys(name, layout, keys, &directory)).await?,
                    layout,
                )?;
            }
            output.write(&events)?;
        }
        Ok(output.finish()?.unwrap_or(file))
    }

    async fn has_keys(
        &self,
        name: &str,
        layout: &Layout,
        events: &RecordBatch,
    ) -> Result<Vec<bool>> {
        let MirrorName { table, source } = MirrorName::parse(name);
        let sink = &self.host.sink;
        let source =
            source.map(|own| Arc::new(StringArray::from(vec![own; events.num_rows()])) as ArrayRef);
        let mut own = layout
            .key_positions
            .iter()
            .map(|at| Arc::clone(events.column(*at)));
        let (snapshot, resolved) = (sink.latest(table).await?.0, sink.resolved(table).await?);
        let keys = resolved.spec.keys.iter().filter_map(|key| {
            match key == tidegate_change::spec::SOURCE_TABLE {
                true => source.clone(),
                false => own.next(),
            }
        });
        let mut keys = Vec::from_iter(keys);
        for (values, name) in keys.iter_mut().zip(&resolved.spec.keys) {
            let stored = resolved.require_column(name)?.data_type()?;
            if numbers::has_decimals(&stored) && *values.data_type() == DataType::Utf8 {
                let decimals = numbers::convert(values, &stored, NonNumbers::Keep)?;
                *values = decimals.unwrap_or_else(|| new_null_array(&stored, values.len()));
            }
        }
        // A truncate has no key, and leaves no row.
        if keys.iter().any(|key| key.null_count() > 0) {
            return Ok(vec![false; events.num_rows()]);
        }
        let root = sink.tables().reader().root(table)?;
        has_rows(
            &VerifyWork {
                root,
                snapshot,
                resolved,
                with_index: true,
                limits: Limits::default(),
            },
            &keys,
        )
        .await
    }

    /// The source's current rows with these keys.
    async fn read_keys(
        &self,
        name: &str,
        layout: &Layout,
        keys: BTreeSet<String>,
        directory: &std::path::Path,
    ) -> Result<RecordBatch> {
        let MirrorName { table, source } = MirrorName::parse(name);
        let mut reader = Reader::open(&crate::spec::address(&self.spec)?).await?;
        let mut relations = reader
            .catalog(&self.spec, |own| own.name == table, source.is_some())
            .await?
            .relations;
        let mut relation = relations
            .remove(name)
            .ok_or_else(|| changed_column("its source table"))?
            .1?;
        relation.choose_generated(|table| {
            table.choose_generated(|column| {
                let is_mirrored = layout
                    .fields
                    .iter()
                    .any(|field| field.name() == column.name);
                (!is_mirrored).then(|| "the table lacks it".to_owned())
            });
        });
        let names = Vec::from_iter(layout.keys().iter().map(|key| identifier(key)));
        let plan = CopyPlan {
            start: Lsn(1),
            is_exact: true,
            rows_max: usize::MAX,
            directory: directory.to_owned(),
            filter: Some(format!(
                "({}) IN ({})",
                names.join(", "),
                Vec::from_iter(keys).join(", ")
            )),
            ..CopyPlan::default()
        };
        let (reader, files) = reader.scan(&relation, plan).await?.export().await?;
        reader.close().await;
        let batches: Vec<_> = events::read_all(Arc::new(files)).try_collect().await?;
        concat_batches(&events::schema(&relation.layout), &batches).map_err(failed)
    }
}
