//! Compares rows of a polled source with a table, column by column. It stores nothing about them.

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::DataType;
use tidegate_capture::{CopyPlan, Layout, Ranges, Staged, ValueRange};
use tidegate_change::Result;
use tidegate_change::numbers::{self, NonNumbers};
use tidegate_change::spec::{Hiding, Mask};
use tidegate_privacy::polling::{Compared, Matcher, event_column, texts};
use tidegate_stream::staging::failed;

use crate::polling::{Polling, Source};
use crate::rows::{Scan, Stored, events, renamed};

/// Consecutive rows of a source, as its table receives them.
pub(super) struct Probe {
    layout: Layout,
    pub(super) rows: RecordBatch,
}

/// A read of a source, one probe at a time.
pub(super) struct ProbeScan {
    scan: Scan,
    is_ordered: bool,
    pub(super) has_ended: bool,
}

impl Polling {
    pub(super) async fn start_probes(
        &mut self,
        source: &Source,
        rows_max: usize,
        filter: Option<String>,
    ) -> Result<ProbeScan> {
        let layout = &source.relation.layout;
        let has_integer_key = layout
            .key_positions
            .iter()
            .all(|at| layout.fields[*at].data_type().is_integer());
        let is_mysql = source.relation.mysql_table().is_some();
        let is_ordered =
            source.relation.has_ranges || (is_mysql && layout.has_key && has_integer_key);
        let plan = CopyPlan {
            is_exact: !is_ordered,
            rows_max,
            directory: self.directory.clone(),
            filter,
            ..CopyPlan::default()
        };
        // The loop must not wait for a permit that one of its own reads holds.
        let reader = self.pool.connection().await?;
        let scan = reader.scan(&source.relation, plan).await?;
        Ok(ProbeScan {
            scan,
            is_ordered,
            has_ended: false,
        })
    }

    /// A connection in the middle of a result cannot be reused.
    pub(super) fn finish_probes(&self, probes: ProbeScan) {
        if probes.is_ordered || probes.has_ended {
            self.pool.give_back(probes.scan.finish());
        }
    }

    pub(super) async fn next_probe(
        &mut self,
        source: &Source,
        probes: &mut ProbeScan,
    ) -> Result<Probe> {
        let mut chunk = probes.scan.next_chunk().await?;
        probes.has_ended = chunk.is_last;
        if let Some(transform) = &source.transform {
            for file in std::mem::take(&mut chunk.files) {
                chunk.files.extend(
                    transform
                        .apply(&file, false, &self.directory, &self.evaluator)
                        .await?,
                );
            }
        }
        let batches = chunk
            .files
            .iter()
            .flat_map(Staged::batches)
            .collect::<Result<Vec<_>>>()?;
        let schema = batches
            .first()
            .map_or_else(|| events::schema(source.layout()), RecordBatch::schema);
        Ok(Probe {
            layout: source.layout().clone(),
            rows: concat_batches(&schema, &batches).map_err(failed)?,
        })
    }
}

impl Probe {
    /// The range of a key field's values, by which a read skips files.
    fn range(&self, field: &str) -> Option<Ranges> {
        let column = event_column(&self.rows, field).ok()?;
        let mut values = Vec::from_iter(texts(column).ok()?.into_iter().flatten());
        match column.data_type() {
            _ if self.layout.numbers.contains_key(field) => return None,
            DataType::Utf8 if values.iter().all(|value| !value.contains('\\')) => {
                values.sort_unstable();
            }
            data_type if data_type.is_integer() => {
                values.sort_by_key(|value| value.parse::<i64>().ok());
            }
            _ => return None,
        }
        let range = ValueRange {
            from: values.first().cloned(),
            to: values.pop(),
            has_end: true,
        };
        Some(Ranges {
            column: field.to_owned(),
            ranges: vec![range],
            adds_rows: false,
            is_rewritten: false,
        })
    }

    /// Looks up each value in the table's rows with the same key, or in all of them if there is no key.
    pub(super) async fn compare(&self, stored: &Stored) -> Result<Compared> {
        let resolved = &stored.resolved;
        let hidden = resolved.hidden();
        let stored_name = |field: &String| renamed(&resolved.spec, field).to_owned();
        let is_clear = |field: &String| {
            let name = stored_name(field);
            resolved.column(&name).is_some()
                && !resolved.spec.excludes(&name)
                && hidden.get(field).is_none()
        };
        let keys = self.layout.keys();
        let mut fields = Vec::from_iter(
            keys.iter()
                .filter(|key| self.layout.has_key && is_clear(key))
                .cloned(),
        );
        let key_count = fields.len();
        let names = self.layout.fields.iter().map(|field| field.name());
        fields.extend(
            names
                .filter(|name| is_clear(name) && !keys.contains(name))
                .cloned(),
        );
        // A decimal does not keep the source's spelling of a number.
        let comparable = |field: &String, values: &ArrayRef| {
            if self.layout.numbers.contains_key(field) && is_clear(field) {
                return texts(&numbers::to_text(values, NonNumbers::Keep)?);
            }
            texts(values)
        };
        let columns = fields
            .iter()
            .map(|field| comparable(field, event_column(&self.rows, field)?))
            .collect::<Result<Vec<_>>>()?;
        let is_hashed = |field: &&String| {
            hidden.get(field) == Some(Hiding::Masked(Mask::Hash))
                && resolved.column(&stored_name(field)).is_some()
        };
        let names = self.layout.fields.iter().map(|field| field.name());
        fields.extend(names.filter(is_hashed).cloned());
        let mut matcher = Matcher::new(columns, key_count, fields.len());
        if matcher.has_rows() {
            let ranges = fields[..key_count].first().and_then(|key| self.range(key));
            let mut rows =
                stored.rows(fields.iter().map(stored_name).collect(), ranges.as_ref())?;
            while let Some(batch) = rows.next_batch().await? {
                let mut columns = Vec::new();
                for (field, values) in fields.iter().zip(batch.columns()) {
                    // The source may have converted the column. Values that cannot be cast count as different.
                    let converted = cast(values, event_column(&self.rows, field)?.data_type());
                    columns.push(comparable(field, converted.as_ref().unwrap_or(values))?);
                }
                matcher.add(&columns);
                if matcher.is_all_equal() {
                    break;
                }
            }
        }
        Ok(matcher.finish(fields))
    }
}
