//! Connection URLs, in libpq's syntax.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use tidegate_change::{Code, Error, Result};
use url::Url;

/// How much of TLS is required, in rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SslMode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// Where and how to connect. Neither `Display` nor `Debug` shows the password.
#[derive(Clone)]
pub struct Address {
    /// A host name, an IP address, or the directory of a Unix socket.
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) user: String,
    pub(super) password: Option<String>,
    pub(super) database: String,
    pub(super) application: String,
    pub(super) options: Option<String>,
    pub(super) timeout: Duration,
    pub(super) ssl_mode: SslMode,
    pub(super) root_certificate: Option<PathBuf>,
    pub(super) certificate: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) binds_channel: bool,
    /// The URL without its password.
    public: String,
}

/// No message quotes the URL, any part of which may be a misplaced password.
fn invalid(what: &str) -> Error {
    Error::new(Code::InvalidSpec, format!("invalid database URL: {what}")).with_hint(
        "write postgres://USER@HOST:PORT/DATABASE, with special characters percent-encoded",
    )
}

fn decoded(text: &str) -> Result<String> {
    let text = percent_decode_str(text).decode_utf8();
    Ok(text.map_err(|_| invalid("expected UTF-8"))?.into_owned())
}

impl Address {
    /// Parses a `postgres://` or `postgresql://` URL.
    ///
    /// # Errors
    /// `INVALID_SPEC`, or `UNSUPPORTED` for a MySQL URL.
    pub fn parse(text: &str) -> Result<Self> {
        match text.split_once("://").map(|(scheme, _)| scheme) {
            Some("postgres" | "postgresql") => {}
            Some("mysql" | "mariadb") => return Err(Self::mysql_refusal()),
            _ => return Err(invalid("expected the scheme postgres or postgresql")),
        }
        let mut url = Url::parse(text).map_err(|e| invalid(&e.to_string()))?;
        if url.fragment().is_some() || url.path().contains('@') {
            return Err(invalid("found an unencoded #, / or @"));
        }
        let host = url.host_str().unwrap_or("localhost");
        let mut address = Self {
            host: decoded(host.trim_matches(['[', ']']))?,
            port: url.port().unwrap_or(5432),
            user: decoded(url.username())?,
            password: url.password().map(decoded).transpose()?,
            database: decoded(url.path().trim_start_matches('/'))?,
            application: "tidegate".to_owned(),
            options: None,
            timeout: Duration::from_secs(30),
            ssl_mode: SslMode::Prefer,
            root_certificate: None,
            certificate: None,
            key: None,
            binds_channel: false,
            public: String::new(),
        };
        let query = url.query().unwrap_or_default().to_owned();
        let mut shown = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            address.set(name, decoded(value)?)?;
            shown.extend((name != "password").then_some(pair));
        }
        if address.user.is_empty() {
            let user = std::env::var("PGUSER").or_else(|_| std::env::var("USER"));
            address.user = user.map_err(|_| invalid("expected a user name"))?;
        }
        if address.database.is_empty() {
            address.database.clone_from(&address.user);
        }
        if url.password().is_some() {
            url.set_password(None)
                .map_err(|()| invalid("expected a host"))?;
        }
        url.set_query((!shown.is_empty()).then(|| shown.join("&")).as_deref());
        address.public = url.into();
        Ok(address)
    }

    fn set(&mut self, name: &str, value: String) -> Result<()> {
        let number = || value.parse::<u16>();
        let number = || number().map_err(|_| invalid(&format!("{name}: expected a number")));
        match (name, value.as_str()) {
            ("host", _) => self.host = value,
            ("port", _) => self.port = number()?,
            ("user", _) => self.user = value,
            ("password", _) => self.password = Some(value),
            ("dbname", _) => self.database = value,
            ("application_name", _) => self.application = value,
            ("options", _) => self.options = Some(value),
            ("connect_timeout", "0") | ("channel_binding", "disable" | "prefer") => {}
            ("connect_timeout", _) => self.timeout = Duration::from_secs(number()?.into()),
            ("channel_binding", "require") => self.binds_channel = true,
            ("sslmode", "disable") => self.ssl_mode = SslMode::Disable,
            ("sslmode", "allow" | "prefer") => self.ssl_mode = SslMode::Prefer,
            ("sslmode", "require") => self.ssl_mode = SslMode::Require,
            ("sslmode", "verify-ca") => self.ssl_mode = SslMode::VerifyCa,
            ("sslmode", "verify-full") => self.ssl_mode = SslMode::VerifyFull,
            ("sslrootcert", "system") => self.ssl_mode = SslMode::VerifyFull,
            ("sslrootcert", _) => self.root_certificate = Some(value.into()),
            ("sslcert", _) => self.certificate = Some(value.into()),
            ("sslkey", _) => self.key = Some(value.into()),
            ("sslmode" | "channel_binding", _) => {
                return Err(invalid(&format!("{name}: unknown value")));
            }
            _ => {
                return Err(invalid("unknown parameter").with_hint(
                    "use sslmode, sslrootcert, sslcert, sslkey, channel_binding, connect_timeout, \
                     application_name, options, host, port, user or dbname",
                ));
            }
        }
        Ok(())
    }

    /// The error for a MySQL or MariaDB source.
    #[must_use]
    pub fn mysql_refusal() -> Error {
        Error::new(
            Code::Unsupported,
            "MySQL and MariaDB cannot be mirrored directly",
        )
        .with_hint(
            "capture them with Debezium, Maxwell or Canal, and read the events with a pipeline",
        )
    }

    /// The password, if there is one.
    #[must_use]
    pub fn password(&self) -> Option<&str> {
        self.password.as_deref()
    }

    /// Replaces the password.
    #[must_use]
    pub fn with_password(mut self, password: String) -> Self {
        self.password = Some(password);
        self
    }

    /// The name of the database.
    #[must_use]
    pub fn database(&self) -> &str {
        &self.database
    }

    /// The URL without its password.
    #[must_use]
    pub fn public_url(&self) -> &str {
        &self.public
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}/{}", self.host, self.port, self.database)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.public)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_decoded_and_never_shown() {
        for url in [
            "postgres://me:ses%40me@db:6432/shop?sslmode=require",
            "postgres://me@db:6432/shop?password=ses%40me&sslmode=require",
        ] {
            let address = Address::parse(url).unwrap();
            assert_eq!(address.password(), Some("ses@me"));
            assert_eq!(
                format!("{address} {address:?}"),
                "db:6432/shop postgres://me@db:6432/shop?sslmode=require"
            );
        }
    }

    #[test]
    fn an_invalid_url_is_not_quoted() {
        for url in [
            "postgres://me:sesame/x@db/shop",
            "postgres://me:12/sesame@db/shop",
            "postgres://me:12#sesame@db/shop",
            "postgres://me:12?sesame@db/shop",
            "postgres://me@db/shop?sslmode=sesame",
            "host=db password=sesame",
            "mysql://me:sesame@db/shop",
        ] {
            let error = Address::parse(url).unwrap_err();
            assert!(!format!("{error:?}").contains("sesame"), "{error:?}");
        }
    }
}
