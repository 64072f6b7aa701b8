//! Connection URLs. Their parameters are those of libpq; MySQL's names for them work too.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use tidegate_change::{Code, Error, Result};
use url::Url;

/// The kind of database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// PostgreSQL.
    Postgres,
    /// MySQL.
    Mysql,
}

impl Dialect {
    /// Its URL scheme, and its field in a pipeline's `source`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Mysql => "mysql",
        }
    }

    /// The environment variable in which its clients look for a password.
    #[must_use]
    pub fn password_variable(self) -> &'static str {
        match self {
            Self::Postgres => "PGPASSWORD",
            Self::Mysql => "MYSQL_PWD",
        }
    }
}

impl fmt::Display for Dialect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Postgres => "PostgreSQL",
            Self::Mysql => "MySQL",
        })
    }
}

/// How much of TLS is required, in rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SslMode {
    /// No TLS.
    Disable,
    /// TLS if the server offers it.
    Prefer,
    /// TLS, with any certificate.
    Require,
    /// TLS, with a certificate from a trusted CA.
    VerifyCa,
    /// TLS, with a certificate from a trusted CA that names the host.
    VerifyFull,
}

/// Where and how to connect. Neither `Display` nor `Debug` shows the password.
#[derive(Clone)]
pub struct Address {
    /// The kind of database.
    pub dialect: Dialect,
    /// A host name or an IP address; or the path of a Unix socket, which for PostgreSQL is its directory.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// The role or account.
    pub user: String,
    password: Option<String>,
    database: String,
    /// PostgreSQL's `application_name`.
    pub application: String,
    /// PostgreSQL's command-line options.
    pub options: Option<String>,
    /// The limit on connecting.
    pub timeout: Duration,
    /// How much of TLS is required.
    pub ssl_mode: SslMode,
    pub(super) root_certificate: Option<PathBuf>,
    pub(super) certificate: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    /// Whether SCRAM must be bound to the TLS connection.
    pub binds_channel: bool,
    /// The URL without its password.
    public: String,
}

/// No message quotes the URL, any part of which may be a misplaced password.
fn invalid(what: &str) -> Error {
    Error::new(Code::InvalidSpec, format!("invalid database URL: {what}")).with_hint(
        "write postgres://USER@HOST:PORT/DATABASE or mysql://USER@HOST:PORT/DATABASE, with special characters percent-encoded",
    )
}

fn decoded(text: &str) -> Result<String> {
    let text = percent_decode_str(text).decode_utf8();
    Ok(text.map_err(|_| invalid("expected UTF-8"))?.into_owned())
}

impl Address {
    /// Parses a `postgres://`, `postgresql://` or `mysql://` URL.
    ///
    /// # Errors
    /// `INVALID_SPEC`, or `UNSUPPORTED` for a MariaDB URL.
    pub fn parse(text: &str) -> Result<Self> {
        let (dialect, port) = match text.split_once("://").map(|(scheme, _)| scheme) {
            Some("postgres" | "postgresql") => (Dialect::Postgres, 5432),
            Some("mysql") => (Dialect::Mysql, 3306),
            Some("mariadb") => return Err(Self::mariadb_refusal()),
            _ => return Err(invalid("expected the scheme postgres, postgresql or mysql")),
        };
        let mut url = Url::parse(text).map_err(|e| invalid(&e.to_string()))?;
        if url.fragment().is_some() || url.path().contains('@') {
            return Err(invalid("found an unencoded #, / or @"));
        }
        let host = url.host_str().unwrap_or("localhost");
        let mut address = Self {
            dialect,
            host: decoded(host.trim_matches(['[', ']']))?,
            port: url.port().unwrap_or(port),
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
        if address.user.is_empty() && dialect == Dialect::Mysql {
            return Err(invalid("expected a user name"));
        }
        if address.user.is_empty() {
            let user = std::env::var("PGUSER").or_else(|_| std::env::var("USER"));
            address.user = user.map_err(|_| invalid("expected a user name"))?;
        }
        if address.database.is_empty() && dialect == Dialect::Postgres {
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
        let name = match name {
            "ssl-mode" | "ssl_mode" | "sslMode" => "sslmode",
            "ssl-ca" | "ssl_ca" => "sslrootcert",
            "ssl-cert" | "ssl_cert" => "sslcert",
            "ssl-key" | "ssl_key" => "sslkey",
            "socket" => "host",
            "application_name" | "options" | "channel_binding"
                if self.dialect == Dialect::Mysql =>
            {
                return Err(invalid(&format!("{name} applies only to PostgreSQL")));
            }
            _ => name,
        };
        match (name, value.to_lowercase().replace('_', "-").as_str()) {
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
            ("sslmode", "disable" | "disabled") => self.ssl_mode = SslMode::Disable,
            ("sslmode", "allow" | "prefer" | "preferred") => self.ssl_mode = SslMode::Prefer,
            ("sslmode", "require" | "required") => self.ssl_mode = SslMode::Require,
            ("sslmode", "verify-ca") => self.ssl_mode = SslMode::VerifyCa,
            ("sslmode", "verify-full" | "verify-identity") => self.ssl_mode = SslMode::VerifyFull,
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

    /// The error for a MariaDB server, whose binlog differs from MySQL's.
    #[must_use]
    pub fn mariadb_refusal() -> Error {
        Error::new(Code::Unsupported, "MariaDB cannot be mirrored directly").with_hint(
            "capture it with Debezium, Maxwell or Canal, and read the events with a pipeline",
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

    /// The name of the database. For MySQL it may be empty.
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
            "mariadb://me:sesame@db/shop",
        ] {
            let error = Address::parse(url).unwrap_err();
            assert!(!format!("{error:?}").contains("sesame"), "{error:?}");
        }
    }
}
