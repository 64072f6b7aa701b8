//! The SQL with which an administrator publishes the selected tables, and lets the mirror's role read them.
//!
//! PostgreSQL rejects updates and deletes of a published table without a replica identity. The script is therefore one
//! transaction, which fails unless every published table has one.

use std::collections::BTreeSet;

use super::Table;
use super::provider::Provider;
use super::script_text::script_name;
use super::shape::Identity;
use super::triggers;
use crate::replication::publication::DEFAULT_NAME;

const LIST_ALTERNATIVE: &str = "-- Future tables need a superuser or your service's equivalent. If the service rejects the event trigger or the\n\
    -- publication, name each table in --tables or the pipeline file. The SQL then lists them, and needs only their owner.";

/// How much of a database a pipeline selects.
#[derive(Debug, Default)]
pub struct Coverage {
    /// The schemas of which it selects all current and future tables.
    pub schemas: BTreeSet<String>,
    /// Whether it selects every current table of the database.
    pub has_all_tables: bool,
}

impl Coverage {
    pub(super) fn includes(&self, table: &Table) -> bool {
        self.schemas.contains(&table.shape.schema)
    }

    /// The schemas that can be published whole without touching other tables, quoted.
    fn published_schemas<'a>(&self, version: u32, tables: &[&'a Table]) -> BTreeSet<&'a str> {
        let mut schemas =
            BTreeSet::from_iter(tables.iter().map(|table| table.access.schema.as_str()));
        let count = schemas.len();
        for table in tables {
            // From version 18, an identity with a generated column that the log lacks makes updates fail.
            let is_unsafe = version >= 18
                && table.shape.identity == Identity::None
                && !table.omitted.is_empty();
            if is_unsafe || !self.includes(table) {
                schemas.remove(table.access.schema.as_str());
            }
        }
        // Version 14 publishes either a list or the whole database.
        if version < 15 && !(self.has_all_tables && schemas.len() == count) {
            schemas.clear();
        }
        schemas
    }

    /// The statements that create a publication of some tables.
    pub(super) fn publication_sql(
        &self,
        version: u32,
        provider: Provider,
        named: Option<&str>,
        tables: &[&Table],
    ) -> String {
        let mut schemas = self.published_schemas(version, tables);
        // Cloud SQL's administrator may publish all tables, as version 14 does, but not a schema.
        if provider == Provider::CloudSql && version >= 15 {
            schemas.clear();
        }
        let publication = named.unwrap_or(DEFAULT_NAME);
        let has_future_tables = !schemas.is_empty();
        let mut statements = Vec::new();
        let mut listed = Vec::new();
        let mut fragile = None;
        for table in tables {
            let identity = table.identity_statement();
            if identity.as_deref().is_some_and(is_comment) {
                continue;
            }
            statements.extend(identity);
            if !schemas.contains(table.access.schema.as_str()) {
                listed.push(format!("ONLY {}", table.access.table));
                if table.needs_identity_trigger() {
                    fragile = Some(&table.access.table);
                }
            }
        }
        let mut members = Vec::new();
        if !listed.is_empty() {
            statements.push("-- A list does not include future tables. `tidegate pipeline status` shows the SQL for each.".to_owned());
            members.push(format!("TABLE {}", listed.join(",\n  ")));
        }
        if has_future_tables {
            statements.push(LIST_ALTERNATIVE.to_owned());
            statements.push(triggers::creation(version, publication));
            members.push(if version < 15 {
                "ALL TABLES".to_owned()
            } else {
                format!("TABLES IN SCHEMA {}", Vec::from_iter(schemas).join(", "))
            });
        } else if let Some(table) = fragile {
            statements.push(triggers::creation_for_partitions(
                version,
                publication,
                table,
            ));
        } else {
            statements.push(triggers::creation_if_allowed(version, publication));
        }
        let name = named.map_or_else(|| DEFAULT_NAME.to_owned(), script_name);
        let keyword = if members.is_empty() { "" } else { " FOR " };
        let generated = if version < 18 {
            ""
        } else {
            ", publish_generated_columns = stored"
        };
        statements.push(format!(
            "CREATE PUBLICATION {name}{keyword}{}\n  WITH (publish_via_partition_root = true{generated});",
            members.join(", ")
        ));
        if has_future_tables {
            // The trigger handles the tables that were skipped above. Supabase does not fire it for the publication.
            statements.push(triggers::FIRE.to_owned());
            statements.push(triggers::identity_check(version, publication));
        }
        statements.join("\n")
    }
}

/// Whether a [`Table::identity_statement`] is only advice.
pub(super) fn is_comment(statement: &str) -> bool {
    statement.starts_with("--")
}

/// The statements that let the role read a table's schema, with the tables that its owner creates later.
pub(super) fn schema_grants(table: &Table) -> String {
    let super::Access {
        role,
        owner,
        schema,
        ..
    } = &table.access;
    format!(
        "GRANT SELECT ON ALL TABLES IN SCHEMA {schema} TO {role};\n\
         ALTER DEFAULT PRIVILEGES FOR ROLE {owner} IN SCHEMA {schema} GRANT SELECT ON TABLES TO {role};"
    )
}
