//! Warns of a flow that expects only inserts from a mirror.

use tidegate_change::spec::{SourceFormat, TableMode};
use tidegate_change::{Result, Warning, WarningCode};

use crate::catalog::exists;
use crate::context::Context;
use crate::plan::Planner;
use crate::plan::streams::StreamSource;

pub(super) async fn warn_of_mirrored_streams(
    context: &Context,
    planner: &Planner<'_>,
) -> Result<()> {
    for source in &planner.streams.sources {
        if let StreamSource::Table(table, options) = source
            && !options.is_feed
            && !options.skips_changes
            && exists(&planner.reader, table)
        {
            let spec = planner.reader.resolved(table).await?.spec;
            // MySQL mirrors have this format too.
            if spec.source.format == SourceFormat::Postgres && spec.mode == TableMode::Cdc {
                let message = format!(
                    "{table} mirrors a database, and STREAM({table}) fails after its first update or delete; to follow those, use CREATE MATERIALIZED VIEW ... TRIGGER ON UPDATE"
                );
                context
                    .warnings
                    .add_once(Warning::new(WarningCode::ViewInexact, message));
            }
        }
    }
    Ok(())
}
