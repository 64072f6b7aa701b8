//! Splits a connection URL into parameters, with the syntax and the names of libpq and of the MySQL client.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use tidegate_change::{Code, Error, Result};

use crate::Dialect;

const COMMON: &str = "host port user password dbname connect_timeout sslmode sslrootcert sslcert sslkey sslpassword \
    sslcrl sslcrldir keepalives keepalives_idle keepalives_interval keepalives_count tcp_user_timeout \
    ssh ssh_key ssh_passphrase ssh_known_hosts aws_iam aws_region";
/// Those from `client_encoding` on have no effect.
const POSTGRES: &str = "hostaddr passfile service require_auth channel_binding options application_name \
    fallback_application_name requiressl sslnegotiation sslcertmode sslsni ssl_min_protocol_version \
    ssl_max_protocol_version requirepeer gssencmode target_session_attrs \
    client_encoding sslcompression load_balance_hosts krbsrvname gsslib gssdelegation min_protocol_version \
    max_protocol_version replication sslkeylogfile";
const MYSQL: &str = "ssl_capath ssl_cipher tls_ciphersuites tls_version get_server_public_key server_public_key_path \
    enable_cleartext_plugin";
const SECRETS: [&str; 3] = ["password", "sslpassword", "ssh_passphrase"];

/// Values by libpq's name for them.
pub(super) type Parameters = BTreeMap<&'static str, String>;

pub(super) struct Url {
    pub(super) dialect: Dialect,
    pub(super) parameters: Parameters,
    /// The URL without its secrets.
    pub(super) public: String,
}

/// No message quotes a value, because any of them may be a misplaced password.
pub(super) fn invalid(what: &str) -> Error {
    Error::new(Code::InvalidSpec, format!("invalid database URL: {what}")).with_hint(
        "write postgres://USER@HOST:PORT/DATABASE or mysql://USER@HOST:PORT/DATABASE, with special characters percent-encoded",
    )
}

fn decoded(text: &str) -> Result<String> {
    let text = percent_decode_str(text).decode_utf8();
    Ok(text.map_err(|_| invalid("expected UTF-8"))?.into_owned())
}

/// The name under which a parameter is stored, if the database has it.
pub(super) fn known_name(dialect: Dialect, name: &str) -> Option<&'static str> {
    let name = name.replace('-', "_");
    let name = match name.as_str() {
        "ssl_mode" | "sslMode" => "sslmode",
        "ssl_ca" => "sslrootcert",
        "ssl_cert" => "sslcert",
        "ssl_key" => "sslkey",
        "ssl_crl" => "sslcrl",
        "ssl_crlpath" => "sslcrldir",
        "socket" => "host",
        "allowPublicKeyRetrieval" => "get_server_public_key",
        name => name,
    };
    let own = match dialect {
        Dialect::Postgres => POSTGRES,
        Dialect::Mysql => MYSQL,
    };
    COMMON
        .split(' ')
        .chain(own.split(' '))
        .find(|known| *known == name)
}

/// Splits `HOST`, `HOST:PORT` or `[ADDRESS]:PORT`. A missing part is empty.
pub(super) fn split_port(text: &str) -> (&str, &str) {
    match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, rest)) => (host, rest.strip_prefix(':').unwrap_or(rest)),
        None => text.split_once(':').unwrap_or((text, "")),
    }
}

/// The user and the password, and the rest. A password may have an unencoded `@`, `?` or `#`.
fn split_login(text: &str) -> (Option<&str>, &str) {
    let authority = text.split('/').next().unwrap_or_default();
    let authority = match authority.split_once('?') {
        Some((before, after)) if after.split('@').next().is_some_and(|own| own.contains('=')) => {
            before
        }
        _ => authority,
    };
    match authority.rfind('@') {
        Some(at) => (Some(&text[..at]), &text[at + 1..]),
        None => (None, text),
    }
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let dialect = match scheme {
            "postgres" | "postgresql" => Dialect::Postgres,
            "mysql" | "mariadb" => Dialect::Mysql,
            _ => {
                let other = text.trim().trim_start_matches("jdbc:");
                let error = invalid("expected the scheme postgres, postgresql, mysql or mariadb");
                let captured = [
                    "mongodb",
                    "sqlserver",
                    "mssql",
                    "oracle",
                    "db2",
                    "cassandra",
                    "informix",
                ];
                return Err(match captured.iter().any(|name| other.starts_with(name)) {
                    true => error.with_hint(
                        "capture this database with Debezium; see docs/guides/debezium-kafka.md",
                    ),
                    false => error,
                });
            }
        };
        let (login, rest) = split_login(rest);
        let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
        if rest.contains('#') || place.contains('@') {
            return Err(invalid("found an unencoded #, / or @"));
        }
        let (servers, database) = place.split_once('/').unwrap_or((place, ""));
        let (user, password) =
            login.map_or(("", ""), |own| own.split_once(':').unwrap_or((own, "")));
        let (hosts, ports): (Vec<_>, Vec<_>) = servers.split(',').map(split_port).unzip();
        let mut url = Self {
            dialect,
            parameters: Parameters::new(),
            public: format!(
                "{scheme}://{user}{}{place}",
                if user.is_empty() { "" } else { "@" }
            ),
        };
        let (hosts, ports) = (hosts.join(","), ports.join(","));
        let parts = [
            ("user", user),
            ("password", password),
            ("host", &hosts),
            ("port", &ports),
            ("dbname", database),
        ];
        for (name, value) in parts.into_iter().filter(|(_, value)| !value.is_empty()) {
            url.parameters.insert(name, decoded(value)?);
        }
        url.add_query(query)?;
        Ok(url)
    }

    fn add_query(&mut self, query: &str) -> Result<()> {
        let mut separator = '?';
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, "1"));
            let (name, value) = if pair == "ssl=true" {
                ("sslmode", "require")
            } else {
                (name, value)
            };
            let Some(name) = known_name(self.dialect, name) else {
                // A password with an unencoded / and ? would end up here, before an @.
                let shown = if query.contains('@') { "" } else { name };
                let message = format!("{} has no parameter {shown}", self.dialect);
                return Err(invalid(&message).with_hint("docs/connections.md lists the parameters"));
            };
            self.parameters.insert(name, decoded(value)?);
            if !SECRETS.contains(&name) {
                self.public.push(std::mem::replace(&mut separator, '&'));
                self.public += pair;
            }
        }
        Ok(())
    }

    pub(super) fn has_secret(&self) -> bool {
        SECRETS
            .iter()
            .any(|name| self.parameters.contains_key(name))
    }
}
