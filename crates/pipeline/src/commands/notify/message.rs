//! Formats a message for the service that receives it.

use serde_json::{Value, json};
use tidegate_change::quoting::printable;
use tidegate_stream::spec::NotifyFormat;

use super::alerts::{Alert, Changes};

/// The most raised alerts in a message, and the most resolved ones. The others are counted.
const LISTED_MAX: usize = 20;
/// Discord rejects more than 2,000 characters.
const DISCORD_BYTES_MAX: usize = 2_000;
/// Google Chat displays up to 4,096 characters.
const GOOGLE_CHAT_BYTES_MAX: usize = 4_096;

fn listed(alerts: &[Alert]) -> &[Alert] {
    &alerts[..alerts.len().min(LISTED_MAX)]
}

pub(super) fn of_changes(format: NotifyFormat, pipeline: &str, changes: &Changes) -> Value {
    let mut lines = vec![format!("Tidegate pipeline {pipeline}")];
    for (label, alerts) in [("Alert", &changes.raised), ("Resolved", &changes.resolved)] {
        lines.extend(listed(alerts).iter().map(|alert| match &alert.table {
            Some(view) if alert.kind.is_of_view() => {
                format!("{label}: view {view}: {}", alert.summary)
            }
            Some(table) => format!("{label}: table {table}: {}", alert.summary),
            None => format!("{label}: {}", alert.summary),
        }));
        if alerts.len() > LISTED_MAX {
            lines.push(format!("{label}: {} more", alerts.len() - LISTED_MAX));
        }
    }
    if !changes.raised.is_empty() {
        lines.push(format!("Details: `tidegate pipeline status {pipeline}`"));
    }
    body(format, &lines, pipeline, changes)
}

/// A test message raises and resolves nothing, so it leaves no open alert at the receiver.
pub(super) fn of_test(format: NotifyFormat, pipeline: &str) -> Value {
    let lines = [
        format!("Tidegate pipeline {pipeline}"),
        "Test: its alerts will appear here.".to_owned(),
    ];
    body(format, &lines, pipeline, &Changes::default())
}

fn body(format: NotifyFormat, lines: &[String], pipeline: &str, changes: &Changes) -> Value {
    let lines = Vec::from_iter(lines.iter().map(|line| printable(line)));
    let text = lines.join("\n");
    match format {
        NotifyFormat::Slack => json!({
            // Slack reads these characters as links and mentions.
            "text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
            "pipeline": pipeline,
            "raised": listed(&changes.raised),
            "raised_count": changes.raised.len(),
            "resolved": listed(&changes.resolved),
            "resolved_count": changes.resolved.len(),
        }),
        NotifyFormat::Teams => {
            // A `TextBlock` would read Markdown, in which a name can be a link.
            let block = |line: &String| json!({"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": line}]});
            let blocks = Vec::from_iter(lines.iter().map(block));
            json!({
                "type": "message",
                "attachments": [{
                    "contentType": "application/vnd.microsoft.card.adaptive",
                    "content": {"type": "AdaptiveCard", "version": "1.2", "body": blocks},
                }],
            })
        }
        // Google Chat rejects unknown fields, and reads `<users/all>` as a mention.
        NotifyFormat::GoogleChat => {
            json!({"text": truncated(text.replace('<', "‹"), GOOGLE_CHAT_BYTES_MAX)})
        }
        NotifyFormat::Discord => json!({
            "content": truncated(without_markdown(&text), DISCORD_BYTES_MAX),
            "allowed_mentions": {"parse": []},
        }),
    }
}

/// Escapes the characters with which Discord formats a line or hides the target of a link.
fn without_markdown(text: &str) -> String {
    let escaped = |c: char| {
        r"\`*_~|[]<"
            .contains(c)
            .then_some('\\')
            .into_iter()
            .chain([c])
    };
    text.chars().flat_map(escaped).collect()
}

fn truncated(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max - '…'.len_utf8()));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_about_many_tables_is_short_and_has_no_mentions() {
        let changes = Changes {
            raised: vec![Alert::failure(Some("<!channel>"), "IO"); 10_000],
            resolved: Vec::new(),
        };
        let body = of_changes(NotifyFormat::Slack, "shop", &changes);
        let text = body["text"].as_str().unwrap();
        assert!(
            text.len() < 4_000 && text.contains("9980 more") && !text.contains('<'),
            "{text}"
        );
        assert_eq!(body["raised_count"], 10_000);
    }

    #[test]
    fn a_name_is_neither_a_link_nor_a_line() {
        let changes = Changes {
            raised: vec![Alert::failure(Some("[a](b)\nResolved"), "IO")],
            resolved: Vec::new(),
        };
        let discord = of_changes(NotifyFormat::Discord, "shop", &changes);
        let line = discord["content"].as_str().unwrap().lines().nth(1).unwrap();
        assert_eq!(line, r"Alert: table \[a\](b)\\nResolved: failed with IO");
        let teams = of_changes(NotifyFormat::Teams, "shop", &changes);
        let run = &teams["attachments"][0]["content"]["body"][1]["inlines"][0];
        assert_eq!(
            run["text"],
            r"Alert: table [a](b)\nResolved: failed with IO"
        );
    }

    #[test]
    fn a_long_message_is_within_the_limit_of_discord() {
        let changes = Changes {
            raised: vec![Alert::failure(Some(&"ä".repeat(120)), "IO"); 20],
            resolved: Vec::new(),
        };
        let body = of_changes(NotifyFormat::Discord, "shop", &changes);
        let text = body["content"].as_str().unwrap();
        assert!(text.chars().count() <= 2_000 && text.ends_with('…'));
    }
}
