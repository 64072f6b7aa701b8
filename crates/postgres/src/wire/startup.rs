//! Opens a session as libpq does: it tries each host, with and without TLS. Then it fixes the settings.

use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use tidegate_capture::{
    Address, DatabaseError, Dialect, Encrypted, Host, Login, SslMode, open_socket, start_tls,
};
use tidegate_change::{Code, Error, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::authentication::{authenticate, denied};
use super::{Connection, Fields, Transcoder, broken, cell, malformed, server_error};

const VERSION_MIN: u32 = 14;

/// Values arrive as text, so the copy and the stream need the same settings, whatever the role's defaults are.
const SETTINGS: [&str; 14] = [
    "DateStyle = ISO",
    "IntervalStyle = iso_8601",
    "TimeZone = 'UTC'",
    "extra_float_digits = 3",
    "bytea_output = hex",
    "search_path = pg_catalog",
    // A policy would hide rows silently; this makes it an error.
    "row_security = off",
    "statement_timeout = 0",
    "idle_in_transaction_session_timeout = 0",
    "idle_session_timeout = 0",
    "default_transaction_isolation = 'read committed'",
    "default_transaction_read_only = off",
    "synchronous_commit = local",
    "jit = off",
];

const SESSION: &str = "SELECT pg_catalog.current_setting('server_version_num'), pg_catalog.pg_backend_pid(), \
    pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('transaction_read_only'), pg_catalog.version()";

/// One host, and how to log in to it.
struct Attempt<'a> {
    address: &'a Address,
    host: &'a Host,
    login: Login,
    is_replication: bool,
}

pub(super) async fn connect(address: &Address, is_replication: bool) -> Result<Connection> {
    let connected = Box::pin(connect_any(address, is_replication)).await;
    connected.map_err(|e| address.login_failure(e))
}

/// Moves on from a host that is unreachable or has the wrong role, but not from one that rejects the login.
async fn connect_any(address: &Address, is_replication: bool) -> Result<Connection> {
    let passes = match address.get("target_session_attrs").unwrap_or("any") {
        "prefer-standby" => vec!["standby", "any"],
        wanted => vec![wanted],
    };
    let mut failure = Error::internal("a database URL has no host");
    for wanted in passes {
        for host in address.hosts() {
            let connecting = async {
                let login = address.login(host).await?;
                Attempt {
                    address,
                    host,
                    login,
                    is_replication,
                }
                .run(wanted)
                .await
            };
            match Dialect::Postgres
                .within(address.timeout, Box::pin(connecting))
                .await
            {
                Ok(connection) => {
                    address.choose(host);
                    return Ok(connection);
                }
                Err(error) if matches!(error.code(), Code::Unavailable | Code::TimedOut) => {
                    failure = error;
                }
                Err(error) => return Err(error),
            }
        }
    }
    Err(failure)
}

impl Attempt<'_> {
    async fn run(&self, wanted: &str) -> Result<Connection> {
        let (address, is_local) = (self.address, self.host.is_local());
        if (!is_local && address.get("gssencmode") == Some("require"))
            || (is_local && address.get("requirepeer").is_some())
        {
            return Err(Error::new(
                Code::Unsupported,
                "gssencmode=require and requirepeer are not supported",
            ));
        }
        let (mode, mut has_tls) = (
            if is_local {
                SslMode::Disable
            } else {
                address.ssl_mode
            },
            None,
        );
        let (mut connection, process) =
            match self.log_in(mode >= SslMode::Prefer, &mut has_tls).await {
                Err(first) if has_tls == Some(true) && address.may_drop_tls() => {
                    self.retry(first, false).await?
                }
                Err(first) if has_tls == Some(false) && mode == SslMode::Allow => {
                    self.retry(first, true).await?
                }
                outcome => outcome?,
            };
        let session = connection.row(SESSION).await?;
        connection.version = cell::<u32>(&session, 0)? / 10_000;
        connection.is_standby = cell::<char>(&session, 2)? == 't';
        let is_read_only = cell::<String>(&session, 3)? == "on";
        if connection.version < VERSION_MIN {
            let message = format!(
                "expected PostgreSQL {VERSION_MIN} or later, found {}",
                connection.version
            );
            return Err(Error::new(Code::Unsupported, message));
        }
        if matches!(
            (wanted, connection.is_standby, is_read_only),
            ("primary", true, _)
                | ("standby", false, _)
                | ("read-write", _, true)
                | ("read-only", _, false)
        ) {
            return Err(Error::new(
                Code::Unavailable,
                format!("target_session_attrs: no server is {wanted}"),
            ));
        }
        let settings = self.settings(connection.version, &cell::<String>(&session, 4)?);
        let statements = |verb| {
            settings
                .iter()
                .flat_map(|own| [verb, *own, "; "])
                .collect::<String>()
        };
        // A pooler reports a process of its own. It may give each transaction another session, which others use too.
        match cell::<u32>(&session, 1)? == process || self.is_replication {
            true => drop(connection.query(&statements("SET ")).await?),
            false => connection.prefix = statements("SET LOCAL "),
        }
        Ok(connection)
    }

    fn settings(&self, version: u32, build: &str) -> Vec<&'static str> {
        let is_windows = ["Visual C++", "mingw", "windows"]
            .iter()
            .any(|own| build.contains(own));
        let optional = [
            (version >= 17, "transaction_timeout = 0"),
            (!self.is_replication, "lock_timeout = '5s'"),
            // The server then ends a query whose client has gone, even after a kill. Windows lacks that check.
            (
                !self.is_replication && !is_windows,
                "client_connection_check_interval = '2s'",
            ),
        ];
        let optional = optional
            .into_iter()
            .filter_map(|(applies, own)| applies.then_some(own));
        SETTINGS.into_iter().chain(optional).collect()
    }

    /// Tries the other way. Of two errors, one that no rule admits the connection says less.
    async fn retry(&self, first: Error, wants_tls: bool) -> Result<(Connection, u32)> {
        let second = self.log_in(wants_tls, &mut None).await;
        second.map_err(|second| {
            if DatabaseError::has_state(&first, &["28000"]) {
                second
            } else {
                first
            }
        })
    }

    /// Returns the session and the id of its process. Sets `has_tls` as soon as that is known.
    async fn log_in(
        &self,
        wants_tls: bool,
        has_tls: &mut Option<bool>,
    ) -> Result<(Connection, u32)> {
        let (address, mut process) = (self.address, 0);
        let Encrypted { socket, end_point } = self.open(wants_tls, has_tls).await?;
        let mut connection = Connection {
            socket,
            input: tidegate_capture::Input::default(),
            transcoder: None,
            silence_max: Duration::MAX,
            version: 0,
            is_standby: false,
            hides_replay_time: None,
            prefix: String::new(),
        };
        let application = address
            .get("application_name")
            .or_else(|| address.get("fallback_application_name"));
        let parameters = [
            ("user", Some(self.login.user.as_str())),
            ("database", Some(address.database())),
            ("application_name", application.or(Some("tidegate"))),
            ("client_encoding", Some("UTF8")),
            ("options", address.get("options")),
            ("replication", self.is_replication.then_some("database")),
        ];
        let parameters = parameters
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)));
        let mut message = BytesMut::new();
        frontend::startup_message(parameters, &mut message).map_err(broken)?;
        connection.write(&message).await?;
        authenticate(&mut connection, address, &self.login, end_point).await?;
        loop {
            match connection.receive().await? {
                (b'Z', _) => return Ok((connection, process)),
                (b'K', body) => process = Fields(&body).u32()?,
                (b'S', body) if body.starts_with(b"server_encoding\0") => {
                    let mut fields = Fields(&body);
                    let name = fields.terminated().and_then(|_| fields.terminated())?;
                    connection.transcoder = Transcoder::of(&String::from_utf8_lossy(name));
                }
                (b'E', body) => return Err(server_error(&body)),
                _ => {}
            }
        }
    }

    async fn open(&self, wants_tls: bool, has_tls: &mut Option<bool>) -> Result<Encrypted> {
        let (address, mut socket) = (self.address, open_socket(self.address, self.host).await?);
        let answer = match address.get("sslnegotiation") {
            _ if !wants_tls => b'N',
            Some("direct") => b'S',
            _ => {
                let mut request = BytesMut::new();
                frontend::ssl_request(&mut request);
                socket.write_all(&request).await.map_err(broken)?;
                socket.read_u8().await.map_err(broken)?
            }
        };
        *has_tls = Some(answer == b'S');
        match answer {
            b'S' => Box::pin(start_tls(address, self.host, socket)).await,
            b'N' if !wants_tls || address.ssl_mode <= SslMode::Prefer => Ok(Encrypted {
                socket,
                end_point: None,
            }),
            b'N' => Err(denied(
                "sslmode requires TLS, but the server has it turned off",
            )),
            _ => Err(malformed("response").with_hint("check the host and the port")),
        }
    }
}
