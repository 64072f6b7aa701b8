//! Rewrites the columns of a table with other types.

use tidegate_change::numbers::with_element_type;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Result, TableSpec, types};
use tidegate_stream::run::Event;
use tidegate_stream::session::Session;

use super::columns::Conversions;
use crate::progress::HasDatabaseTable;

/// A spec in which some numbers have other types of values or elements.
fn converting(stored: &ResolvedSpec, wanted: &Conversions) -> Result<TableSpec> {
    let mut spec = stored.spec.clone();
    let mut columns = Vec::from_iter(stored.columns.iter().map(|known| known.column.clone()));
    for column in &mut columns {
        let Some(element) = wanted.get(&column.name) else {
            continue;
        };
        let data_type = with_element_type(&column.data_type()?, element.clone());
        column.type_name = types::type_name(&data_type)?;
        column.default = None;
        spec.mark_number(&column.name);
    }
    spec.schema = Some(columns);
    Ok(spec)
}

pub(super) async fn convert(
    session: &mut Session,
    table: &str,
    wanted: &Conversions,
) -> Result<()> {
    if wanted.is_empty() {
        return Ok(());
    }
    let (snapshot, _) = session.host.sink.latest(table).await?;
    let derive = |stored: &ResolvedSpec| converting(stored, wanted);
    session.host.sink.alter(table, &derive).await?;
    for (name, element) in wanted.iter().filter(|_| !snapshot.files.is_empty()) {
        let text = format!(
            "table {table}: rewrote column {name} as {}",
            types::type_name(element)?
        );
        session.notify(Event::Notice(&text));
    }
    session.progress(table).database_mut().numbers_digest = None;
    session.reread(table).await
}
