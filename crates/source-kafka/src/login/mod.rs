//! Logins with tokens that expire: OAuth's client credentials, and MSK IAM.
//!
//! `properties` finds the login among a client's properties. `oauth` and `msk` issue tokens, and [`Tokens`] shares the
//! current one among a run's connections. A token stays in memory, and no message contains it.

pub(crate) mod http;
mod msk;
mod oauth;
mod properties;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tidegate_change::Result;
use tidegate_change::clock::{Clock, SystemClock};

pub(crate) use msk::MskSigner;
pub(crate) use oauth::{OAuthClient, token_url};
pub(crate) use properties::{Login, Properties};

/// The shortest time between two requests for a token, which protects an endpoint whose tokens expire at once.
const PAUSE_MIN: Duration = Duration::from_millis(250);

/// A bearer token. Its times are in milliseconds since the epoch.
pub(crate) struct Token {
    pub(crate) value: String,
    renew_ms: i64,
    pub(crate) expires_ms: i64,
    /// What to compare with the server's settings if it refuses the token. It has no secret.
    pub(crate) advice: String,
}

impl Token {
    /// How long to wait before asking for the next token. Once a renewal has failed, that is a tenth of the time left.
    pub(crate) fn pause(&self, now_ms: i64) -> Duration {
        let ms = if now_ms < self.renew_ms {
            self.renew_ms - now_ms
        } else {
            (self.expires_ms - now_ms) / 10
        };
        Duration::from_millis(ms.try_into().unwrap_or(0)).max(PAUSE_MIN)
    }
}

/// Where tokens come from.
pub(crate) enum Issuer {
    OAuth(OAuthClient),
    Msk(MskSigner),
}

/// An issuer with its latest token.
pub(crate) struct Tokens {
    issuer: Issuer,
    latest: Mutex<Option<Arc<Token>>>,
}

impl Tokens {
    pub(crate) fn new(issuer: Issuer) -> Self {
        Self {
            issuer,
            latest: Mutex::default(),
        }
    }

    pub(crate) fn latest(&self) -> Option<Arc<Token>> {
        self.latest
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// A valid token. If its renewal fails, the old one is used until it expires.
    pub(crate) async fn valid(&self) -> Result<Arc<Token>> {
        let latest = self.latest();
        if let Some(token) = latest
            .as_ref()
            .filter(|own| SystemClock.now_ms() < own.renew_ms)
        {
            return Ok(Arc::clone(token));
        }
        match (self.renew().await, latest) {
            (Err(error), Some(old)) if SystemClock.now_ms() < old.expires_ms => {
                tracing::warn!(%error, "failed to renew a token that is still valid");
                Ok(old)
            }
            (renewed, _) => renewed,
        }
    }

    /// Discards a token that a server has refused.
    pub(crate) fn forget(&self) {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    async fn renew(&self) -> Result<Arc<Token>> {
        let now_ms = SystemClock.now_ms();
        let token = Arc::new(match &self.issuer {
            Issuer::OAuth(client) => Box::pin(client.request(now_ms)).await?,
            Issuer::Msk(signer) => signer.sign(now_ms).await?,
        });
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&token));
        Ok(token)
    }
}
