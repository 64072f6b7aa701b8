//! What `tidegate mirror` keeps of the file that the same pipeline last ran with.

use serde_json::Value;
use tidegate_capture::Dialect;
use tidegate_engine::CatalogKind;

/// Adds to a file that was generated from flags the settings of an earlier one, and returns their names.
///
/// The flags decide the URL, the catalogs, and the entries that `--tables` generates.
pub(super) fn keep_settings(
    file: &mut Value,
    earlier: &Value,
    dialect: Dialect,
    is_generated: impl Fn(&Value) -> bool,
) -> Vec<String> {
    let kind = dialect.word();
    let database = &earlier["source"][kind];
    if database.is_null() {
        return Vec::new();
    }
    let mut replaced =
        Vec::from(CatalogKind::ALL.map(|catalog| format!("defaults.{}", catalog.field())));
    // A password belongs to its URL, and the default variable only stood for a password on the command line.
    if database["url"] != file["source"][kind]["url"]
        || database["password"] == format!("env:{}", dialect.password_variable())
    {
        replaced.push(format!("source.{kind}.password"));
    }
    if file["verify"]["repair"] == true {
        replaced.push("verify.enabled".to_owned());
    }
    let mut kept = add_missing(file, earlier, "", &replaced);
    if let (Value::Array(entries), Value::Array(earlier)) =
        (&mut file["tables"], &earlier["tables"])
    {
        for entry in earlier.iter().filter(|entry| !is_generated(entry)) {
            kept.push(format!(
                "the entry for {}",
                entry["name"]
                    .as_str()
                    .or_else(|| entry["match"].as_str())
                    .unwrap_or("*")
            ));
            entries.push(entry.clone());
        }
    }
    kept
}

/// Copies the fields that a mapping lacks, at any depth, and returns their paths.
fn add_missing(
    mapping: &mut Value,
    earlier: &Value,
    prefix: &str,
    replaced: &[String],
) -> Vec<String> {
    let mut added = Vec::new();
    for (name, value) in earlier.as_object().into_iter().flatten() {
        let path = format!("{prefix}{name}");
        let mut merged = mapping.get(name).cloned().unwrap_or_default();
        let has_fields = value.as_object().is_some_and(|fields| !fields.is_empty());
        if has_fields && (merged.is_object() || merged.is_null()) {
            added.extend(add_missing(
                &mut merged,
                value,
                &format!("{path}."),
                replaced,
            ));
        } else if merged.is_null() && !replaced.contains(&path) {
            merged.clone_from(value);
            added.push(path);
        }
        if !merged.is_null() {
            mapping[name] = merged;
        }
    }
    added
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn flags_replace_what_they_express_and_the_rest_is_kept() {
        let history = json!({"match": "public.a", "name": "history", "stored_as_scd_type": 2});
        let earlier = json!({
            "source": {"postgres": {"url": "env:OLD", "password": "env:SECRET", "numeric": {"*": "string", "*.price": "decimal(9,2)"}}},
            "tables": [{"match": "public.*"}, history],
            "defaults": {"glue_database": "lake", "poll": {}},
            "exclude": ["public.sessions"],
        });
        let mut file = json!({
            "source": {"postgres": {"url": "env:NEW", "numeric": {"*": "decimal(38,9)"}}},
            "tables": [{"match": "public.a"}],
        });
        keep_settings(&mut file, &earlier, Dialect::Postgres, |entry| {
            entry.get("name").is_none()
        });
        let expected = json!({
            "source": {"postgres": {"url": "env:NEW", "numeric": {"*": "decimal(38,9)", "*.price": "decimal(9,2)"}}},
            "tables": [{"match": "public.a"}, history],
            "defaults": {"poll": {}},
            "exclude": ["public.sessions"],
        });
        assert_eq!(file, expected);
    }
}
