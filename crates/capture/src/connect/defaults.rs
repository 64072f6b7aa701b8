//! What a native client takes from its environment: variables, the service file and the password file.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tidegate_change::{Code, Error, Result};

use super::url::{Parameters, known_name};
use crate::Dialect;

const POSTGRES: [(&str, &str); 28] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
    ("user", "PGUSER"),
    ("user", "USER"),
    ("password", "PGPASSWORD"),
    ("passfile", "PGPASSFILE"),
    ("require_auth", "PGREQUIREAUTH"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("options", "PGOPTIONS"),
    ("application_name", "PGAPPNAME"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("sslmode", "PGSSLMODE"),
    ("requiressl", "PGREQUIRESSL"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslsni", "PGSSLSNI"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
    ("requirepeer", "PGREQUIREPEER"),
    ("gssencmode", "PGGSSENCMODE"),
];
const MYSQL: [(&str, &str); 3] = [
    ("password", "MYSQL_PWD"),
    ("port", "MYSQL_TCP_PORT"),
    (
        "enable_cleartext_plugin",
        "LIBMYSQL_ENABLE_CLEARTEXT_PLUGIN",
    ),
];

/// Looks up a variable that is set and not empty.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// As in libpq, a file in a directory that cannot be searched counts as absent.
pub(super) fn is_present(path: &Path) -> bool {
    path.try_exists().unwrap_or(false)
}

/// Adds the parameters that the URL lacks.
pub(super) fn complete(
    dialect: Dialect,
    parameters: &mut Parameters,
    environment: Environment<'_>,
) -> Result<()> {
    let service = parameters
        .get("service")
        .cloned()
        .or_else(|| environment("PGSERVICE"));
    if let Some(service) = service.filter(|_| dialect == Dialect::Postgres) {
        for (name, value) in read_service(&service, environment)? {
            parameters.entry(name).or_insert(value);
        }
    }
    let variables = match dialect {
        Dialect::Postgres => POSTGRES.as_slice(),
        Dialect::Mysql => MYSQL.as_slice(),
    };
    for (name, variable) in variables {
        if let Some(value) = environment(variable) {
            parameters.entry(name).or_insert(value);
        }
    }
    Ok(())
}

fn read_service(service: &str, environment: Environment<'_>) -> Result<Parameters> {
    let in_directory =
        |variable, name| environment(variable).map(|own| PathBuf::from(own).join(name));
    let own = environment("PGSERVICEFILE").map(PathBuf::from);
    let paths = [
        own.or_else(|| in_directory("HOME", ".pg_service.conf")),
        in_directory("PGSYSCONFDIR", "pg_service.conf"),
    ];
    for path in paths.iter().flatten().filter(|path| is_present(path)) {
        let text = std::fs::read_to_string(path).map_err(|e| Error::io(path.display(), e))?;
        if let Some(section) = section(&text, service) {
            return section.map_err(|e| e.context(path.display().to_string()));
        }
    }
    Err(Error::new(
        Code::InvalidSpec,
        format!("no service file defines the service {service}"),
    ))
}

fn section(text: &str, service: &str) -> Option<Result<Parameters>> {
    let (mut lines, header) = (text.lines().map(str::trim), format!("[{service}]"));
    lines.find(|line| *line == header)?;
    let lines = lines.take_while(|line| !line.starts_with('['));
    let settings = lines
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| {
            let setting = line.split_once('=');
            let setting = setting.and_then(|(name, value)| {
                Some((known_name(Dialect::Postgres, name)?, value.to_owned()))
            });
            setting.ok_or_else(|| {
                Error::new(
                    Code::InvalidSpec,
                    format!("service {service}: expected PARAMETER=VALUE"),
                )
            })
        });
    Some(settings.collect())
}

/// The password for a host, port, database and user. Like libpq, it ignores a file that others may read.
pub(super) fn stored_password(path: &Path, wanted: [&str; 4]) -> Result<Option<String>> {
    if !path
        .metadata()
        .is_ok_and(|own| own.is_file() && own.permissions().mode().trailing_zeros() >= 6)
    {
        return Ok(None);
    }
    let text = std::fs::read_to_string(path).map_err(|e| Error::io(path.display(), e))?;
    Ok(text
        .lines()
        .filter(|line| !line.starts_with('#'))
        .find_map(|line| {
            let (mut fields, mut characters) = (vec![String::new()], line.chars());
            while let Some(character) = characters.next() {
                match character {
                    ':' => fields.push(String::new()),
                    '\\' => fields.last_mut()?.push(characters.next().unwrap_or('\\')),
                    _ => fields.last_mut()?.push(character),
                }
            }
            let is_match = fields
                .iter()
                .zip(wanted)
                .all(|(field, wanted)| field == "*" || field == wanted);
            fields.into_iter().nth(4).filter(|_| is_match)
        }))
}
