//! Converts Confluent Avro to JSON, fetching each schema from the registry once.

use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use reqwest::StatusCode;
use serde::Deserialize;
use tidegate_change::{Code, Error, Result};
use tidegate_decode::AvroSchema;
use tidegate_server::config::SecretPlace;
use tokio::runtime::Handle;
use url::Url;

use super::client::REQUEST_TIMEOUT;
use crate::spec::{RegistrySpec, invalid, resolve};

const RESPONSE_BYTES_MAX: usize = 16 << 20;
const REFERENCES_MAX: usize = 256;

pub(super) struct Registry {
    api: Api,
    schemas: BTreeMap<u32, AvroSchema>,
}

struct Api {
    http: reqwest::Client,
    base: Url,
    spec: RegistrySpec,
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
    subject: String,
    version: i64,
}

impl Registry {
    pub(super) fn new(spec: &RegistrySpec) -> Result<Self> {
        let unusable = |e| invalid("schema_registry: invalid TLS settings").with_source(e);
        let mut http = reqwest::Client::builder()
            .timeout(REQUEST_TIMEOUT)
            .redirect(reqwest::redirect::Policy::none());
        if let Some(path) = &spec.ca_certificate {
            let pem = std::fs::read(path).map_err(|e| Error::io(path, e))?;
            for certificate in reqwest::Certificate::from_pem_bundle(&pem).map_err(unusable)? {
                http = http.add_root_certificate(certificate);
            }
        }
        let api = Api {
            http: http.build().map_err(unusable)?,
            base: spec.base_url()?,
            spec: spec.clone(),
        };
        Ok(Self {
            api,
            schemas: BTreeMap::new(),
        })
    }

    /// The JSON of a framed key or value. Blocks while a schema is fetched.
    ///
    /// Anything else is returned unchanged, including corrupt Avro, so that the table's `on_invalid` applies.
    pub(super) fn decode<'a>(&mut self, bytes: &'a [u8]) -> Result<Cow<'a, [u8]>> {
        let [0, a, b, c, d, datum @ ..] = bytes else {
            return Ok(bytes.into());
        };
        let id = u32::from_be_bytes([*a, *b, *c, *d]);
        let schema = match self.schemas.entry(id) {
            Entry::Occupied(entry) => entry.into_mut(),
            // No schema has id 0: this is a binary integer key.
            Entry::Vacant(_) if id == 0 => return Ok(bytes.into()),
            Entry::Vacant(entry) => {
                let fetched = Handle::current().block_on(self.api.schema(id));
                entry.insert(fetched.map_err(|e| e.context(format!("schema {id}")))?)
            }
        };
        let mut json = Vec::new();
        Ok(schema
            .write_json(datum, &mut json)
            .map_or(Cow::Borrowed(bytes), |()| json.into()))
    }
}

impl Api {
    async fn schema(&self, id: u32) -> Result<AvroSchema> {
        let mut texts = Vec::new();
        self.collect(
            &["schemas", "ids", &id.to_string()],
            &mut BTreeSet::new(),
            &mut texts,
        )
        .await?;
        let own = texts.pop().unwrap_or_default();
        AvroSchema::parse(&own, &texts)
    }

    /// Appends a schema after the schemas that it references.
    async fn collect(
        &self,
        path: &[&str],
        seen: &mut BTreeSet<Reference>,
        texts: &mut Vec<String>,
    ) -> Result<()> {
        let registered = self.get(path).await?;
        if let Some(kind) = registered.schema_type.filter(|kind| kind != "AVRO") {
            return Err(Error::new(
                Code::Unsupported,
                format!("expected an Avro schema, found {kind}"),
            ));
        }
        for reference in registered.references.unwrap_or_default() {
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
                Box::pin(self.collect(&path, seen, texts)).await?;
            }
        }
        texts.push(registered.schema);
        Ok(())
    }

    async fn get(&self, path: &[&str]) -> Result<Registered> {
        let mut url = self.base.clone();
        url.path_segments_mut()
            .map_err(|()| invalid("schema_registry: invalid URL"))?
            .pop_if_empty()
            .extend(path);
        let mut request = self.http.get(url);
        if let Some(token) = &self.spec.token {
            request = request.bearer_auth(token.read()?);
        } else if let Some(username) = &self.spec.username {
            let password = self
                .spec
                .password
                .as_ref()
                .map(SecretPlace::read)
                .transpose()?;
            request = request.basic_auth(resolve(username)?, password);
        }
        let error =
            |code, what: &str| Error::new(code, format!("schema registry {}: {what}", self.base));
        let failed = |e| error(Code::Unavailable, "the request failed").with_source(e);
        let mut response = request.send().await.map_err(failed)?;
        if !response.status().is_success() {
            let code = match response.status() {
                StatusCode::NOT_FOUND => Code::NotFound,
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Code::PermissionDenied,
                _ => Code::Unavailable,
            };
            return Err(error(code, &format!("HTTP {}", response.status()))
                .with_hint("check source.kafka.schema_registry"));
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            body.extend_from_slice(&chunk);
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(error(
                    Code::ResourceExhausted,
                    "the response is larger than 16 MiB",
                ));
            }
        }
        serde_json::from_slice(&body)
            .map_err(|e| error(Code::Unavailable, "invalid response").with_source(e))
    }
}
