//! Tells a dropped table from one whose grant was revoked. MySQL's catalog omits both.

use std::collections::BTreeSet;

use tidegate_capture::mirror::MirrorName;
use tidegate_change::{Code, Kind, Result};
use tidegate_mysql::{Connection, identifier, printable_statement};
use tidegate_stream::checkpoint::{Checkpoint, StateKind};
use tidegate_stream::source::{Listing, Omission};

/// Adds the mirrored tables that a listing lacks because the account may no longer read them.
pub(crate) async fn add_revoked_tables(
    connection: &mut Connection,
    checkpoint: &Checkpoint,
    listing: &mut Listing,
) -> Result<()> {
    let stated = checkpoint
        .states
        .iter()
        .filter(|(_, state)| state.written_to.is_some() && state.kind != StateKind::Retired);
    let mut missing: BTreeSet<&str> = stated
        .filter_map(|(name, _)| MirrorName::parse(name).source)
        .collect();
    // The checkpoint of an earlier release has no states.
    for (table, progress) in &checkpoint.tables {
        if checkpoint.states_of(table).next().is_none() {
            missing.extend(progress.sources.iter().map(String::as_str));
        }
    }
    missing.retain(|source| !listing.names.contains(*source));
    if missing.is_empty() {
        return Ok(());
    }
    let databases = first_column(connection, "SHOW DATABASES").await?;
    let account = first_column(connection, "SELECT CURRENT_USER()")
        .await?
        .concat();
    let (user, host) = account.rsplit_once('@').unwrap_or((&account, "%"));
    for source in missing {
        let Some((schema, table)) = source.split_once('.') else {
            continue;
        };
        // A source name has `_` for each dot in the name of its database.
        let database = databases
            .iter()
            .find(|name| name.replace('.', "_") == schema);
        let name = format!(
            "{}.{}",
            identifier(database.map_or(schema, String::as_str)),
            identifier(table)
        );
        match connection.query(&format!("SHOW COLUMNS FROM {name}")).await {
            Err(error) if error.code() == Code::PermissionDenied => {
                let reason = format!("the account may no longer read {name}");
                let grant = format!(
                    "GRANT SELECT ON {name} TO {}@{}",
                    identifier(user),
                    identifier(host)
                );
                let remedy = format!("run as an administrator: {};", printable_statement(&grant));
                listing
                    .omitted
                    .insert(source.to_owned(), Omission { reason, remedy });
            }
            Err(error) if error.kind() == Kind::Unavailable => return Err(error),
            // The table is gone, or a view has taken its name.
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

async fn first_column(connection: &mut Connection, sql: &str) -> Result<Vec<String>> {
    let rows = connection.query(sql).await?;
    Ok(rows
        .into_iter()
        .filter_map(|row| row.into_iter().next()?)
        .collect())
}
