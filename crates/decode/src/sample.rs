//! Infers columns from the start of a file, without a table.

use std::path::Path;

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Result, TableSpec};

use crate::{DecodePlan, Findings, Input, open};

/// Bytes after which sampling stops, once it has found a column.
const SAMPLE_BYTES: usize = 64 << 20;

/// Decodes the start of a file, and returns the fields that `spec` does not declare.
///
/// # Errors
/// If the file cannot be read in the spec's source format.
pub fn sample(spec: &TableSpec, name: &str, input: Input, scratch: &Path) -> Result<Findings> {
    let plan = DecodePlan::new(&ResolvedSpec::declared(spec.clone()))?;
    let (mut findings, mut bytes) = (Findings::default(), 0);
    for chunk in open(&plan, None, name, input, Some(scratch))? {
        let chunk = chunk?;
        findings.merge(plan.decode(&chunk)?.findings)?;
        bytes += chunk.bytes();
        if bytes >= SAMPLE_BYTES && !findings.fields.is_empty() {
            break;
        }
    }
    Ok(findings)
}
