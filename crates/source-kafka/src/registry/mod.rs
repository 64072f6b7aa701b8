//! Converts records that name their schema to JSON, fetching each schema from the registry once.
//!
//! `framing` finds the schema's id in a record. `confluent` and `glue` are the two kinds of registry, and
//! `json_schema` reads the types of JSON records.

mod confluent;
mod framing;
mod glue;
mod json_schema;

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use tidegate_change::{Code, Error, Result};
use tidegate_decode::AvroSchema;
use tokio::runtime::Handle;

use crate::protobuf::ProtobufSchema;
use crate::spec::{KafkaSpec, RegistrySpec};
use confluent::ConfluentRegistry;
use framing::{Framed, SchemaId};
use glue::GlueRegistry;

/// A record's key or value.
pub(crate) type Part<'a> = Cow<'a, [u8]>;

/// JSON, or why a key or value cannot be converted to it.
pub(crate) type Converted<'a> = Result<Part<'a>, String>;

/// Where a schema is used. In Confluent's registry, this selects the context in which its id applies.
#[derive(Clone, Copy)]
pub(crate) struct SchemaSubject<'a> {
    pub(crate) topic: &'a str,
    /// `key` or `value`.
    pub(crate) part: &'static str,
}

/// A schema as a registry returns it.
struct Definition {
    /// `AVRO`, `JSON` or `PROTOBUF`.
    format: String,
    text: String,
    /// The names and texts of the schemas that it uses, each after those that it uses itself.
    references: Vec<(String, String)>,
}

enum Schema {
    Avro(AvroSchema),
    /// With the start of each line, if the schema has Connect's types.
    Json(Option<String>),
    Protobuf(Box<ProtobufSchema>),
    /// With the reason.
    Unusable(String),
}

impl Schema {
    fn parse(definition: Definition) -> Self {
        let parsed = match definition.format.as_str() {
            "AVRO" => {
                let texts = Vec::from_iter(definition.references.into_iter().map(|(_, text)| text));
                AvroSchema::parse(&definition.text, &texts).map(Self::Avro)
            }
            "JSON" => Ok(Self::Json(json_schema::line_prefix(&definition.text))),
            "PROTOBUF" => ProtobufSchema::parse(&definition.text, &definition.references)
                .map(|schema| Self::Protobuf(Box::new(schema))),
            other => Ok(Self::Unusable(format!(
                "expected Avro, JSON Schema or Protobuf, found {other}"
            ))),
        };
        parsed.unwrap_or_else(|error| Self::Unusable(error.to_string()))
    }

    fn convert<'a>(&mut self, framed: &Framed<'a>) -> Converted<'a> {
        let (datum, mut json) = (framed.datum()?, Vec::new());
        let converted = match self {
            Self::Protobuf(schema) => schema.transcode(&datum, framed.numbering),
            // Only a Protobuf message can be empty beside a header. Any other empty value is a tombstone.
            _ if framed.is_empty_beside_header() => return Ok(datum),
            Self::Avro(schema) => schema.write_json(&datum, &mut json).map(|()| json),
            Self::Json(Some(prefix)) if datum.trim_ascii_start().starts_with(b"{") => {
                Ok([prefix.as_bytes(), &datum, b"}"].concat())
            }
            Self::Json(_) => return Ok(datum),
            Self::Unusable(reason) => return Err(reason.clone()),
        };
        converted.map(Part::from).map_err(|e| e.to_string())
    }
}

enum Server {
    Confluent(Box<ConfluentRegistry>),
    Glue(GlueRegistry),
}

/// The schemas of a source. Without a registry, it has none.
pub(crate) struct Schemas {
    server: Option<Server>,
    /// By topic, and then by part and id.
    known: BTreeMap<String, BTreeMap<(&'static str, SchemaId), Schema>>,
}

impl Schemas {
    pub(crate) fn new(spec: &KafkaSpec) -> Result<Self> {
        let connect = |registry: &RegistrySpec| match &registry.glue {
            Some(glue) => GlueRegistry::new(glue.region.as_deref().or(spec.aws_region.as_deref()))
                .map(Server::Glue),
            None => ConfluentRegistry::new(registry).map(|own| Server::Confluent(Box::new(own))),
        };
        let server = spec.schema_registry.as_ref().map(connect).transpose();
        Ok(Self {
            server: server.map_err(|e| e.context("schema_registry"))?,
            known: BTreeMap::new(),
        })
    }

    /// Checks that the registry answers, and accepts the credentials.
    pub(crate) async fn check(&self) -> Result<()> {
        let answer = match &self.server {
            Some(Server::Confluent(registry)) => Box::pin(registry.check()).await,
            Some(Server::Glue(registry)) => Box::pin(registry.definition(SchemaId::Guid(0)))
                .await
                .map(drop),
            None => Ok(()),
        };
        answer.or_else(|error| {
            if error.code() == Code::NotFound {
                Ok(())
            } else {
                Err(error)
            }
        })
    }

    /// The JSON of a key or value, whose schema id is in `header` or in a prefix. Bytes without an id are unchanged.
    ///
    /// Blocks while a schema is fetched. Fails only if the record may be readable later, so that it is not lost.
    pub(crate) fn convert<'a>(
        &mut self,
        subject: SchemaSubject<'_>,
        bytes: Option<&'a [u8]>,
        header: Option<&'a [u8]>,
    ) -> Result<Converted<'a>> {
        let Some(bytes) = bytes else {
            return Ok(Ok(Part::default()));
        };
        let advice = |format: &str, setting: &str| {
            Ok(Err(format!(
                "expected JSON, found {format} wire format; set source.kafka.schema_registry{setting}"
            )))
        };
        let framed = match (
            &self.server,
            Framed::confluent(bytes, header),
            Framed::glue(bytes),
        ) {
            (Some(Server::Confluent(_)), Some(framed), _)
            | (Some(Server::Glue(_)), _, Some(framed)) => framed,
            (_, Some(framed), _)
                if framed.is_empty_beside_header() || is_json_object(framed.bytes) =>
            {
                return Ok(Ok(framed.bytes.into()));
            }
            (_, Some(_), _) => return advice("Confluent's", " to the registry's URL"),
            (_, None, Some(_)) => return advice("AWS Glue's", ".glue"),
            (_, None, None) => return Ok(Ok(bytes.into())),
        };

        let id = framed.id;
        let convert = |schema: &mut Schema| {
            let converted = schema.convert(&framed);
            converted.map_err(|reason| format!("schema {id}: {reason}"))
        };
        let known = self.known.get_mut(subject.topic);
        if let Some(schema) = known.and_then(|known| known.get_mut(&(subject.part, id))) {
            return Ok(convert(schema));
        }
        match Handle::current().block_on(Box::pin(self.fetch(id, subject))) {
            Ok(schema) => {
                let known = self.known.entry(subject.topic.to_owned()).or_default();
                Ok(convert(known.entry((subject.part, id)).or_insert(schema)))
            }
            // Not remembered: the schema may be registered later.
            Err(error) if error.code() == Code::NotFound => Ok(Err(self.unknown(id))),
            Err(error) => Err(error.context(format!("schema {id}"))),
        }
    }

    fn unknown(&self, id: SchemaId) -> String {
        let registry = match &self.server {
            Some(Server::Glue(registry)) => {
                format!("Glue's registry in region {}", registry.region())
            }
            _ => "the registry".to_owned(),
        };
        format!(
            "{registry} has no schema {id}; check the producer and source.kafka.schema_registry"
        )
    }

    async fn fetch(&self, id: SchemaId, subject: SchemaSubject<'_>) -> Result<Schema> {
        let definition = match &self.server {
            Some(Server::Confluent(registry)) if id.is_possible() => {
                registry.definition(id, subject).await
            }
            Some(Server::Glue(registry)) => registry.definition(id).await,
            _ => Err(Error::new(Code::NotFound, "no such schema")),
        };
        let definition = match definition {
            Err(error) if error.code() == Code::Unsupported => {
                return Ok(Schema::Unusable(error.to_string()));
            }
            definition => definition?,
        };
        Ok(Schema::parse(definition))
    }
}

fn is_json_object(bytes: &[u8]) -> bool {
    bytes.starts_with(b"{") && serde_json::from_slice::<IgnoredAny>(bytes).is_ok()
}
