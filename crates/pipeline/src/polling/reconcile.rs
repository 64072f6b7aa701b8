//! Compares a polled table with all rows of its source, and turns the differences into events.

use tidegate_capture::Staged;
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_query::compare::Comparison;

use super::reads::{Outcome, Read};
use super::watermark::Watermark;
use crate::database::Corrector;

impl Read {
    pub(super) async fn compare(&self) -> Result<Outcome> {
        let (files, watermark) = self.export().await?;
        let corrector =
            Corrector::new(&self.host, &self.table, self.source.layout(), self.plan()).await?;
        let (files, comparison) = corrector.run(files).await?;
        check_deletes(corrector.spec(), &comparison)?;
        Ok(Outcome {
            files,
            watermark,
            rows: comparison.equal + comparison.different + comparison.missing,
            ..Outcome::default()
        })
    }

    pub(super) async fn replace(&self) -> Result<Outcome> {
        let (files, watermark) = self.export().await?;
        let batches = files.iter().flat_map(Staged::batches);
        let counts = batches.map(|rows| Ok(rows?.num_rows() as u64));
        Ok(Outcome {
            rows: counts.sum::<Result<_>>()?,
            files,
            watermark,
            replaces: true,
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
