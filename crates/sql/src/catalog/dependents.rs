//! The readers that a dropped table or view leaves behind.

use tidegate_change::{Result, Warning, WarningCode};
use tidegate_pipeline::Host;
use tidegate_pipeline::derived::Dependents;

use crate::context::Context;

/// Warns of the views and flows that read a table or view which is about to be dropped.
pub(crate) async fn warn_of_dependents(context: &Context, name: &str) -> Result<()> {
    let host = Host::embedded(context.engine.host.writer().await?);
    if let Some(message) = Dependents::load(&host).await?.warning(name) {
        context
            .warnings
            .add(Warning::new(WarningCode::InputDropped, message));
    }
    Ok(())
}
