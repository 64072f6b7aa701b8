//! A configured librdkafka consumer whose errors never contain secrets.

use std::ops::Deref;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{ClientConfig, ClientContext, TopicPartitionList};
use tidegate_change::{Code, Error, Result};
use tidegate_stream::spec::{invalid, is_secret, resolve};

use super::sasl::{Renewal, TokenLogin};
use crate::spec::KafkaSpec;

/// How long dropping a client waits for it to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// What librdkafka allocates for a queued record besides its value, about.
const QUEUED_RECORD_BYTES: usize = 400;
/// Properties that librdkafka checks against each other.
const FETCH_SIZES: [&str; 5] = [
    "fetch.max.bytes",
    "message.max.bytes",
    "receive.message.max.bytes",
    "max.partition.fetch.bytes",
    "fetch.message.max.bytes",
];

/// Where the OpenSSL that a release includes looks for CA certificates. Linux distributions keep theirs elsewhere.
const OPENSSL_DIRECTORY: &str = "/usr/local/ssl";
const CA_VARIABLES: [&str; 2] = ["SSL_CERT_FILE", "SSL_CERT_DIR"];

/// Makes librdkafka search the system's usual CA locations, unless the user has chosen CA certificates.
fn default_to_system_cas(
    config: &mut ClientConfig,
    is_variable_set: impl Fn(&str) -> bool,
    openssl_directory: &Path,
) {
    let is_chosen = config
        .config_map()
        .keys()
        .any(|name| name.starts_with("ssl.ca."))
        || CA_VARIABLES.into_iter().any(is_variable_set)
        || openssl_directory.join("cert.pem").is_file()
        || openssl_directory
            .join("certs")
            .read_dir()
            .is_ok_and(|mut files| files.next().is_some());
    if !is_chosen {
        config.set("ssl.ca.location", "probe");
    }
}

/// Client settings, with references resolved.
#[derive(Clone)]
pub(super) struct Settings {
    config: ClientConfig,
    secrets: Vec<String>,
    login: Option<Arc<TokenLogin>>,
}

impl Settings {
    pub(super) async fn new(pipeline: &str, spec: &KafkaSpec) -> Result<Self> {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", spec.brokers.join(","))
            .set("client.id", "tidegate")
            .set("group.id", format!("tidegate-{pipeline}"))
            .set("isolation.level", "read_committed")
            .set("auto.offset.reset", "error")
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("fetch.queue.backoff.ms", "10")
            .set("fetch.wait.max.ms", "100")
            .set("socket.keepalive.enable", "true");
        let mut secrets = Vec::new();
        let (properties, login) = spec.split_properties()?;
        for (name, value) in &properties {
            let value = resolve(value).map_err(|e| e.context(format!("Kafka property {name}")))?;
            if is_secret(name) {
                secrets.push(value.clone());
            }
            config.set(name, value);
        }
        let is_variable_set =
            |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        default_to_system_cas(&mut config, is_variable_set, Path::new(OPENSSL_DIRECTORY));
        let login = match login {
            Some(login) => Some(Arc::new(Box::pin(TokenLogin::start(login, spec)).await?)),
            None => None,
        };
        Ok(Self {
            config,
            secrets,
            login,
        })
    }

    /// The settings of a reader that may hold so many bytes of fetched records, unless the user chose sizes.
    pub(super) fn prefetching(&self, bytes: usize) -> Self {
        let mut settings = self.clone();
        let is_set = |name: &&str| self.config.get(name).is_some();
        let mut set = |name: &str, value: usize| {
            if !is_set(&name) {
                settings.config.set(name, value.to_string());
            }
        };
        // The limit counts only values, and is checked before a fetch.
        set("queued.max.messages.kbytes", (bytes >> 11).max(1));
        set(
            "queued.min.messages",
            (bytes / 4 / QUEUED_RECORD_BYTES).max(1),
        );
        if !FETCH_SIZES.iter().any(is_set) {
            // A fetch grows when it is decompressed. A broker returns one record batch even if it is larger.
            let fetch = (bytes / 4).max(16 << 10);
            set("fetch.max.bytes", fetch);
            set("message.max.bytes", fetch.min(1_000_000));
        }
        settings
    }

    pub(super) fn connect(&self) -> Result<Client> {
        let context = Context {
            secrets: self.secrets.clone(),
            login: self.login.clone(),
            last_error: Mutex::default(),
            login_error: Mutex::default(),
        };
        let consumer = self
            .config
            .create_with_context(context)
            .map_err(|error| match error {
                KafkaError::ClientConfig(_, _, name, _) => {
                    invalid(format!("Kafka property {name}: invalid value"))
                }
                other => invalid(format!(
                    "invalid Kafka properties: {}",
                    redact(&other.to_string(), &self.secrets)
                )),
            })?;
        let consumer = Arc::new(consumer);
        Ok(Client {
            _renewal: self
                .login
                .clone()
                .map(|login| Renewal::start(login, &consumer)),
            _closer: Closer(Some(Arc::clone(&consumer))),
            consumer,
        })
    }
}

/// An error that affects only one topic.
pub(super) fn topic_error(action: &str, code: RDKafkaErrorCode) -> Error {
    let message = format!("Kafka: failed to {action}: {code}");
    match code {
        RDKafkaErrorCode::TopicAuthorizationFailed => Error::new(Code::PermissionDenied, message)
            .with_hint(
                "grant Read and Describe on the topic, or exclude it from source.kafka.topics",
            ),
        _ => Error::new(Code::Unavailable, message)
            .with_hint("check the topic's leaders and replicas; it is retried"),
    }
}

fn redact(text: &str, secrets: &[String]) -> String {
    secrets
        .iter()
        .fold(text.to_owned(), |text, secret| text.replace(secret, "***"))
}

pub(super) struct Context {
    secrets: Vec<String>,
    login: Option<Arc<TokenLogin>>,
    /// Why the last connection failed. Requests themselves only report a timeout.
    last_error: Mutex<Option<String>>,
    /// Why the client has no valid token.
    login_error: Mutex<Option<Error>>,
}

impl Context {
    pub(super) fn note_login(&self, error: Option<Error>) {
        *self
            .login_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = error;
    }

    /// A broker's error can quote the token that it has refused.
    fn redact(&self, text: &str) -> String {
        let text = redact(text, &self.secrets);
        match self.login.as_ref().and_then(|login| login.tokens.latest()) {
            Some(token) => text.replace(&token.value, "***"),
            None => text,
        }
    }
}

impl ClientContext for Context {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!(facility, "{}", self.redact(message));
    }

    fn error(&self, error: KafkaError, reason: &str) {
        if error.rdkafka_error_code() != Some(RDKafkaErrorCode::AllBrokersDown) {
            *self
                .last_error
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = Some(self.redact(reason));
        }
    }
}

impl ConsumerContext for Context {
    fn commit_callback(&self, result: KafkaResult<()>, _: &TopicPartitionList) {
        if let Err(error) = result {
            tracing::warn!(%error, "failed to mirror offsets to the consumer group");
        }
    }
}

pub(super) struct Client {
    consumer: Arc<BaseConsumer<Context>>,
    _renewal: Option<Renewal>,
    /// Declared last, so that it holds the last reference.
    _closer: Closer,
}

/// Closes a consumer on another thread, because closing blocks while brokers are unreachable.
struct Closer(Option<Arc<BaseConsumer<Context>>>);

impl Drop for Closer {
    fn drop(&mut self) {
        let (open, closed) = mpsc::channel::<()>();
        let owned = (self.0.take(), open);
        std::thread::spawn(move || drop(owned));
        if closed.recv_timeout(CLOSE_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
            tracing::debug!("a Kafka client is still closing");
        }
    }
}

impl Deref for Client {
    type Target = BaseConsumer<Context>;

    fn deref(&self) -> &Self::Target {
        &self.consumer
    }
}

impl Client {
    /// An error with the last connection failure as its cause. The client must not be read afterwards.
    pub(super) fn failed(&self, action: &str, error: impl std::fmt::Display) -> Error {
        // Connection errors reach the context only through polling.
        while let Some(Err(_)) = self.poll(Duration::from_millis(10)) {}
        self.described(action, error)
    }

    /// An error with the last connection failure that was polled as its cause.
    pub(super) fn described(&self, action: &str, error: impl std::fmt::Display) -> Error {
        let context = self.context();
        if let Some(error) = context
            .login_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
        {
            return error.context(format!("Kafka: failed to {action}"));
        }
        let error = Error::new(
            Code::Unavailable,
            format!("Kafka: failed to {action}: {error}"),
        )
        .with_hint("check source.kafka.brokers, and the TLS and SASL properties");
        let Some(cause) = context
            .last_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
        else {
            return error;
        };
        match context
            .login
            .as_ref()
            .and_then(|login| login.tokens.latest())
        {
            Some(token) if cause.contains("SASL") => {
                error.with_hint(&token.advice).with_source(cause)
            }
            _ => error.with_source(cause),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// librdkafka's CONFIGURATION.md defines `probe`, and openssl-env(7) the variables.
    #[test]
    fn system_cas_are_the_default_and_never_replace_chosen_ones() {
        for (property, variable, file, expected) in [
            ("ssl.key.pem", "HOME", "openssl.cnf", Some("probe")),
            ("ssl.ca.location", "HOME", "openssl.cnf", Some("chosen")),
            ("ssl.ca.pem", "HOME", "openssl.cnf", None),
            ("ssl.key.pem", "SSL_CERT_FILE", "openssl.cnf", None),
            ("ssl.key.pem", "SSL_CERT_DIR", "openssl.cnf", None),
            ("ssl.key.pem", "HOME", "cert.pem", None),
            ("ssl.key.pem", "HOME", "certs/4042bcee.0", None),
        ] {
            let directory = tempfile::tempdir().unwrap();
            std::fs::create_dir(directory.path().join("certs")).unwrap();
            std::fs::write(directory.path().join(file), "").unwrap();
            let mut config = ClientConfig::new();
            config.set(property, "chosen");
            default_to_system_cas(&mut config, |name| name == variable, directory.path());
            assert_eq!(
                config.get("ssl.ca.location"),
                expected,
                "{property} {variable} {file}"
            );
        }
    }
}
