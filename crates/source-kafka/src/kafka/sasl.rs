//! Keeps a client supplied with a valid token.
//!
//! librdkafka asks for a token through the queue that also has the records. Nothing polls that queue while a pipeline
//! commits, waits or is idle, so a task of each client sets the tokens without being asked.

use std::ffi::CString;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use tidegate_change::Result;
use tidegate_change::clock::{Clock, SystemClock};
use tidegate_stream::host::sleep;
use tidegate_stream::spec::{invalid, resolve};
use tokio::task::JoinHandle;

use super::client::Context;
use super::native;
use crate::login::{Issuer, Login, MskSigner, OAuthClient, Tokens, http, token_url};
use crate::spec::KafkaSpec;

/// The pause after a failure, once the last token has expired.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What all clients of a run log in with.
pub(super) struct TokenLogin {
    pub(super) tokens: Tokens,
    /// SASL extensions: names and values in turn.
    extensions: Vec<CString>,
}

impl TokenLogin {
    /// Gets the first token. A broker would report its absence only as a timeout.
    pub(super) async fn start(login: Login, spec: &KafkaSpec) -> Result<Self> {
        let resolved = |text: &Option<String>| text.as_deref().map(resolve).transpose();
        let mut extensions = Vec::new();
        let issuer = match login {
            Login::Msk => Issuer::Msk(MskSigner::new(&spec.brokers, spec.aws_region.as_deref())?),
            Login::OAuth(mut oauth) => {
                oauth.extensions = resolved(&oauth.extensions)?;
                if let Some(jaas) = resolved(&oauth.jaas)? {
                    oauth.add_jaas(&jaas)?;
                }
                for text in oauth
                    .extension_pairs()?
                    .into_iter()
                    .flat_map(<[String; 2]>::from)
                {
                    let text = CString::new(text);
                    extensions
                        .push(text.map_err(|_| invalid("a SASL extension contains a NUL byte"))?);
                }

                let certificates = match resolved(&oauth.ca_location)? {
                    Some(path) => Some(http::read_certificates(&path)?),
                    None => resolved(&oauth.ca_pem)?.map(String::into_bytes),
                };
                let (id, secret) = oauth.credentials()?;
                Issuer::OAuth(OAuthClient {
                    http: http::client(certificates.as_deref())?,
                    url: token_url(&resolve(&oauth.token_url)?)?,
                    id: id.clone(),
                    secret: secret.clone(),
                    scope: resolved(&oauth.scope)?,
                    encodes_header: oauth.encodes_header,
                })
            }
        };
        let tokens = Tokens::new(issuer);
        tokens.valid().await?;
        Ok(Self { tokens, extensions })
    }
}

/// The task never owns the consumer, because dropping the last reference blocks.
type SharedConsumer = Arc<Mutex<Option<Arc<BaseConsumer<Context>>>>>;

/// Renews the token of one client until it is dropped.
pub(super) struct Renewal {
    consumer: SharedConsumer,
    task: JoinHandle<()>,
}

impl Renewal {
    pub(super) fn start(login: Arc<TokenLogin>, consumer: &Arc<BaseConsumer<Context>>) -> Self {
        let consumer = Arc::new(Mutex::new(Some(Arc::clone(consumer))));
        Self {
            task: tokio::spawn(renew(login, Arc::clone(&consumer))),
            consumer,
        }
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        self.task.abort();
        self.consumer
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
    }
}

async fn renew(login: Arc<TokenLogin>, consumer: SharedConsumer) {
    loop {
        let token = login.tokens.valid().await;
        let pause = token
            .as_ref()
            .map_or(RETRY_PAUSE, |token| token.pause(SystemClock.now_ms()));
        if let Some(consumer) = &*consumer.lock().unwrap_or_else(PoisonError::into_inner) {
            let set =
                token.and_then(|token| native::set_token(consumer, &token, &login.extensions));
            consumer.context().note_login(set.err());
        }
        sleep(pause).await;
    }
}
