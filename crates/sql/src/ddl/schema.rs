//! `DROP SCHEMA`. A schema is only the prefix of its tables' names, so an empty one needs no change.

use futures::FutureExt;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_engine::access::Permission;
use tidegate_pipeline::Host;
use tidegate_pipeline::derived::Dependents;

use crate::catalog::listing::visible_entries;
use crate::context::Context;
use crate::flows;
use crate::outcome::Outcome;
use crate::session::Namespace;
use crate::syntax::statement::Name;

/// Drops one table after another. After a failure, the same statement drops the rest.
pub(crate) async fn drop_schema(context: &Context, name: Name, cascades: bool) -> Result<Outcome> {
    let (schema, written) = (context.session.namespace.enter(&name), name.join("."));
    context.caller.require_on(Permission::Admin, &written)?;
    if schema.matches(&Namespace::default()) {
        return Err(Error::new(
            Code::InvalidArgument,
            "the default schema cannot be dropped",
        )
        .with_hint("drop its tables instead"));
    }
    let writer = context.engine.host.writer().await?;
    let reader = context.engine.host.reader().await?;
    let mut entries = visible_entries(&reader, &context.caller);
    entries.retain(|entry| entry.namespace.matches(&schema));
    if entries.is_empty() {
        return Outcome::status(format!("schema {written} has no tables or views"));
    }
    if !cascades {
        return Err(Error::new(
            Code::InvalidArgument,
            format!("schema {written} is not empty"),
        )
        .with_hint("add CASCADE to drop its tables and views"));
    }
    for entry in &entries {
        context
            .caller
            .require_on(Permission::Admin, entry.full_name())?;
        flows::drop_all(context, &entry.table).boxed().await?;
    }
    let dependents = Dependents::load(&Host::embedded(std::sync::Arc::clone(&writer))).await?;
    let mut notes = Vec::new();
    for entry in &entries {
        let is_external = reader.resolved(&entry.table).await?.spec.location.is_some();
        writer.drop_table(&entry.table, is_external).await?;
        notes.extend(is_external.then(|| format!("the files of {} were kept", entry.table)));
        let readers = dependents.of_table(entry.full_name(), &context.caller);
        let mut views = readers.views.iter().chain(&readers.unreadable_tables);
        if !readers.pipelines.is_empty()
            || views.any(|view| !Namespace::of_table(view).0.matches(&schema))
        {
            context.warnings.add(Warning::new(
                WarningCode::InputDropped,
                readers.warning.unwrap_or_default(),
            ));
        }
    }
    Ok(Outcome::status(format!("dropped schema {written}"))?.with_notes(notes))
}
