//! The `source.kafka` section. Secrets appear only as `env:NAME` or `file:PATH` references.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use tidegate_change::Result;
use tidegate_server::config::SecretPlace;
use url::Url;

use super::{PipelineSpec, invalid, pattern};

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
pub(crate) struct KafkaSpec {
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
    #[schemars(with = "Option<super::schema::Registry>")]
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

/// Whether the value of a Kafka property is a secret.
pub(crate) fn is_secret(property: &str) -> bool {
    [
        "password",
        "secret",
        "passphrase",
        "key.pem",
        "jaas.config",
        "oauthbearer.config",
        "user.info",
    ]
    .iter()
    .any(|word| property.contains(word))
}

/// The value of a reference, or the text itself if it is not one.
pub(crate) fn resolve(text: &str) -> Result<String> {
    SecretPlace::parse(text).map_or_else(|_| Ok(text.to_owned()), |place| place.read())
}

impl PipelineSpec {
    /// Whether an invalid record fails a table that has no `on_invalid` of its own.
    pub(crate) fn fails_on_invalid(&self) -> bool {
        let policy = self.defaults.get("on_invalid").and_then(Value::as_str);
        policy.is_none_or(|policy| policy == "fail")
    }
}

impl KafkaSpec {
    pub(super) fn validate(&self) -> Result<()> {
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
            crate::kafka::check_property(name, (!is_reference).then_some(value))?;
        }
        self.schema_registry
            .iter()
            .try_for_each(|registry| registry.base_url().map(drop))
    }
}
