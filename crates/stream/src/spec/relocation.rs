//! Pipeline files for a process that has another working directory and environment.

use std::path::Path;

use serde_json::Value;
use tidegate_change::{Error, Result};

use super::StreamSpec;

/// A pipeline file whose source has absolute paths.
#[derive(Debug)]
pub struct Relocated {
    /// The file.
    pub text: String,
    /// Its `env:` references, which the other process may resolve differently.
    pub variables: Vec<String>,
}

/// Whether a Delta source is a path or URL, instead of the name of a table.
/// Table names have no slash.
pub fn is_location(source: &str) -> bool {
    source.contains('/')
}

/// The path of a local source, which may be a `file://` URL.
pub fn local_path(source: &str) -> &Path {
    Path::new(source.strip_prefix("file://").unwrap_or(source))
}

/// Resolves a relative path against a directory. URLs of object stores are unchanged.
#[must_use]
pub fn resolve_path(directory: &Path, path: &str) -> String {
    match path.strip_prefix("file://").unwrap_or(path) {
        local if local.contains("://") || local.starts_with('/') => path.to_owned(),
        local => directory.join(local).display().to_string(),
    }
}

impl StreamSpec {
    /// The file, with the paths of its source resolved against a directory.
    ///
    /// # Errors
    /// `INTERNAL` if the file cannot be parsed again.
    pub fn relocated(&self, directory: &Path) -> Result<Relocated> {
        let mut file: Value = serde_json::from_str(&self.json)
            .map_err(|e| Error::internal("failed to parse a pipeline file").with_source(e))?;
        let (mut variables, mut open) = (Vec::new(), vec![("source", &mut file["source"])]);
        while let Some((name, value)) = open.pop() {
            match value {
                Value::Object(fields) => {
                    open.extend(fields.iter_mut().map(|(name, own)| (name.as_str(), own)));
                }
                Value::Array(items) => open.extend(items.iter_mut().map(|own| (name, own))),
                Value::String(text) if text.starts_with("env:") => variables.push(text.clone()),
                Value::String(text)
                    if matches!(name, "path" | "ca_certificate")
                        || (name == "delta" && is_location(text)) =>
                {
                    *text = resolve_path(directory, text);
                }
                Value::String(text) => {
                    if let Some(path) = text.strip_prefix("file:") {
                        *text = format!("file:{}", resolve_path(directory, path));
                    }
                }
                Value::Null | Value::Bool(_) | Value::Number(_) => {}
            }
        }
        Ok(Relocated {
            text: file.to_string(),
            variables,
        })
    }
}
