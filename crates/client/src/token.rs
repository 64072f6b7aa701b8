//! The bearer token that a client sends with each call.

use std::fmt;
use std::path::PathBuf;

use tidegate_change::{Code, Error, Result};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

/// A connection that adds the token to its requests.
pub(crate) type Channel = InterceptedService<tonic::transport::Channel, Authorization>;

/// A static token or a JWT.
#[derive(Clone)]
pub enum Token {
    /// The token itself.
    Value(String),
    /// A file that holds it. It is read for each call, so the token can be rotated.
    File(PathBuf),
}

impl Token {
    /// `TIDEGATE_TOKEN_FILE`, or else `TIDEGATE_TOKEN`.
    #[must_use]
    pub fn from_environment() -> Option<Self> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let file = variable("TIDEGATE_TOKEN_FILE").map(|path| Self::File(path.into()));
        file.or_else(|| variable("TIDEGATE_TOKEN").map(Self::Value))
    }

    fn header(&self) -> Result<AsciiMetadataValue> {
        let token = match self {
            Self::Value(token) => token.clone(),
            // The path is not shown, because it may be a token passed by mistake.
            Self::File(path) => {
                std::fs::read_to_string(path).map_err(|e| Error::io("token file", e))?
            }
        };
        let mut header =
            AsciiMetadataValue::try_from(format!("Bearer {}", token.trim())).map_err(|e| {
                Error::new(
                    Code::InvalidArgument,
                    "invalid token: expected one line of text",
                )
                .with_source(e)
            })?;
        header.set_sensitive(true);
        Ok(header)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").finish_non_exhaustive()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Authorization {
    header: Option<AsciiMetadataValue>,
    /// On a retry: the time since the first attempt.
    retry_ms: Option<u64>,
}

impl Authorization {
    pub(crate) fn of(token: Option<&Token>, retry_ms: Option<u64>) -> Result<Self> {
        Ok(Self {
            header: token.map(Token::header).transpose()?,
            retry_ms,
        })
    }
}

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(ms) = self.retry_ms {
            request
                .metadata_mut()
                .insert(tidegate_rpc::job::RETRY_HEADER, ms.into());
        }
        if let Some(header) = &self.header {
            request
                .metadata_mut()
                .insert("authorization", header.clone());
        }
        Ok(request)
    }
}
