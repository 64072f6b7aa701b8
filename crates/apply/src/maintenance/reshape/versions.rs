//! Finds consecutive SCD 2 versions that a drop or a merge has made equal.

use std::collections::HashSet;

use arrow::array::RecordBatch;
use tidegate_change::json::Encoder;
use tidegate_change::spec::layout::ColumnRole;
use tidegate_change::{Result, Warning, WarningCode};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::rows::column;
use crate::table::TableView;

/// Beyond this many rows, equal versions are assumed.
pub(super) const ROWS_MAX: u64 = 2_000_000;

/// Digests of each version's key and tracked values, with its start and with its end.
#[derive(Debug, Default)]
pub(super) struct EqualVersions {
    bounds: HashSet<u64>,
    pub(super) are_found: bool,
}

impl EqualVersions {
    pub(super) fn add(&mut self, table: &TableView, rows: &RecordBatch) -> Result<()> {
        let Some(history) = table.layout.history.as_ref().filter(|_| !self.are_found) else {
            return Ok(());
        };
        let encoder = |name: &String| Encoder::new(column(rows, name)?);
        let compared = table.layout.columns.iter().filter(|own| match own.role {
            ColumnRole::Key(_) => true,
            ColumnRole::Payload { .. } => table.resolved.spec.tracks(&own.name),
            ColumnRole::Generated => false,
        });
        let values = compared.map(|own| encoder(&own.name));
        let values = values.collect::<Result<Vec<_>>>()?;
        let bounds = [encoder(&history.start)?, encoder(&history.end)?];
        let mut text = Vec::new();
        for row in 0..rows.num_rows() {
            text.clear();
            for own in &values {
                own.write(row, &mut text);
                text.push(b',');
            }
            let digest = xxh3_64(&text);
            for bound in &bounds {
                text.clear();
                bound.write(row, &mut text);
                self.are_found |= !self.bounds.insert(xxh3_64_with_seed(&text, digest));
            }
        }
        Ok(())
    }
}

pub(super) fn warning() -> Warning {
    let message = "consecutive versions that differed only in a dropped or merged column remain separate, with \
                   equal values; queries as of any time are right, but counts of versions include them";
    Warning::new(WarningCode::ColumnChanged, message)
}
