//! A registry with the API of Confluent's.

use std::collections::BTreeSet;

use reqwest::{RequestBuilder, StatusCode};
use serde::Deserialize;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::config::SecretPlace;
use tidegate_stream::spec::{invalid, resolve};
use url::Url;

use super::Definition;
use super::framing::SchemaId;
use crate::login::{Issuer, OAuthClient, Tokens, http, token_url};
use crate::spec::RegistrySpec;

const REFERENCES_MAX: usize = 256;

pub(super) struct ConfluentRegistry {
    http: reqwest::Client,
    base: Url,
    spec: RegistrySpec,
    tokens: Option<Tokens>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Registered {
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Clone, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Reference {
    /// In Protobuf, the imported file.
    #[serde(default)]
    name: String,
    subject: String,
    version: i64,
}

/// Whether an error is the registry's own answer about a schema, with a code such as 40403. A proxy without its route, or
/// a wrong path, also gives HTTP 404, which must not make good records invalid.
fn is_about_a_schema(body: &[u8]) -> bool {
    let answer = serde_json::from_slice::<serde_json::Value>(body);
    answer.is_ok_and(|answer| answer["error_code"].as_u64() >= Some(10_000))
}

impl ConfluentRegistry {
    pub(super) fn new(spec: &RegistrySpec) -> Result<Self> {
        let certificates = spec
            .ca_certificate
            .as_deref()
            .map(http::read_certificates)
            .transpose()?;
        let http = http::client(certificates.as_deref())?;
        let mut tokens = None;
        if let Some(oauth) = &spec.oauth {
            tokens = Some(Tokens::new(Issuer::OAuth(OAuthClient {
                http: http.clone(),
                url: token_url(&resolve(&oauth.token_url)?)?,
                id: oauth.client_id.clone(),
                secret: oauth.client_secret.to_string(),
                scope: oauth.scope.clone(),
            })));
        }
        Ok(Self {
            http,
            base: spec.base_url()?,
            spec: spec.clone(),
            tokens,
        })
    }

    /// Asks for something that needs no permission on any subject.
    pub(super) async fn check(&self) -> Result<()> {
        self.get(&["schemas", "types"], None).await.map(drop)
    }

    pub(super) async fn definition(&self, id: SchemaId) -> Result<Definition> {
        let collection = match id {
            SchemaId::Number(_) => "ids",
            SchemaId::Guid(_) => "guids",
        };
        let registered = self
            .schema(&["schemas", collection, &id.to_string()], None)
            .await?;
        let mut definition = Definition {
            format: registered.schema_type.unwrap_or_else(|| "AVRO".to_owned()),
            text: registered.schema,
            references: Vec::new(),
        };
        // JSON is read without its schema.
        if definition.format != "JSON" {
            self.collect(
                registered.references,
                &mut BTreeSet::new(),
                &mut definition.references,
            )
            .await?;
        }
        Ok(definition)
    }

    /// Appends each referenced schema after those that it references.
    async fn collect(
        &self,
        references: Option<Vec<Reference>>,
        seen: &mut BTreeSet<Reference>,
        texts: &mut Vec<(String, String)>,
    ) -> Result<()> {
        for reference in references.unwrap_or_default() {
            if seen.len() >= REFERENCES_MAX {
                return Err(Error::new(
                    Code::Unsupported,
                    "the schema has more than 256 references",
                ));
            }
            if seen.insert(reference.clone()) {
                let path = [
                    "subjects",
                    &reference.subject,
                    "versions",
                    &reference.version.to_string(),
                ];
                let referenced = match self.schema(&path, None).await {
                    // Old records still need a version that was soft-deleted.
                    Err(error) if error.code() == Code::NotFound => {
                        self.schema(&path, Some("deleted=true")).await
                    }
                    found => found,
                }?;
                Box::pin(self.collect(referenced.references, seen, texts)).await?;
                texts.push((reference.name, referenced.schema));
            }
        }
        Ok(())
    }

    async fn schema(&self, path: &[&str], query: Option<&str>) -> Result<Registered> {
        let body = self.get(path, query).await?;
        serde_json::from_slice(&body).map_err(|e| {
            self.named(Error::new(Code::Unavailable, "invalid response").with_source(e))
        })
    }

    fn named(&self, error: Error) -> Error {
        error.context(format!("schema registry {}", self.base))
    }

    async fn get(&self, path: &[&str], query: Option<&str>) -> Result<Vec<u8>> {
        let mut url = self.base.clone();
        url.set_query(query.or_else(|| self.base.query()));
        url.path_segments_mut()
            .map_err(|()| invalid("schema_registry: invalid URL"))?
            .pop_if_empty()
            .extend(path);
        let send = async || {
            // Callers take some codes for facts about the schema, which a missing secret must not pass for.
            let request = self
                .authorized(self.http.get(url.clone()))
                .await
                .map_err(|error| match error.code() {
                    Code::NotFound | Code::Unsupported => {
                        Error::new(Code::PermissionDenied, "failed to log in").with_source(error)
                    }
                    _ => error,
                });
            http::send(request?).await
        };

        let had_token = self.tokens.as_ref().and_then(Tokens::latest).is_some();
        let mut response = send().await;
        // The provider may have revoked the token, or changed its keys.
        if let Some(tokens) = self.tokens.as_ref().filter(|_| had_token)
            && matches!(response, Ok((StatusCode::UNAUTHORIZED, _)))
        {
            tokens.forget();
            response = send().await;
        }

        let (status, body) = response.map_err(|e| self.named(e))?;
        let token = self.tokens.as_ref().and_then(Tokens::latest);
        let (code, advice) = match status {
            _ if status.is_success() => return Ok(body),
            StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY
                if is_about_a_schema(&body) =>
            {
                (Code::NotFound, None)
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                (Code::PermissionDenied, token.as_ref())
            }
            _ => (Code::Unavailable, None),
        };
        let hint = advice.map_or("check source.kafka.schema_registry", |token| &token.advice);
        Err(self.named(Error::new(code, format!("HTTP {status}")).with_hint(hint)))
    }

    async fn authorized(&self, mut request: RequestBuilder) -> Result<RequestBuilder> {
        if let (Some(tokens), Some(oauth)) = (&self.tokens, &self.spec.oauth) {
            for (header, value) in [
                ("target-sr-cluster", &oauth.logical_cluster),
                ("confluent-identity-pool-id", &oauth.identity_pool_id),
            ] {
                if let Some(value) = value {
                    request = request.header(header, value);
                }
            }
            return Ok(request.bearer_auth(&tokens.valid().await?.value));
        }
        if let Some(token) = &self.spec.token {
            return Ok(request.bearer_auth(token.read()?));
        }
        let Some(username) = &self.spec.username else {
            return Ok(request);
        };
        let password = self
            .spec
            .password
            .as_ref()
            .map(SecretPlace::read)
            .transpose()?;
        Ok(request.basic_auth(resolve(username)?, password))
    }
}
