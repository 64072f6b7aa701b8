//! Former names of settings, which files, variables and `config show` still support.

use serde_json::Value;
use tidegate_change::Result;

use super::{VARIABLE_PREFIX, invalid};

/// Section, name and former name.
pub const ALIASES: [(&str, &str, &str); 5] = [
    ("cluster", "node_timeout", "gone_after"),
    ("limits", "put_idle_timeout", "put_silence"),
    ("stores", "retry_timeout", "patience"),
    ("tls", "client_ca", "client_authority"),
    ("tls", "peer_ca", "peer_authority"),
];

/// The former name of an environment variable.
pub(super) fn former_variable(variable: &str) -> Option<String> {
    ALIASES.iter().find_map(|(section, name, former)| {
        let spelled = |name| format!("{VARIABLE_PREFIX}_{section}_{name}").to_uppercase();
        (spelled(name) == variable).then(|| spelled(former))
    })
}

/// Lists each renamed setting under its former name as well.
pub(super) fn add_former_names(tree: &mut Value) {
    for (section, name, former) in ALIASES {
        tree[section][former] = tree[section][name].clone();
    }
}

/// Merges settings that appear under both names, as in an edited copy of `config show`: the value that is not the
/// default wins. Returns whether there were any.
pub(super) fn merge_duplicates(tree: &mut Value, defaults: &Value) -> Result<bool> {
    let mut merged = false;
    for (section, name, former) in ALIASES {
        let Some(Value::Object(settings)) = tree.get_mut(section) else {
            continue;
        };
        let (Some(new), Some(old)) = (settings.get(name), settings.get(former)) else {
            continue;
        };
        let default = &defaults[section][name];
        if new == default {
            settings.remove(name);
        } else if old == default || old == new {
            settings.remove(former);
        } else {
            let why = format!("conflicts with its alias {section}.{former}; set only one");
            return Err(invalid(&format!("{section}.{name}"), &why));
        }
        merged = true;
    }
    Ok(merged)
}
