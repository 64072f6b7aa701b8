//! Converts Confluent's wire format to JSON, fetching each schema from the registry once.

use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use reqwest::StatusCode;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tidegate_change::{Code, Error, Result};
use tidegate_decode::AvroSchema;
use tidegate_engine::config::SecretPlace;
use tidegate_stream::spec::{invalid, resolve};
use tokio::runtime::Handle;
use url::Url;

use super::client::REQUEST_TIMEOUT;
use crate::spec::RegistrySpec;

const RESPONSE_BYTES_MAX: usize = 16 << 20;
const REFERENCES_MAX: usize = 256;

/// A record's key or value.
pub(super) type Part<'a> = Cow<'a, [u8]>;

/// JSON, or why a key or value cannot be converted to it.
pub(super) type Converted<'a> = Result<Part<'a>, String>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SchemaId {
    Number(u32),
    Guid(u128),
}

impl SchemaId {
    /// The id at the start of some bytes, and the rest.
    fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        match bytes.split_first()? {
            (0, rest) => rest
                .split_first_chunk()
                .map(|(id, rest)| (Self::Number(u32::from_be_bytes(*id)), rest)),
            (1, rest) => rest
                .split_first_chunk()
                .map(|(id, rest)| (Self::Guid(u128::from_be_bytes(*id)), rest)),
            _ => None,
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Guid(guid) => {
                let hex = format!("{guid:032x}");
                f.write_str(
                    &[0..8, 8..12, 12..16, 16..20, 20..32]
                        .map(|range| &hex[range])
                        .join("-"),
                )
            }
        }
    }
}

enum Schema {
    Avro(AvroSchema),
    Json,
    /// With the reason.
    Unusable(String),
}

/// The JSON of a key or value, whose schema id is in `header` or in a prefix. Bytes without an id are unchanged.
///
/// Blocks while a schema is fetched, and fails only if the registry is unavailable or refuses the credentials.
pub(super) fn convert<'a>(
    registry: Option<&mut Registry>,
    bytes: &'a [u8],
    header: Option<&[u8]>,
) -> Result<Converted<'a>> {
    let in_header = header
        .and_then(SchemaId::split)
        .filter(|_| !bytes.is_empty());
    let framed = in_header
        .map(|(id, _)| (id, bytes))
        .or_else(|| SchemaId::split(bytes));
    let Some((id, datum)) = framed else {
        return Ok(Ok(bytes.into()));
    };
    match registry {
        Some(registry) => registry.convert(id, datum),
        None if is_json_object(datum) => Ok(Ok(datum.into())),
        None => Ok(Err(
            "expected JSON, found Confluent's wire format; set source.kafka.schema_registry"
                .to_owned(),
        )),
    }
}

fn is_json_object(bytes: &[u8]) -> bool {
    bytes.starts_with(b"{") && serde_json::from_slice::<IgnoredAny>(bytes).is_ok()
}

pub(super) struct Registry {
    api: Api,
    schemas: BTreeMap<SchemaId, Schema>,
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

    fn convert<'a>(&mut self, id: SchemaId, datum: &'a [u8]) -> Result<Converted<'a>> {
        let unknown = || {
            Ok(Err(format!(
                "the registry has no schema {id}; check the producer and source.kafka.schema_registry"
            )))
        };
        let schema = match self.schemas.entry(id) {
            Entry::Occupied(entry) => entry.into_mut(),
            // Registries count from 1.
            Entry::Vacant(_) if id == SchemaId::Number(0) => return unknown(),
            Entry::Vacant(entry) => match Handle::current().block_on(self.api.schema(id)) {
                Ok(schema) => entry.insert(schema),
                Err(error) => match error.code() {
                    // Not remembered: the schema may be registered later.
                    Code::NotFound => return unknown(),
                    Code::Unsupported | Code::InvalidRecord => {
                        entry.insert(Schema::Unusable(error.to_string()))
                    }
                    _ => return Err(error.context(format!("schema {id}"))),
                },
            },
        };
        let mut json = Vec::new();
        let converted = match schema {
            Schema::Avro(schema) => schema
                .write_json(datum, &mut json)
                .map(|()| json.into())
                .map_err(|e| e.to_string()),
            Schema::Json => Ok(datum.into()),
            Schema::Unusable(reason) => Err(reason.clone()),
        };
        Ok(converted.map_err(|reason| format!("schema {id}: {reason}")))
    }
}

impl Api {
    async fn schema(&self, id: SchemaId) -> Result<Schema> {
        let collection = match id {
            SchemaId::Number(_) => "ids",
            SchemaId::Guid(_) => "guids",
        };
        let registered = self.get(&["schemas", collection, &id.to_string()]).await?;
        match registered.schema_type.as_deref() {
            None | Some("AVRO") => {}
            Some("JSON") => return Ok(Schema::Json),
            Some(kind) => {
                return Ok(Schema::Unusable(format!(
                    "expected Avro or JSON Schema, found {kind}"
                )));
            }
        }
        let mut texts = Vec::new();
        self.collect(registered, &mut BTreeSet::new(), &mut texts)
            .await?;
        let own = texts.pop().unwrap_or_default();
        AvroSchema::parse(&own, &texts).map(Schema::Avro)
    }

    /// Appends a schema after the schemas that it references.
    async fn collect(
        &self,
        registered: Registered,
        seen: &mut BTreeSet<Reference>,
        texts: &mut Vec<String>,
    ) -> Result<()> {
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
                let referenced = self.get(&path).await?;
                Box::pin(self.collect(referenced, seen, texts)).await?;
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
                StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY => Code::NotFound,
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
                    Code::Unsupported,
                    "the response is larger than 16 MiB",
                ));
            }
        }
        serde_json::from_slice(&body)
            .map_err(|e| error(Code::Unavailable, "invalid response").with_source(e))
    }
}
