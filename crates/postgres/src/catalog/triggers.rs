//! The event triggers that keep published tables writable.
//!
//! PostgreSQL rejects updates and deletes of a published table without a replica identity. Every publication therefore
//! comes with an event trigger, which gives a table one in the transaction that creates it, publishes it or drops its key.
//!
//! From version 18, a table with a virtual generated column and no key can have none, and a schema cannot be published
//! without one of its tables. A second trigger then replaces the schema with a list of its other tables, and maintains that.
//! It records such schemas in a publication that publishes nothing.

use serde::Deserialize;
use tidegate_change::Result;

use super::for_server;
use super::script_text::{read_optional_name, script_literal, script_name};
use crate::Slot;
use crate::wire::Connection;

/// Starts a script that alters tables. The application's queries queue behind a statement that waits for a lock.
pub(super) const BEGIN: &str = "BEGIN;\nSET LOCAL lock_timeout = '10s';";

/// A statement that changes nothing, but fires the triggers.
pub(super) const FIRE: &str = "CREATE SCHEMA IF NOT EXISTS tidegate;";

const WITHOUT_TRIGGER: &str = "without it, set REPLICA IDENTITY FULL on a table before you drop its primary key, or \
    publish it without one";

/// The condition that publication `p` includes table `c`, or the root of its partitions, without naming it.
const IS_PUBLISHED: &str = "(p.puballtables AND NOT EXISTS (
        SELECT FROM pg_publication_rel r
        WHERE prpubid = p.oid AND prrelid IN (c.oid, pg_partition_root(c.oid)) AND to_jsonb(r) ->> 'prexcept' = 'true'
      ) OR EXISTS (
        SELECT FROM pg_publication_namespace
        WHERE pnpubid = p.oid AND pnnspid IN (
          c.relnamespace, (SELECT relnamespace FROM pg_class WHERE oid = pg_partition_root(c.oid)))))";

/// The condition that publication `p` names table `c`, or the root of its partitions. `triggers.sql` searches for its start.
const IS_LISTED: &str = "(NOT p.puballtables AND EXISTS (
        SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid IN (c.oid, pg_partition_root(c.oid))))";

fn fill(template: &str, version: u32, publication: &str) -> String {
    let is_published = if version < 15 {
        "p.puballtables"
    } else {
        IS_PUBLISHED
    };
    template
        .replace(
            "{is_published}",
            &format!("({is_published}\n      OR {IS_LISTED})"),
        )
        .replace("{publication}", &script_literal(publication))
}

/// The statements that create or replace the triggers of a publication.
pub(crate) fn creation(version: u32, publication: &str) -> String {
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

/// Like [`creation`], for an administrator who may be no superuser. Without that privilege, it only warns.
pub(super) fn creation_if_allowed(version: u32, publication: &str) -> String {
    let creation = creation(version, publication);
    let mut tag = "$trigger$".to_owned();
    while creation.contains(&tag) {
        tag.insert(1, '_');
    }
    format!(
        "DO {tag} BEGIN\n{creation}\nEXCEPTION WHEN insufficient_privilege THEN\n  \
         RAISE WARNING 'only a superuser can create the event trigger; {WITHOUT_TRIGGER}';\nEND {tag};"
    )
}

/// The statements that drop the triggers of a mirror's own publication, whose name needs no quotes, and their schema if
/// nothing else is in it.
pub(crate) fn removal(publication: &str) -> String {
    format!(
        "DROP FUNCTION IF EXISTS tidegate.{publication}_identity, tidegate.{publication}_virtual CASCADE; \
         DO 'BEGIN DROP SCHEMA IF EXISTS tidegate; EXCEPTION WHEN dependent_objects_still_exist THEN NULL; END';"
    )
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
    /// A published table that has no replica identity.
    #[serde(deserialize_with = "read_optional_name")]
    rejecting: Option<String>,
}

/// A publication that lacks the current triggers.
#[derive(Debug)]
pub struct TriggerProblem {
    /// The cause and its effect.
    pub message: String,
    /// The script that installs the triggers.
    pub sql: String,
    /// What to do about a table whose updates already fail.
    pub rejection: Option<String>,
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
        let Some(state) = state.filter(|state| !(state.has_triggers && state.is_current)) else {
            return Ok(None);
        };
        let message = if state.has_triggers {
            format!(
                "the event trigger of publication {publication} is outdated: it may miss listed tables and their \
                 partitions, or keep REPLICA IDENTITY FULL after a migration replaces a primary key"
            )
        } else {
            format!(
                "publication {publication} lacks an event trigger, so PostgreSQL may reject updates and deletes of a \
                 table without a primary key; {WITHOUT_TRIGGER}"
            )
        };
        let rejection = state.rejecting.map(|table| {
            format!(
                "PostgreSQL rejects updates and deletes of {table}, which publication {publication} has without a \
                 replica identity; run: ALTER TABLE {table} REPLICA IDENTITY FULL;"
            )
        });
        let sql = format!(
            "{BEGIN}\n{}\n-- This fires the trigger, for the tables that were created without it.\n{FIRE}\nCOMMIT;",
            creation(connection.version, publication)
        );
        Ok(Some(Self {
            message,
            sql,
            rejection,
        }))
    }
}
