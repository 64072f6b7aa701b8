//! The event triggers that keep the tables of a published schema writable.
//!
//! PostgreSQL rejects updates and deletes of a published table without a replica identity. A publication that includes
//! future tables, or the future partitions of a table without a primary key, therefore comes with an event trigger, which
//! gives them one in the transaction that creates them.
//!
//! From version 18, a table with a virtual generated column and no key can have none, and a schema cannot be published
//! without one of its tables. A second trigger then replaces the schema with a list of its other tables, and maintains that.
//! It records such schemas in a publication that publishes nothing.

use serde::Deserialize;
use tidegate_change::Result;

use super::for_server;
use super::script_text::{script_literal, script_name};
use crate::Slot;
use crate::wire::Connection;

/// Starts a script that alters tables. The application's queries queue behind a statement that waits for a lock.
pub(super) const BEGIN: &str = "BEGIN;\nSET LOCAL lock_timeout = '10s';";

/// A statement that changes nothing, but fires the triggers.
pub(super) const FIRE: &str = "CREATE SCHEMA IF NOT EXISTS tidegate;";

/// The condition that publication `p` includes table `c`, or the root of its partitions, without naming it.
const IS_PUBLISHED: &str = "(p.puballtables AND NOT EXISTS (
        SELECT FROM pg_publication_rel r
        WHERE prpubid = p.oid AND prrelid IN (c.oid, pg_partition_root(c.oid)) AND to_jsonb(r) ->> 'prexcept' = 'true'
      ) OR EXISTS (
        SELECT FROM pg_publication_namespace
        WHERE pnpubid = p.oid AND pnnspid IN (
          c.relnamespace, (SELECT relnamespace FROM pg_class WHERE oid = pg_partition_root(c.oid)))))";

/// The condition that `c` is a partition of a table that publication `p` names. `triggers.sql` searches for its start.
const HAS_LISTED_ROOT: &str = "(c.relispartition AND NOT p.puballtables AND EXISTS (
        SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = pg_partition_root(c.oid)))";

fn fill(template: &str, version: u32, publication: &str) -> String {
    let is_published = if version < 15 {
        "p.puballtables"
    } else {
        IS_PUBLISHED
    };
    template
        .replace(
            "{is_published}",
            &format!("({is_published}\n      OR {HAS_LISTED_ROOT})"),
        )
        .replace("{publication}", &script_literal(publication))
}

/// The statements that create or replace the triggers of a publication.
pub(super) fn creation(version: u32, publication: &str) -> String {
    // Event triggers fire in the order of their names.
    let mut templates = vec![("identity", include_str!("keep_identity.sql"))];
    if version >= 18 {
        templates.push(("virtual", include_str!("keep_updatable.sql")));
    }
    let mut statements = vec!["CREATE SCHEMA IF NOT EXISTS tidegate;".to_owned()];
    for (suffix, template) in templates {
        let name = script_name(&format!("{publication}_{suffix}"));
        statements.extend([
            // Replacing the function would keep its owner, who could then change what an administrator's DDL runs.
            format!("DROP FUNCTION IF EXISTS tidegate.{name}() CASCADE;\n"),
            fill(template, version, publication).replace("{function}", &name),
            format!(
                "CREATE EVENT TRIGGER {name} ON ddl_command_end EXECUTE FUNCTION tidegate.{name}();"
            ),
            format!("ALTER EVENT TRIGGER {name} ENABLE ALWAYS;"),
        ]);
    }
    statements.join("\n")
}

/// The statements that create the triggers for a listed table whose new partitions need them.
pub(super) fn creation_for_partitions(version: u32, publication: &str, table: &str) -> String {
    format!(
        "-- New partitions of {table} need an event trigger to accept updates, and that needs a superuser or your\n\
         -- service's equivalent. Without one, give the table a primary key, or poll it.\n{}",
        creation(version, publication)
    )
}

/// The statement that fails if the trigger has left a table without a replica identity.
pub(super) fn identity_check(version: u32, publication: &str) -> String {
    let check = fill(include_str!("check_identity.sql"), version, publication);
    format!("\n{check}")
}

/// A row of `triggers.sql`.
#[derive(Deserialize)]
struct TriggerState {
    has_triggers: bool,
    is_current: bool,
}

/// A publication that includes future tables or partitions, but lacks the current triggers.
#[derive(Debug)]
pub struct TriggerProblem {
    /// The cause and its effect.
    pub message: String,
    /// The script that installs the triggers.
    pub sql: String,
}

impl TriggerProblem {
    /// Checks the administrator's publication that a slot reads, if it reads one.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn find(connection: &mut Connection, slot: &Slot) -> Result<Option<Self>> {
        let Some(publication) = slot.shared_publication() else {
            return Ok(None);
        };
        let query = for_server(include_str!("triggers.sql"), connection, slot);
        let state: Option<TriggerState> = connection.objects(&query).await?.pop();
        let message = match state {
            Some(state) if !state.has_triggers => format!(
                "publication {publication} includes future tables or partitions but lacks an event trigger, so PostgreSQL \
                 may reject updates and deletes of a new one without a primary key"
            ),
            Some(state) if !state.is_current => format!(
                "the event trigger of publication {publication} is outdated: it may miss new partitions of a listed table, \
                 or keep REPLICA IDENTITY FULL after a migration replaces a primary key"
            ),
            _ => return Ok(None),
        };
        let sql = format!(
            "{BEGIN}\n{}\n-- This fires the trigger, for the tables that were created without it.\n{FIRE}\nCOMMIT;",
            creation(connection.version, publication)
        );
        Ok(Some(Self { message, sql }))
    }
}
