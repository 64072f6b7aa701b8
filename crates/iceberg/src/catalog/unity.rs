//! Unity Catalog. An entry is an external Delta table, so it changes only with the table's columns.

use async_trait::async_trait;
use serde_json::{Value, json};
use tidegate_change::quoting::quote_name;
use tidegate_change::{Code, Error, Result};

use super::api::{Api, encoded};
use super::unity_entry::{creation, has_columns, has_policies, is_own, storage_location, update};
use super::{Catalog, Entry, Listing, items, text};

const API: &str = "api/2.1/unity-catalog";

/// A client of a Unity Catalog server.
#[derive(Debug)]
pub struct Unity(pub Api);

fn path_of(entry: &Entry) -> String {
    format!("{API}/tables/{}", encoded(&entry.to_string()))
}

impl Unity {
    async fn get(&self, entry: &Entry) -> Result<Option<Value>> {
        let reply = self.0.call("GET", &path_of(entry), None).await?;
        (reply.status != 404)
            .then(|| reply.require("reading it"))
            .transpose()
    }

    async fn create_schema(&self, entry: &Entry) -> Result<()> {
        let (schemas, name) = (
            format!("{API}/schemas"),
            encoded(&format!("{}.{}", entry.catalog, entry.database)),
        );
        if self
            .0
            .call("GET", &format!("{schemas}/{name}"), None)
            .await?
            .status
            != 404
        {
            return Ok(());
        }
        let request = json!({"catalog_name": entry.catalog, "name": entry.database});
        let reply = self.0.call("POST", &schemas, Some(&request)).await?;
        match reply.status {
            404 => Err(reply
                .error("creating its schema")
                .with_hint("create the catalog that unity_catalog names")),
            _ if reply.kind().ends_with("ALREADY_EXISTS") => Ok(()),
            _ => reply.require("creating its schema").map(drop),
        }
    }

    async fn remove(&self, entry: &Entry) -> Result<()> {
        self.0
            .call("DELETE", &path_of(entry), None)
            .await?
            .require("deleting it")
            .map(drop)
    }

    /// Whether the table or a column has tags, by which policies can mask columns and filter rows.
    async fn has_tags(&self, entry: &Entry, existing: &Value) -> Result<bool> {
        let mut entities = vec![("tables", entry.to_string())];
        entities.extend(
            items(&existing["columns"])
                .map(|column| ("columns", format!("{entry}.{}", text(&column["name"])))),
        );
        for (kind, name) in entities {
            let path = format!(
                "{API}/entity-tag-assignments/{kind}/{}/tags",
                encoded(&name)
            );
            let reply = self.0.call("GET", &path, None).await?;
            // The open-source server has no tags. Unlike Databricks, it names no metastore in an entry.
            if reply.status == 404 && kind == "tables" && existing["metastore_id"].is_null() {
                return Ok(false);
            }
            if !reply.is_success() || !reply.body.is_object() {
                return Err(reply.error_with(Code::Unavailable, "reading its tags"));
            }
            if items(&reply.body["tag_assignments"]).next().is_some()
                || !text(&reply.body["next_page_token"]).is_empty()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns false if the entry must be created again instead.
    async fn set_columns(
        &self,
        entry: &Entry,
        table: Listing<'_>,
        existing: &Value,
    ) -> Result<bool> {
        let [catalog, schema, name] =
            [&entry.catalog, &entry.database, &entry.name].map(|part| encoded(part));
        let path = format!("{API}/delta/v1/catalogs/{catalog}/schemas/{schema}/tables/{name}");
        let reply = self
            .0
            .call(
                "POST",
                &path,
                Some(&update(&table.snapshot.metadata, existing)?),
            )
            .await?;
        if !matches!(reply.status, 404 | 405 | 501) {
            return reply.require("updating it").map(|_| true);
        }
        self.0.check_recreate(&reply, "unity")?;
        let name = [&entry.catalog, &entry.database, &entry.name]
            .map(|part| quote_name(part))
            .join(".");
        let repair =
            |error: Error| error.with_hint(format!("run REPAIR TABLE {name} SYNC METADATA"));
        if has_policies(existing) || self.has_tags(entry, existing).await.map_err(repair)? {
            let message = "its columns cannot be updated, and a new entry would lack its row filter, column masks or tags";
            return Err(repair(Error::new(Code::Unsupported, message)));
        }
        Ok(false)
    }
}

#[async_trait]
impl Catalog for Unity {
    async fn put(&self, entry: &Entry, table: Listing<'_>) -> Result<bool> {
        // Readers reject a table until its first batch has brought the columns.
        if table.snapshot.schema().arrow().fields().is_empty() {
            return Ok(true);
        }
        let location = storage_location(table.location)?;
        let existing = self.get(entry).await?;
        match &existing {
            None => self.create_schema(entry).await?,
            Some(existing) if !is_own(existing, table.location) => return Err(entry.taken()),
            Some(existing) if has_columns(existing, table.snapshot.schema()) => return Ok(true),
            Some(existing) => {
                // A process with a stale version must not take back the columns of a later one.
                if table
                    .root
                    .exists(&tidegate_delta::names::commit(
                        table.snapshot.version.next(),
                    ))
                    .await?
                    && has_columns(
                        existing,
                        Box::pin(tidegate_delta::DeltaLog::new(table.root.clone()).snapshot(None))
                            .await?
                            .schema(),
                    )
                {
                    return Ok(false);
                }
                if self.set_columns(entry, table, existing).await? {
                    return Ok(true);
                }
                self.remove(entry).await?;
            }
        }
        let request = creation(
            entry,
            &location,
            &table.snapshot.metadata,
            &existing.unwrap_or_default(),
        )?;
        self.0
            .call("POST", &format!("{API}/tables"), Some(&request))
            .await?
            .require("creating it")
            .map(|_| true)
    }

    async fn delete(&self, entry: &Entry, location: &str) -> Result<()> {
        match self.get(entry).await? {
            Some(existing) if is_own(&existing, location) => self.remove(entry).await,
            _ => Ok(()),
        }
    }
}
