//! The comments in `tidegate mirror --print`: the settings of `docs/production.md` that a pipeline file lacks.

use serde_json::Value;
use tidegate_capture::Dialect;

/// A setting whose default is kept for compatibility.
struct Advice {
    /// The top-level field that holds the setting.
    section: &'static str,
    /// The setting's JSON pointer within its section.
    pointer: &'static str,
    line: &'static str,
}

/// The entries of a section are adjacent.
const ADVICE: [Advice; 8] = [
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
        pointer: "/repair",
        line: "repair: true  # correct the rows that differ from the database",
    },
    Advice {
        section: "verify",
        pointer: "/max_delete_fraction",
        line: "max_delete_fraction: 0.5  # a repair may delete at most half of a table",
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
    Advice {
        section: "defaults",
        pointer: "/on_unrepresentable",
        line: "on_unrepresentable: fail  # stop instead of storing NULL, as for an infinite or zero date",
    },
    Advice {
        section: "defaults",
        pointer: "/properties/hiddenColumns.strict",
        line: r#"properties: {hiddenColumns.strict: "true"}  # stop if a hidden value may be in another column"#,
    },
];

/// The comment that follows the settings of the database. Removing the `# ` before a setting turns it on.
pub(super) fn source_comment(file: &Value, dialect: Dialect) -> Option<String> {
    let line = r#"#     numeric: {"*": "decimal(38,10)"}  # rounds to 10 decimal places; the default is text, which sorts wrongly"#;
    (dialect == Dialect::Postgres && file["source"][dialect.word()].get("numeric").is_none())
        .then(|| line.to_owned())
}

/// The comments for the top level of the file.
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
