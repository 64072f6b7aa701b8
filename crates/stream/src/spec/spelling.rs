//! Keeps the names in a stored file as they were written.
//!
//! The file is stored as untyped JSON, for which YAML infers the types: `name: n` would become `false`, and `007` would
//! become `7`. A node would then run another file than the one that was validated.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_change::{Code, Result, yaml};

/// The fields outside the table settings that hold names.
#[derive(Deserialize, Serialize)]
struct FileNames {
    name: String,
    source: Option<SourceNames>,
    exclude: Option<Vec<String>>,
    views: Option<Vec<SectionNames>>,
}

#[derive(Deserialize, Serialize)]
struct SourceNames {
    path: Option<String>,
    delta: Option<String>,
    kafka: Option<SectionNames>,
    postgres: Option<SectionNames>,
}

#[derive(Deserialize, Serialize)]
struct SectionNames {
    name: Option<String>,
    publication: Option<String>,
    brokers: Option<Vec<String>>,
    topics: Option<Vec<String>>,
}

/// Gives the names in `file` their spelling in `text`.
pub(super) fn restore(text: &str, file: &mut Value) -> Result<()> {
    let names: FileNames = yaml::read("the pipeline file", Code::InvalidSpec, text)?;
    respell(file, &json!(names));
    Ok(())
}

fn respell(inferred: &mut Value, spelled: &Value) {
    match inferred {
        Value::Object(fields) => {
            for (name, field) in fields {
                respell(field, &spelled[name]);
            }
        }
        Value::Array(items) => {
            for (position, item) in items.iter_mut().enumerate() {
                respell(item, &spelled[position]);
            }
        }
        Value::Bool(_) | Value::Number(_) => {
            // A name such as 2024 is read back correctly, and must still equal the file that is already stored.
            let stored = inferred.to_string();
            if spelled.as_str().is_some_and(|text| text != stored) {
                inferred.clone_from(spelled);
            }
        }
        Value::Null | Value::String(_) => {}
    }
}
