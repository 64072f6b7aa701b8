//! The `source.kafka` section. Secrets appear only as `env:NAME` or `file:PATH` references.

use std::collections::BTreeMap;

use rdkafka::ClientConfig;
use rdkafka::error::KafkaError;
use rdkafka::types::RDKafkaConfRes;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use tidegate_change::Result;
use tidegate_engine::config::SecretPlace;
use tidegate_stream::spec::{invalid, is_secret, pattern};
use url::Url;

/// Properties that exactly-once delivery depends on, or that load code or run commands.
const RESERVED: [&str; 13] = [
    "bootstrap.servers",
    "metadata.broker.list",
    "isolation.level",
    "auto.offset.reset",
    "enable.auto.commit",
    "auto.commit.enable",
    "enable.auto.offset.store",
    "enable.partition.eof",
    "allow.auto.create.topics",
    "plugin.library.paths",
    "sasl.kerberos.kinit.cmd",
    "ssl.engine.location",
    "ssl.providers",
];

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KafkaSpec {
    /// Bootstrap servers, as `HOST:PORT`.
    pub(crate) brokers: Vec<String>,
    /// Names or glob patterns.
    pub(crate) topics: Vec<String>,
    /// Where the first run starts: `earliest` (the default), `latest`, or a time such as `2025-01-31T00:00:00Z`.
    #[serde(default)]
    pub(crate) start: Start,
    /// librdkafka properties.
    #[serde(default)]
    pub(crate) properties: BTreeMap<String, Value>,
    /// The schema registry: a URL, or a mapping that also has credentials.
    #[schemars(with = "Option<Registry>")]
    pub(crate) schema_registry: Option<RegistrySpec>,
}

/// Where the first run starts.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(try_from = "String")]
pub(crate) enum Start {
    #[default]
    Earliest,
    Latest,
    /// Milliseconds since the Unix epoch.
    Time(i64),
}

tidegate_change::written_as!(Start, {
    "anyOf": [{"enum": ["earliest", "latest"]}, {"type": "string", "pattern": "^[0-9]{4}-"}]
});

impl TryFrom<String> for Start {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match text.as_str() {
            "earliest" => Ok(Self::Earliest),
            "latest" => Ok(Self::Latest),
            time => chrono::DateTime::parse_from_rfc3339(time)
                .map(|time| Self::Time(time.timestamp_millis().max(0)))
                .map_err(
                    |_| "start: expected earliest, latest or a time such as 2025-01-31T00:00:00Z",
                ),
        }
    }
}

/// A schema registry: a URL, or a mapping that also has credentials.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
pub(crate) struct RegistrySpec {
    /// An http or https URL without credentials.
    pub(crate) url: String,
    /// The user for basic authentication.
    pub(crate) username: Option<String>,
    /// `env:NAME` or `file:PATH` with the password.
    pub(crate) password: Option<SecretPlace>,
    /// `env:NAME` or `file:PATH` with a bearer token.
    pub(crate) token: Option<SecretPlace>,
    /// CA certificate (PEM) used to verify the registry.
    pub(crate) ca_certificate: Option<String>,
}

/// The two forms of `schema_registry`.
#[derive(JsonSchema)]
#[schemars(untagged)]
#[expect(dead_code, reason = "`RegistrySpec` parses both forms")]
enum Registry {
    Url(String),
    Mapping(RegistrySpec),
}

impl<'de> Deserialize<'de> for RegistrySpec {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = match Value::deserialize(deserializer)? {
            Value::String(url) => serde_json::json!({ "url": url }),
            mapping => mapping,
        };
        Self::deserialize(value).map_err(serde::de::Error::custom)
    }
}

impl RegistrySpec {
    pub(crate) fn base_url(&self) -> Result<Url> {
        let is_plain = |url: &Url| {
            matches!(url.scheme(), "http" | "https")
                && url.username().is_empty()
                && url.password().is_none()
                && url.query().is_none()
        };
        Url::parse(&self.url).ok().filter(is_plain).ok_or_else(|| {
            invalid("schema_registry: expected an http or https URL without credentials or a query")
                .with_hint(
                    "for credentials, write {url: URL, username: NAME, password: env:VARIABLE}",
                )
        })
    }
}

impl KafkaSpec {
    pub(crate) fn validate(&self) -> Result<()> {
        if self.brokers.is_empty() || self.topics.is_empty() {
            return Err(invalid(
                "source.kafka: expected at least one broker and one topic",
            ));
        }
        if self.brokers.iter().any(|broker| broker.contains('@')) {
            return Err(invalid(
                "source.kafka.brokers: expected HOST:PORT without credentials",
            ));
        }
        for topic in &self.topics {
            pattern(topic)?;
        }
        for (name, value) in &self.properties {
            if RESERVED.contains(&name.trim_start_matches("topic.")) {
                return Err(
                    invalid(format!("Kafka property {name} cannot be set")).with_hint(
                        "remove it; `brokers` and `start` choose the cluster and the first offsets",
                    ),
                );
            }
            let is_reference = value
                .as_str()
                .is_some_and(|text| SecretPlace::parse(text).is_ok());
            if is_secret(name) && !is_reference {
                return Err(invalid(format!(
                    "Kafka property {name}: expected env:NAME or file:PATH"
                ))
                .with_hint("secrets must not be written in a pipeline file"));
            }
            check_property(name, (!is_reference).then_some(value))?;
        }
        self.schema_registry
            .iter()
            .try_for_each(|registry| registry.base_url().map(drop))
    }
}

/// The value of a property, as librdkafka takes it.
pub(crate) fn text_of(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

/// Checks a property's name, and its value unless that is a reference.
fn check_property(name: &str, value: Option<&Value>) -> Result<()> {
    match ClientConfig::new()
        .set(name, value.map(text_of).unwrap_or_default())
        .create_native_config()
    {
        Err(KafkaError::ClientConfig(RDKafkaConfRes::RD_KAFKA_CONF_UNKNOWN, ..)) => {
            Err(invalid(format!("unknown Kafka property {name}"))
                .with_hint("use librdkafka's property names"))
        }
        Err(KafkaError::ClientConfig(_, reason, ..)) if value.is_some() => {
            Err(invalid(format!("Kafka property {name}: {reason}")))
        }
        _ => Ok(()),
    }
}
