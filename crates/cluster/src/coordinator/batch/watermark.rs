//! The check that a batch never lowers the watermark (R-W1).

use arrow::datatypes::DataType;
use tidegate_apply::progress::{PROGRESS, Progress, sequence_from_json};
use tidegate_change::Result;
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::spec::ResolvedSpec;
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::{Action, SPEC_DOMAIN};

use crate::coordinator::log::domain;
use crate::coordinator::log::resolved_spec;
use crate::metadata::Refusal;

/// Rejects the actions of a batch if they store a lower watermark than the version that they build on.
///
/// `Prepare` accepts the commit on that version only. A migration to another sequence type is not compared.
pub(crate) fn check(table: &str, base: &TableSnapshot, actions: &[Action]) -> Result<()> {
    let Some(progress) = domain(actions, PROGRESS) else {
        return Ok(());
    };
    let before = base.domain::<Progress>(PROGRESS)?.watermark;
    let after = progress.value::<Progress>()?.watermark;
    if before.is_null() || before == after {
        return Ok(());
    }
    let sequence_type = resolved_spec(table, base)?.layout()?.sequence_type;
    if let Some(spec) = domain(actions, SPEC_DOMAIN)
        && spec.value::<ResolvedSpec>()?.layout()?.sequence_type != sequence_type
    {
        return Ok(());
    }
    let encoder = SequenceEncoder::new(&sequence_type.unwrap_or(DataType::Int64))?;
    if sequence_from_json(&encoder, &after)? < sequence_from_json(&encoder, &before)? {
        return Err(Refusal::WatermarkLower.into_error(table));
    }
    Ok(())
}
