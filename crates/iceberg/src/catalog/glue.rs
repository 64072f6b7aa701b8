//! Keeps a table's entry in the AWS Glue Data Catalog at its latest publication.

use std::fmt;

use object_store::HeaderValue;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpRequest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_delta::TableRoot;

use super::glue_entry::{is_own, table_input};
use crate::names;
use crate::publication::latest::Published;
use crate::publication::{read_json, write_json};

/// The name of a Glue entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GlueTable {
    /// The database.
    pub database: String,
    /// The name within it.
    pub name: String,
}

impl GlueTable {
    /// The entry of a table. Glue's names are lowercase, and Athena does not accept dots in them.
    #[must_use]
    pub fn new(database: &str, table: &str) -> Self {
        Self {
            database: database.to_owned(),
            name: table.to_lowercase().replace('.', "_"),
        }
    }

    /// The entry that was last written for a table, if any.
    ///
    /// # Errors
    /// A storage error.
    pub async fn registered(root: &TableRoot) -> Result<Option<Self>> {
        Ok(Registration::read(root).await?.map(|own| own.table))
    }
}

impl fmt::Display for GlueTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.database, self.name)
    }
}

/// What an entry was last set to. It is stored after Glue is updated, so it never overstates what vacuum may delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Registration {
    pub(crate) table: GlueTable,
    pub(crate) number: u64,
    pub(crate) version: TableVersion,
}

impl Registration {
    pub(crate) async fn read(root: &TableRoot) -> Result<Option<Self>> {
        read_json(root, names::GLUE).await
    }
}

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

impl Glue {
    /// Creates or updates an entry, so that it names this publication or a later one.
    ///
    /// # Errors
    /// `TABLE_EXISTS` if the entry belongs to another table, `COMMIT_CONFLICT` if it changed meanwhile, or Glue's error.
    pub async fn register(
        &self,
        root: &TableRoot,
        table: &GlueTable,
        published: &Published,
    ) -> Result<()> {
        let existing = self.get(table).await?;
        let input = table_input(
            &table.name,
            published,
            existing.as_ref().unwrap_or(&Value::Null),
        );
        let mut request = json!({"DatabaseName": table.database, "TableInput": input});
        match existing {
            None => drop(self.call(table, "CreateTable", &request).await?),
            Some(entry) if !is_own(&entry, &published.metadata.location) => {
                let message = format!("Glue table {table}: exists, and belongs to another table");
                return Err(Error::new(Code::TableExists, message)
                    .with_hint("delete that entry, or choose another glue_database"));
            }
            Some(entry) => {
                let url = entry["Parameters"]["metadata_location"].as_str();
                if let Some(later) = url
                    .and_then(names::metadata_number)
                    .filter(|own| *own > published.number)
                    && root.exists(&names::metadata(later)).await?
                {
                    return Ok(());
                }
                // Glue limits the archived versions of an account.
                request["SkipArchive"] = true.into();
                if let Some(version) = entry.get("VersionId") {
                    request["VersionId"] = version.clone();
                }
                if entry["Parameters"] != request["TableInput"]["Parameters"] {
                    self.call(table, "UpdateTable", &request).await?;
                }
            }
        }
        let registration = Registration {
            table: table.clone(),
            number: published.number,
            version: published.version,
        };
        write_json(root, names::GLUE, &registration).await
    }

    /// Deletes the entry of the table at `location`, and leaves any other. It is tried only once, because the
    /// credentials may be gone for good.
    ///
    /// # Errors
    /// Glue's error, or a storage error.
    pub async fn deregister(
        &self,
        root: &TableRoot,
        table: &GlueTable,
        location: &str,
    ) -> Result<()> {
        let delete = async {
            if self
                .get(table)
                .await?
                .is_some_and(|entry| is_own(&entry, location))
            {
                let request = json!({"DatabaseName": table.database, "Name": table.name});
                self.call(table, "DeleteTable", &request).await?;
            }
            Ok(())
        };
        let deleted: Result<()> = delete.await;
        root.delete(names::GLUE).await?;
        deleted.map_err(|e| e.with_hint("delete the entry in Glue"))
    }

    async fn get(&self, table: &GlueTable) -> Result<Option<Value>> {
        let request = json!({"DatabaseName": table.database, "Name": table.name});
        match self.call(table, "GetTable", &request).await {
            Ok(response) => Ok(response.get("Table").cloned()),
            Err(error) if error.code() == Code::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn call(&self, table: &GlueTable, action: &str, body: &Value) -> Result<Value> {
        let context = format!("Glue table {table}: {action} failed");
        let failed = |code, what: &str| Error::new(code, format!("{context}: {what}"));
        let credential = self.credentials.get_credential().await;
        let credential = credential
            .map_err(|e| failed(Code::PermissionDenied, "no AWS credentials").with_source(e))?;
        let request = self.request(action, body);
        let mut request =
            request.ok_or_else(|| failed(Code::InvalidArgument, "invalid endpoint"))?;
        AwsAuthorizer::new(&credential, "glue", &self.region).authorize(&mut request, None);
        let unreachable = |e| {
            failed(
                Code::Unavailable,
                &format!("no response from {}", self.endpoint),
            )
            .with_source(e)
        };
        let response = self.client.execute(request).await.map_err(unreachable)?;
        let status = response.status();
        let bytes = response.into_body().bytes().await.map_err(unreachable)?;
        // Some successes have no body, and a proxy's errors are not JSON.
        let reply: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        match status.is_success() {
            true => Ok(reply),
            false => Err(error_of(status.as_u16(), &reply).context(context)),
        }
    }

    fn request(&self, action: &str, body: &Value) -> Option<HttpRequest> {
        let mut request = HttpRequest::new(body.to_string().into());
        *request.method_mut() = "POST".parse().ok()?;
        *request.uri_mut() = self.endpoint.parse().ok()?;
        // Signing panics without these.
        request.uri().scheme().zip(request.uri().host())?;
        let headers = request.headers_mut();
        headers.insert(
            "content-type",
            HeaderValue::from_static("application/x-amz-json-1.1"),
        );
        headers.insert("x-amz-target", format!("AWSGlue.{action}").parse().ok()?);
        Some(request)
    }
}

fn error_of(status: u16, reply: &Value) -> Error {
    let kind = reply["__type"].as_str().unwrap_or_default();
    let kind = kind.rsplit('#').next().unwrap_or(kind);
    let detail = reply["Message"]
        .as_str()
        .or_else(|| reply["message"].as_str());
    let message = format!("HTTP {status} {kind}: {}", detail.unwrap_or("no message"));
    match kind {
        "EntityNotFoundException" => Error::new(Code::NotFound, message)
            .with_hint("create the database that glue_database names"),
        "AlreadyExistsException" | "ConcurrentModificationException" => {
            Error::new(Code::CommitConflict, message)
        }
        _ if kind == "AccessDeniedException" || status == 403 => {
            Error::new(Code::PermissionDenied, message).with_hint(
                "allow glue:GetTable, glue:CreateTable, glue:UpdateTable and glue:DeleteTable",
            )
        }
        _ => Error::new(Code::Unavailable, message),
    }
}
