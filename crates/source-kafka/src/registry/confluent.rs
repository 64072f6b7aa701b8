//! A registry with the API of Confluent's.

use std::collections::BTreeSet;

use reqwest::{RequestBuilder, StatusCode};
use serde::Deserialize;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::config::SecretPlace;
use tidegate_stream::spec::{invalid, resolve};
use url::Url;

use super::framing::SchemaId;
use super::{Definition, SchemaSubject};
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
    /// Outside the default context, it starts with `:.CONTEXT:`.
    subject: Option<String>,
}

impl Registered {
    /// Its references. One that names no context is in the schema's own.
    fn qualified_references(&self) -> Vec<Reference> {
        let context = self.subject.as_deref().and_then(context_of);
        let mut references = self.references.clone().unwrap_or_default();
        for Reference { subject, .. } in &mut references {
            if let (Some(context), None) = (context, context_of(subject)) {
                *subject = format!(":.{context}:{subject}");
            }
        }
        references
    }
}

fn context_of(subject: &str) -> Option<&str> {
    Some(subject.strip_prefix(":.")?.split_once(':')?.0)
}

/// The name and value of a query's only parameter.
type QueryParameter<'a> = Option<(&'a str, &'a str)>;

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
                encodes_header: oauth.urlencode,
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

    pub(super) async fn definition(
        &self,
        id: SchemaId,
        subject: SchemaSubject<'_>,
    ) -> Result<Definition> {
        let registered = match id {
            SchemaId::Number(_) => self.by_number(&id.to_string(), subject).await?,
            SchemaId::Guid(_) => self.by_guid(&id.to_string()).await?,
        };
        let references = registered.qualified_references();
        let mut definition = Definition {
            format: registered.schema_type.unwrap_or_else(|| "AVRO".to_owned()),
            text: registered.schema,
            references: Vec::new(),
        };
        // JSON can be read without the schemas that it references.
        if definition.format != "JSON" {
            self.collect(references, &mut BTreeSet::new(), &mut definition.references)
                .await?;
        }
        Ok(definition)
    }

    /// Each context has its own numbers. As for Confluent's deserializers, the registry finds the context by the subject.
    async fn by_number(&self, number: &str, subject: SchemaSubject<'_>) -> Result<Registered> {
        let path = ["schemas", "ids", number];
        let subject = format!("{}-{}", subject.topic, subject.part);
        match self.schema(&path, Some(("subject", &subject))).await {
            // A producer may name its subjects otherwise, and not every registry then searches the default context.
            Err(error) if error.code() == Code::NotFound => self.schema(&path, None).await,
            found => found,
        }
    }

    /// Before release 8.0, the registry has no GUIDs, and answers as a proxy without its route would. Another request
    /// distinguishes the two.
    async fn by_guid(&self, guid: &str) -> Result<Registered> {
        let (status, body) = self.request(&["schemas", "guids", guid], None).await?;
        if status == StatusCode::NOT_FOUND && !is_about_a_schema(&body) {
            self.check().await?;
            return Err(Error::new(Code::NotFound, "the registry has no GUIDs"));
        }
        self.parse(&self.successful(status, body)?)
    }

    /// Appends each referenced schema after those that it references.
    async fn collect(
        &self,
        references: Vec<Reference>,
        seen: &mut BTreeSet<Reference>,
        texts: &mut Vec<(String, String)>,
    ) -> Result<()> {
        for reference in references {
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
                        self.schema(&path, Some(("deleted", "true"))).await
                    }
                    found => found,
                }?;
                Box::pin(self.collect(referenced.qualified_references(), seen, texts)).await?;
                texts.push((reference.name, referenced.schema));
            }
        }
        Ok(())
    }

    async fn schema(&self, path: &[&str], query: QueryParameter<'_>) -> Result<Registered> {
        self.parse(&self.get(path, query).await?)
    }

    fn parse(&self, body: &[u8]) -> Result<Registered> {
        serde_json::from_slice(body).map_err(|e| {
            self.named(Error::new(Code::Unavailable, "invalid response").with_source(e))
        })
    }

    fn named(&self, error: Error) -> Error {
        error.context(format!("schema registry {}", self.base))
    }

    async fn get(&self, path: &[&str], query: QueryParameter<'_>) -> Result<Vec<u8>> {
        let (status, body) = self.request(path, query).await?;
        self.successful(status, body)
    }

    async fn request(
        &self,
        path: &[&str],
        query: QueryParameter<'_>,
    ) -> Result<(StatusCode, Vec<u8>)> {
        let mut url = self.base.clone();
        if let Some((name, value)) = query {
            url.query_pairs_mut().append_pair(name, value);
        }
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
        response.map_err(|e| self.named(e))
    }

    /// The body of a successful response, or the error that any other stands for.
    fn successful(&self, status: StatusCode, body: Vec<u8>) -> Result<Vec<u8>> {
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
