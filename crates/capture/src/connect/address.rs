//! Where and how to connect, according to a URL and the environment.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use tidegate_change::Result;
use tokio::sync::watch;

use super::defaults::{self, Environment, is_present};
use super::tls::SslMode;
use super::url::{Parameters, Url, invalid};

const TIMEOUT_SECONDS: u64 = 30;
/// How long a run that ends waits for its abandoned queries to be cancelled.
const CLOSING_MAX: Duration = Duration::from_secs(5);

/// The parameters that have one of a few values.
const CHOICES: [(&str, &str); 5] = [
    ("channel_binding", "disable prefer require"),
    ("gssencmode", "disable prefer require"),
    ("sslcertmode", "disable allow require"),
    ("sslnegotiation", "postgres direct"),
    (
        "target_session_attrs",
        "any read-write read-only primary standby prefer-standby",
    ),
];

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

/// One of the servers in a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// A host name or an IP address; or the path of a Unix socket, which for PostgreSQL is its directory.
    pub name: String,
    /// What to connect to, which is the name unless `hostaddr` is set.
    pub(super) target: String,
    /// The TCP port.
    pub port: u16,
}

impl Host {
    /// Whether it is a Unix socket, which never has TLS.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.target.starts_with('/')
    }
}

/// A user and a password.
pub struct Login {
    /// The role or account.
    pub user: String,
    /// None if there is none.
    pub password: Option<String>,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.user)
    }
}

/// Supplies the login for each connection, because passwords are rotated and tokens expire.
#[async_trait]
pub trait Secrets: Send + Sync {
    /// The current login.
    async fn read(&self, address: &Address, host: &Host) -> Result<Login>;
}

/// Where and how to connect. Neither `Display` nor `Debug` shows a secret.
#[derive(Clone)]
pub struct Address {
    /// The kind of database.
    pub dialect: Dialect,
    /// The limit on connecting to one host.
    pub timeout: Duration,
    /// How much of TLS is required.
    pub ssl_mode: SslMode,
    url: Arc<Url>,
    /// Those of the URL, and the defaults from the environment.
    parameters: Arc<Parameters>,
    hosts: Vec<Host>,
    home: Option<PathBuf>,
    secrets: Option<Arc<dyn Secrets>>,
    /// The host of the first connection, which clones share.
    chosen: Arc<OnceLock<Host>>,
    /// Has a receiver for each session that may need to be cancelled.
    sessions: watch::Sender<()>,
}

impl Address {
    /// Parses a `postgres://`, `postgresql://`, `mysql://` or `mariadb://` URL, with defaults from the environment.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    pub fn parse(text: &str) -> Result<Self> {
        Self::parse_in(text, &|name| {
            std::env::var(name).ok().filter(|value| !value.is_empty())
        })
    }

    fn parse_in(text: &str, environment: Environment<'_>) -> Result<Self> {
        let url = Url::parse(text)?;
        let (dialect, mut parameters) = (url.dialect, url.parameters.clone());
        defaults::complete(dialect, &mut parameters, environment)?;
        let mut address = Self {
            dialect,
            timeout: Duration::ZERO,
            ssl_mode: SslMode::Prefer,
            url: Arc::new(url),
            parameters: Arc::new(parameters),
            hosts: Vec::new(),
            home: environment("HOME").map(PathBuf::from),
            secrets: None,
            chosen: Arc::default(),
            sessions: watch::Sender::new(()),
        };
        if address.user().is_empty() {
            return Err(invalid("expected a user name"));
        }
        for (name, choices) in CHOICES {
            if address
                .get(name)
                .is_some_and(|value| choices.split(' ').all(|own| own != value))
            {
                return Err(invalid(&format!(
                    "{name}: expected one of {}",
                    choices.replace(' ', ", ")
                )));
            }
        }
        let seconds = address
            .number("connect_timeout")?
            .filter(|seconds| *seconds > 0);
        address.timeout = Duration::from_secs(seconds.unwrap_or(TIMEOUT_SECONDS));
        (address.hosts, address.ssl_mode) = (address.listed_hosts()?, SslMode::of(&address)?);
        Ok(address)
    }

    fn listed_hosts(&self) -> Result<Vec<Host>> {
        let list = |name| Vec::from_iter(self.get(name).unwrap_or_default().split(','));
        let (names, targets, ports) = (list("host"), list("hostaddr"), list("port"));
        let count = names.len().max(targets.len());
        if self.dialect == Dialect::Mysql && count > 1 {
            return Err(invalid("expected one host"));
        } else if [&names, &targets, &ports]
            .iter()
            .any(|own| ![1, count].contains(&own.len()))
        {
            return Err(invalid("expected equally many hosts and ports"));
        }
        let host = |index: usize| {
            let [name, target, port] = [&names, &targets, &ports].map(|own| {
                own.get(index)
                    .or_else(|| own.first())
                    .copied()
                    .filter(|text| !text.is_empty())
            });
            let port = match (port, self.dialect) {
                (Some(port), _) => port
                    .parse()
                    .map_err(|_| invalid("port: expected a number"))?,
                (None, Dialect::Postgres) => 5432,
                (None, Dialect::Mysql) => 3306,
            };
            Ok(Host {
                name: name.or(target).unwrap_or("localhost").to_owned(),
                target: target.or(name).unwrap_or("localhost").to_owned(),
                port,
            })
        };
        (0..count).map(host).collect()
    }

    /// The value of a parameter, by libpq's name for it, unless it is empty.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.parameters
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Whether a switch is on.
    #[must_use]
    pub fn is_on(&self, name: &str) -> bool {
        let value = self.get(name).unwrap_or_default().to_lowercase();
        matches!(value.as_str(), "1" | "true" | "on" | "y" | "yes")
    }

    /// As in libpq, a negative number means the same as zero.
    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        let parse = |text: &str| match text.parse::<i32>() {
            Ok(..0) => "0".parse(),
            _ => text.parse(),
        };
        let number = self.get(name).map(parse).transpose();
        number.map_err(|_| invalid(&format!("{name}: expected a number")))
    }

    pub(super) fn is_in_url(&self, name: &str) -> bool {
        self.url.parameters.contains_key(name)
    }

    /// The file that a parameter names, or else `default` in the home directory. Unless the URL names it, it must exist.
    pub(super) fn file(&self, name: &str, default: Option<&str>) -> Option<PathBuf> {
        let default = || Some(self.home.as_ref()?.join(default?));
        let path = self.get(name).map(PathBuf::from).or_else(default);
        path.filter(|path| self.is_in_url(name) || is_present(path))
    }

    /// The hosts to try, in order. After [`Self::choose`] it is that one, so that a copy and the stream read one server.
    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        self.chosen.get().map_or(&self.hosts, std::slice::from_ref)
    }

    /// Notes that a host has accepted a connection.
    pub fn choose(&self, host: &Host) {
        self.chosen.get_or_init(|| host.clone());
    }

    /// A copy that may choose another host.
    #[must_use]
    pub fn unpinned(&self) -> Self {
        Self {
            chosen: Arc::default(),
            sessions: watch::Sender::new(()),
            ..self.clone()
        }
    }

    /// The role or account.
    #[must_use]
    pub fn user(&self) -> &str {
        self.get("user").unwrap_or_default()
    }

    /// The name of the database. For MySQL it may be empty.
    #[must_use]
    pub fn database(&self) -> &str {
        match (self.get("dbname"), self.dialect) {
            (Some(name), _) => name,
            (None, Dialect::Postgres) => self.user(),
            (None, Dialect::Mysql) => "",
        }
    }

    /// Takes each login from elsewhere.
    #[must_use]
    pub fn with_secrets(mut self, secrets: Arc<dyn Secrets>) -> Self {
        self.secrets = Some(secrets);
        self
    }

    /// The login for a new connection.
    ///
    /// # Errors
    /// Those of reading a secret.
    pub async fn login(&self, host: &Host) -> Result<Login> {
        if let Some(secrets) = &self.secrets {
            return secrets.read(self, host).await;
        }
        let (user, mut password) = (
            self.user().to_owned(),
            self.get("password").map(str::to_owned),
        );
        let file = self.file("passfile", Some(".pgpass"));
        if let Some(path) = file.filter(|_| password.is_none() && self.dialect == Dialect::Postgres)
        {
            let name = if host.is_local() {
                "localhost"
            } else {
                &host.name
            };
            password = defaults::stored_password(
                &path,
                [name, &host.port.to_string(), self.database(), &user],
            )?;
        }
        Ok(Login { user, password })
    }

    /// A token that [`Self::wait_for_sessions`] waits for.
    #[must_use]
    pub fn begin_session(&self) -> watch::Receiver<()> {
        self.sessions.subscribe()
    }

    /// Waits a few seconds at most, until the queries that were abandoned have been cancelled.
    pub async fn wait_for_sessions(&self) {
        tokio::select! {
            () = self.sessions.closed() => {}
            () = super::sleep(CLOSING_MAX) => {}
        }
    }

    /// Whether the URL has a password or a passphrase.
    #[must_use]
    pub fn has_secret(&self) -> bool {
        self.url.has_secret()
    }

    /// The URL without its secrets.
    #[must_use]
    pub fn public_url(&self) -> &str {
        &self.url.public
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts = self
            .hosts()
            .iter()
            .map(|host| format!("{}:{}", host.name, host.port));
        write!(f, "{}/{}", Vec::from_iter(hosts).join(","), self.database())
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.public_url())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<Address> {
        Address::parse_in(url, &|_| None)
    }

    #[test]
    fn the_password_is_decoded_and_never_shown() {
        for (url, password) in [
            (
                "postgres://me:ses%40me@db:6432/shop?sslmode=require",
                "ses@me",
            ),
            (
                "postgres://me:s?e#s@me@db:6432/shop?sslmode=require",
                "s?e#s@me",
            ),
            (
                "postgres://me@db:6432/shop?password=ses%40me&sslmode=require&sslpassword=x",
                "ses@me",
            ),
        ] {
            let address = parse(url).unwrap();
            assert_eq!(address.get("password"), Some(password));
            assert_eq!(
                format!("{address} {address:?}"),
                "db:6432/shop postgres://me@db:6432/shop?sslmode=require"
            );
        }
    }

    #[test]
    fn hosts_are_listed_as_in_libpq() {
        for (url, expected) in [
            ("postgres://me@a:1,[::1],c:3/shop", "a:1,::1:5432,c:3/shop"),
            (
                "postgres://me:p@/shop?host=/run/a,b&port=7",
                "/run/a:7,b:7/shop",
            ),
            (
                "postgres://%2Frun?user=me@example.com",
                "/run:5432/me@example.com",
            ),
            ("mariadb://me@db", "db:3306/"),
        ] {
            assert_eq!(parse(url).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn values_that_libpq_accepts_are_accepted() {
        let url = "postgres://me@db/shop?connect_timeout=-1&replication=false&sslkeylogfile=keys";
        assert_eq!(parse(url).unwrap().timeout.as_secs(), TIMEOUT_SECONDS);
        assert!(parse("postgres://me@db/shop?connect_timeout=-x").is_err());
    }

    #[test]
    fn an_invalid_url_is_not_quoted() {
        for url in [
            "postgres://me:sesame/x@db/shop",
            "postgres://me:12/sesame@db/shop",
            "postgres://me:12?sesame=@db/shop",
            "postgres://me@db/shop?sslmode=sesame",
            "host=db password=sesame",
        ] {
            let error = parse(url).unwrap_err();
            assert!(!format!("{error:?}").contains("sesame"), "{error:?}");
        }
    }
}
