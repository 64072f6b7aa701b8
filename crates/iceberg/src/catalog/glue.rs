//! The AWS Glue Data Catalog.

use std::fmt;

use async_trait::async_trait;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::HttpClient;
use serde_json::{Value, json};
use tidegate_change::{Code, Error, Result};

use super::api::{Reply, request, send};
use super::glue_entry::{is_own, table_input};
use super::{Catalog, Entry, Listing};

/// A client of the Glue API.
#[derive(Clone)]
pub struct Glue {
    /// The connection pool.
    pub client: HttpClient,
    /// The URL of the API.
    pub endpoint: String,
    /// The region for which requests are signed.
    pub region: String,
    /// The credentials that sign them.
    pub credentials: AwsCredentialProvider,
}

impl fmt::Debug for Glue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Glue")
            .field("endpoint", &self.endpoint)
            .finish_non_exhaustive()
    }
}

#[async_trait]
impl Catalog for Glue {
    async fn put(&self, entry: &Entry, table: Listing<'_>) -> Result<bool> {
        let existing = self.get(entry).await?;
        let input = table_input(
            &entry.name,
            table,
            existing.as_ref().unwrap_or(&Value::Null),
        )?;
        let mut request = json!({"DatabaseName": entry.database, "TableInput": input});
        let Some(existing) = existing else {
            return self.call("CreateTable", &request).await.map(|_| true);
        };
        if !is_own(&existing, table.location) {
            return Err(entry.taken());
        }
        if table
            .is_superseded_by(existing["Parameters"]["metadata_location"].as_str())
            .await?
        {
            return Ok(false);
        }
        // Glue limits the archived versions of an account.
        request["SkipArchive"] = true.into();
        if let Some(version) = existing.get("VersionId") {
            request["VersionId"] = version.clone();
        }
        if existing["Parameters"] != request["TableInput"]["Parameters"] {
            self.call("UpdateTable", &request).await?;
        }
        Ok(true)
    }

    async fn delete(&self, entry: &Entry, location: &str) -> Result<()> {
        if self
            .get(entry)
            .await?
            .is_some_and(|existing| is_own(&existing, location))
        {
            let request = json!({"DatabaseName": entry.database, "Name": entry.name});
            self.call("DeleteTable", &request).await?;
        }
        Ok(())
    }
}

impl Glue {
    async fn get(&self, entry: &Entry) -> Result<Option<Value>> {
        let request = json!({"DatabaseName": entry.database, "Name": entry.name});
        match self.call("GetTable", &request).await {
            Ok(response) => Ok(response.get("Table").cloned()),
            Err(error) if error.code() == Code::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Calls an action of the API.
    ///
    /// # Errors
    /// `NOT_FOUND`, `PERMISSION_DENIED`, `COMMIT_CONFLICT` or `UNAVAILABLE`.
    pub async fn call(&self, action: &str, body: &Value) -> Result<Value> {
        let credential = self.credentials.get_credential().await.map_err(|e| {
            Error::new(
                Code::PermissionDenied,
                format!("{action} failed: no AWS credentials"),
            )
            .with_source(e)
        })?;
        let target = format!("AWSGlue.{action}");
        let headers = [
            ("content-type", "application/x-amz-json-1.1"),
            ("x-amz-target", &target),
        ];
        let sent = async {
            let mut request = request("POST", &self.endpoint, body.to_string(), &headers)?;
            AwsAuthorizer::new(&credential, "glue", &self.region)
                .try_authorize(&mut request, None)
                .map_err(|e| Error::internal("failed to sign the request").with_source(e))?;
            send(&self.client, request).await
        };
        let reply = sent
            .await
            .map_err(|e| e.context(format!("{action} failed")))?;
        match reply.is_success() {
            true => Ok(reply.body),
            false => Err(error_of(&reply, action)),
        }
    }
}

fn error_of(reply: &Reply, action: &str) -> Error {
    let error = |code| reply.error_with(code, action);
    match reply.kind() {
        "EntityNotFoundException" => {
            error(Code::NotFound).with_hint("create the database that glue_database names")
        }
        "AlreadyExistsException" | "ConcurrentModificationException" => error(Code::CommitConflict),
        kind if kind == "AccessDeniedException" || reply.status == 403 => error(
            Code::PermissionDenied,
        )
        .with_hint("allow glue:GetTable, glue:CreateTable, glue:UpdateTable and glue:DeleteTable"),
        _ => error(Code::Unavailable),
    }
}
