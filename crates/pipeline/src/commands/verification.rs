//! Asks a running mirror to compare tables with their source, or stores the result of a command's comparison.

use tidegate_change::{Code, Error, Result};
use tidegate_source_database::Verifier;
use tidegate_stream::host::Host;

use super::checkpoint_edit::edit_checkpoint;
use super::{is_running, record};

/// Makes one table, or all, the next to be compared. The results appear in the pipeline's status.
pub(crate) async fn request(host: &Host, name: &str, table: Option<&str>) -> Result<()> {
    let known = record(host, name).await?;
    if !is_running(host, name, &known) {
        let message = format!("pipeline {name}: it is paused or stopped, so it compares no tables");
        return Err(
            Error::new(Code::InvalidArgument, message).with_hint("resume or start it first")
        );
    }
    edit_checkpoint(host, name, |checkpoint| {
        Verifier::request(checkpoint, table)
    })
    .await?
}

/// Stores that the caller has just found some tables of a mirror equal to their sources.
///
/// # Errors
/// `NOT_FOUND` for an unknown pipeline or table.
pub async fn record_equal(host: &Host, name: &str, tables: &[String]) -> Result<()> {
    let now_ms = host.now_ms();
    edit_checkpoint(host, name, |checkpoint| {
        Verifier::record_equal(checkpoint, tables, now_ms)
    })
    .await?
}
