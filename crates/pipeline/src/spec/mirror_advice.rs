//! The comments in `tidegate mirror --print`: the settings of `docs/production.md` that a pipeline file lacks.

use serde_json::Value;

/// A setting for cost or alerts that has no default that suits everyone.
struct Advice {
    /// The top-level field that holds the setting.
    section: &'static str,
    /// The setting's JSON pointer within its section.
    pointer: &'static str,
    line: &'static str,
}

/// The entries of a section are adjacent.
const ADVICE: [Advice; 4] = [
    Advice {
        section: "trigger",
        pointer: "/interval",
        line: "interval: 1m  # each commit costs object store requests; the default is 1s",
    },
    Advice {
        section: "trigger",
        pointer: "/max_interval",
        line: "max_interval: 5m  # wait longer while commits on a large table are expensive",
    },
    Advice {
        section: "verify",
        pointer: "/max_bytes_per_day",
        line: "max_bytes_per_day: 1GB  # limit the downloads; a table of 7 GB is then verified once a week",
    },
    Advice {
        section: "notify",
        pointer: "/url",
        line: "url: env:SLACK_WEBHOOK_URL  # post failures and lag to a webhook",
    },
];

/// The comments for the top level of the file. Removing the `# ` before a setting turns it on.
pub(super) fn top_level_comments(file: &Value) -> Vec<String> {
    let missing = Vec::from_iter(
        ADVICE
            .iter()
            .filter(|advice| file[advice.section].pointer(advice.pointer).is_none()),
    );
    let mut lines = Vec::new();
    if !missing.is_empty() {
        lines.push("## Settings to consider for production; see docs/production.md.".to_owned());
    }
    let mut previous = None;
    for &Advice { section, line, .. } in missing {
        if previous.replace(section) != Some(section) {
            // YAML rejects a repeated key.
            lines.push(if file.get(section).is_some() {
                format!("## Add to `{section}` above:")
            } else {
                format!("# {section}:")
            });
        }
        lines.push(format!("#   {line}"));
    }
    lines
}
