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
use tidegate_stream::spec::{invalid, is_bare_login_module, is_secret, pattern};
use url::Url;

use crate::login::{Login, MskSigner, Properties, token_url};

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
    /// Unless it is set, a new table with a key stops if its topic's first records have expired.
    pub(crate) start: Option<Start>,
    /// librdkafka properties. Those of a Java client's OAuth or MSK IAM login work too.
    #[serde(default)]
    pub(crate) properties: BTreeMap<String, Value>,
    /// The schema registry: a URL, or a mapping that also has credentials.
    #[schemars(with = "Option<Registry>")]
    pub(crate) schema_registry: Option<RegistrySpec>,
    /// The region of an MSK cluster. Defaults to the one in the brokers' names, and then to `AWS_REGION`.
    pub(crate) aws_region: Option<String>,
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
    /// An http or https URL without credentials. Required, except with `glue`.
    pub(crate) url: Option<String>,
    /// The user for basic authentication.
    pub(crate) username: Option<String>,
    /// `env:NAME` or `file:PATH` with the password.
    pub(crate) password: Option<SecretPlace>,
    /// `env:NAME` or `file:PATH` with a bearer token.
    pub(crate) token: Option<SecretPlace>,
    /// OAuth's client credentials, for which Tidegate requests tokens.
    pub(crate) oauth: Option<RegistryOAuth>,
    /// CA certificate (PEM), or a directory of them, used to verify the registry and its token endpoint.
    pub(crate) ca_certificate: Option<String>,
    /// Selects the schema registry of AWS Glue, instead of a URL.
    pub(crate) glue: Option<GlueSpec>,
}

/// A registry's login with OAuth.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RegistryOAuth {
    /// The token endpoint.
    pub(crate) token_url: String,
    /// The client's id.
    pub(crate) client_id: String,
    /// `env:NAME` or `file:PATH` with the client's secret.
    pub(crate) client_secret: SecretPlace,
    /// The scope to request.
    pub(crate) scope: Option<String>,
    /// Whether to form-encode the id and secret in the request's header, as Keycloak expects.
    #[serde(default)]
    pub(crate) urlencode: bool,
    /// Confluent Cloud: the id of the registry's cluster.
    pub(crate) logical_cluster: Option<String>,
    /// Confluent Cloud: the id of the identity pool.
    pub(crate) identity_pool_id: Option<String>,
}

/// The schema registry of AWS Glue.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GlueSpec {
    /// Its region. Defaults to `aws_region`, and then to `AWS_REGION`.
    pub(crate) region: Option<String>,
}

/// The two forms of `schema_registry`.
#[derive(JsonSchema)]
#[schemars(untagged)]
#[expect(dead_code, reason = "`RegistrySpec` parses both forms")]
enum Registry {
    Url(String),
    Mapping(Box<RegistrySpec>),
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
    fn validate(&self) -> Result<()> {
        let has_login = self.username.is_some() || self.password.is_some() || self.token.is_some();
        if let Some(glue) = &self.glue {
            if has_login
                || self.oauth.is_some()
                || self.url.is_some()
                || self.ca_certificate.is_some()
            {
                return Err(invalid(
                    "schema_registry: glue cannot be used with other fields",
                ));
            }
            return check_region(glue.region.as_deref());
        }
        if let Some(oauth) = &self.oauth {
            if has_login {
                return Err(invalid(
                    "schema_registry: expected only one of username, token and oauth",
                ));
            }
            check_token_url(&oauth.token_url)?;
        }
        self.base_url().map(drop)
    }

    pub(crate) fn base_url(&self) -> Result<Url> {
        let is_plain = |url: &Url| {
            matches!(url.scheme(), "http" | "https")
                && url.username().is_empty()
                && url.password().is_none()
                && url.query().is_none()
        };
        Url::parse(self.url.as_deref().unwrap_or_default())
            .ok()
            .filter(is_plain)
            .ok_or_else(|| {
                invalid(
                    "schema_registry: expected an http or https URL without credentials or a query",
                )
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
            let text = text_of(value);
            if is_secret(name) && !is_reference(&text) && !is_bare_login_module(name, &text) {
                return Err(invalid(format!(
                    "Kafka property {name}: expected env:NAME or file:PATH"
                ))
                .with_hint("secrets must not be written in a pipeline file"));
            }
        }

        let (properties, login) = self.split_properties()?;
        for (name, value) in &properties {
            check_property(name, (!is_reference(value)).then_some(value))?;
        }
        match login {
            Some(Login::OAuth(oauth)) => check_token_url(&oauth.token_url)?,
            Some(Login::Msk) => drop(MskSigner::region(
                &self.brokers,
                self.aws_region.as_deref(),
            )?),
            None => {}
        }
        check_region(self.aws_region.as_deref())?;
        self.schema_registry
            .iter()
            .try_for_each(RegistrySpec::validate)
    }

    /// The properties for librdkafka, and the login that it cannot do itself. References are not resolved.
    pub(crate) fn split_properties(&self) -> Result<(Properties, Option<Login>)> {
        let texts = self
            .properties
            .iter()
            .map(|(name, value)| (name.clone(), text_of(value)));
        let mut properties = texts.collect();
        let login = Login::take(&mut properties)?;
        Ok((properties, login))
    }

    pub(crate) fn uses_tokens(&self) -> bool {
        let mut registries = self.schema_registry.iter();
        matches!(self.split_properties(), Ok((_, Some(_))))
            || self.aws_region.is_some()
            || registries.any(|registry| registry.oauth.is_some() || registry.glue.is_some())
    }
}

fn is_reference(text: &str) -> bool {
    SecretPlace::parse(text).is_ok()
}

fn check_token_url(text: &str) -> Result<()> {
    if is_reference(text) {
        return Ok(());
    }
    token_url(text).map(drop)
}

/// A region becomes part of a host's name, so other characters could send a signed request elsewhere.
fn check_region(region: Option<&str>) -> Result<()> {
    let is_valid = |text: &str| {
        !text.is_empty()
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    match region.filter(|text| !is_valid(text)) {
        Some(text) => Err(invalid(format!(
            "expected an AWS region such as eu-west-1, found {text:?}"
        ))),
        None => Ok(()),
    }
}

/// The value of a property, as librdkafka takes it.
fn text_of(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

/// Checks a property's name, and its value unless that is a reference.
fn check_property(name: &str, value: Option<&String>) -> Result<()> {
    match ClientConfig::new()
        .set(name, value.cloned().unwrap_or_default())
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
