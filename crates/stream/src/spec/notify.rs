//! The `notify` section.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_change::SecretPlace;
use tidegate_engine::config::Bytes;

use super::duration;

/// Where and when a pipeline reports its problems.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NotifySpec {
    /// `env:NAME` or `file:PATH` with the URL of a webhook.
    #[schemars(with = "String")]
    pub url: SecretPlace,
    /// The service that receives the messages.
    #[serde(default)]
    pub format: NotifyFormat,
    /// The shortest time between two messages of a run. What happens meanwhile is grouped into one.
    #[serde(default = "default_interval", with = "duration")]
    #[schemars(with = "String")]
    pub interval: Duration,
    /// A table with more lag is reported, unless it is being copied.
    #[serde(default = "default_max_lag", with = "duration")]
    #[schemars(with = "String")]
    pub max_lag: Duration,
    /// A replication slot that retains more WAL is reported.
    #[serde(default = "default_max_retained_wal")]
    pub max_retained_wal: Bytes,
}

/// The form of a webhook's messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NotifyFormat {
    /// Text for Slack, and fields for programs. This is the default.
    #[default]
    Slack,
    /// An Adaptive Card, for a workflow of Microsoft Teams.
    Teams,
    /// Text for Google Chat.
    GoogleChat,
    /// Text for Discord.
    Discord,
}

fn default_interval() -> Duration {
    Duration::from_secs(30)
}

fn default_max_lag() -> Duration {
    Duration::from_secs(15 * 60)
}

fn default_max_retained_wal() -> Bytes {
    Bytes(10 << 30)
}
