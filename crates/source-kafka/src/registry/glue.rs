//! The schema registry of AWS Glue.

use serde_json::json;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::{Glue, RemoteStores};

use super::Definition;
use super::framing::SchemaId;

/// It uses the credentials that the environment gives AWS's own tools, and never those of `stores.s3`.
pub(super) struct GlueRegistry(Glue);

impl GlueRegistry {
    pub(super) fn new(region: Option<&str>) -> Result<Self> {
        let glue = RemoteStores::default().glue(region);
        glue.map(Self).map_err(|e| {
            e.with_hint("check source.kafka.schema_registry.glue.region, and the AWS variables")
        })
    }

    pub(super) fn region(&self) -> &str {
        &self.0.region
    }

    pub(super) async fn definition(&self, id: SchemaId) -> Result<Definition> {
        let request = json!({"SchemaVersionId": id.to_string()});
        let version = self.0.call("GetSchemaVersion", &request).await.map_err(|error| {
            let hint = "check the region, and that the node's AWS identity is allowed glue:GetSchemaVersion";
            error.context(format!("Glue's schema registry in region {}", self.region())).with_hint(hint)
        })?;
        let (Some(format), Some(text)) = (
            version["DataFormat"].as_str(),
            version["SchemaDefinition"].as_str(),
        ) else {
            return Err(Error::new(
                Code::Unavailable,
                "Glue's schema registry: invalid response",
            ));
        };
        Ok(Definition {
            format: format.to_owned(),
            text: text.to_owned(),
            references: Vec::new(),
        })
    }
}
