//! Finds the file of a pipeline, and masks its secrets for clients.

use std::path::Path;

use serde_json::Value;
use tidegate_capture::{Address, Dialect};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::PipelineRecord;
use tidegate_engine::config::SecretPlace;
use tidegate_stream::checkpoint::{parts, published};
use tidegate_stream::host::Host;
use tidegate_stream::spec::{REVISION, is_bare_login_module, is_secret};
use url::Url;

const MASK: &str = "REDACTED";

pub(crate) fn of_record(host: &Host, name: &str, record: &PipelineRecord) -> Result<Value> {
    match host.foreground(name) {
        Some(foreground) => without_secrets(&foreground.spec.json),
        None => without_secrets(&saved_file(host.sink.tables().directory(), name, record)?),
    }
}

/// A pipeline's stored file as JSON, or else that of its last run.
pub(crate) fn saved_file(data: &Path, name: &str, record: &PipelineRecord) -> Result<String> {
    if let Some(definition) = &record.definition {
        return Ok(definition.clone());
    }
    if let Some(file) = parts::file(record.parts.saved())? {
        return Ok(file.to_string());
    }
    // Other sources, and mirrors that last ran in an earlier release, have only the copy in the data directory.
    let file = published::read_definition(data, name)?;
    if file.is_empty() {
        return Err(not_stored(name));
    }
    Ok(file)
}

/// Whether a pipeline's file is known, and reads a database.
pub(crate) fn is_mirror(host: &Host, name: &str, record: &PipelineRecord) -> bool {
    match of_record(host, name, record) {
        Ok(file) => [Dialect::Postgres, Dialect::Mysql]
            .iter()
            .any(|dialect| file["source"][dialect.word()].is_object()),
        // An unreadable file may be a mirror's, whose slot must not go unnoticed.
        Err(error) => error.code() != Code::NotFound,
    }
}

pub(crate) fn not_stored(name: &str) -> Error {
    Error::new(
        Code::NotFound,
        format!("pipeline {name}: its file is not stored"),
    )
    .with_hint("`pipeline create` stores it in a cluster, and `pipeline run` in a local directory")
}

/// Parses a stored file, and masks anything in its source that may be a secret. References are kept.
///
/// Validation already rejects the known forms, but a file may have been stored under earlier rules.
pub(crate) fn without_secrets(json: &str) -> Result<Value> {
    let mut file: Value = serde_json::from_str(json)
        .map_err(|e| Error::corrupt("invalid stored pipeline file").with_source(e))?;
    if let Some(fields) = file.as_object_mut() {
        fields.remove(REVISION);
    }
    if let Some(source) = file.get_mut("source") {
        mask("source", source);
    }
    Ok(file)
}

fn mask(name: &str, value: &mut Value) {
    match value {
        Value::Object(fields) => fields.iter_mut().for_each(|(name, own)| mask(name, own)),
        Value::Array(items) => items.iter_mut().for_each(|item| mask(name, item)),
        Value::Null => {}
        Value::String(text) if SecretPlace::parse(text).is_ok() => {}
        Value::String(text) if is_bare_login_module(name, text) => {}
        _ if is_secret(name) || name == "token" => *value = MASK.into(),
        Value::String(text) => {
            if let Some(masked) = masked_url(text) {
                *text = masked;
            }
        }
        Value::Bool(_) | Value::Number(_) => {}
    }
}

/// A URL with its password and query masked, if it has either. The parameters of a database URL are known, and stay.
fn masked_url(text: &str) -> Option<String> {
    if let Ok(address) = Address::parse(text) {
        return Some(address.public_url().to_owned());
    }
    let mut url = Url::parse(text).ok().filter(Url::has_host)?;
    let (has_password, has_query) = (url.password().is_some(), url.query().is_some());
    if has_password {
        url.set_password(Some(MASK)).ok()?;
    }
    url.set_query(has_query.then_some(MASK));
    (has_password || has_query).then(|| url.into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn literal_secrets_are_masked_and_references_are_kept() {
        let file = |password: &str, endpoint: &str| {
            let properties = json!({
                "sasl.password": password,
                "ssl.key.password": "env:KEY",
                "sasl.oauthbearer.token.endpoint.url": endpoint,
            });
            json!({"source": {"kafka": {"brokers": ["kafka:9092"], "properties": properties}}})
        };
        let stored = file("sesame", "https://me:sesame@example.com/token?key=sesame");
        assert_eq!(
            without_secrets(&stored.to_string()).unwrap(),
            file("REDACTED", "https://me:REDACTED@example.com/token?REDACTED")
        );
    }
}
