//! The step that ends an error, as data.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::quoting::shell_option;

/// The step that an error's hint names. In JSON, it also has the `command` that takes the step.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(remote = "Self", tag = "action", rename_all = "snake_case")]
pub enum StopRemedy {
    /// Accept the cause of a stop. The table's rows can then differ from its source.
    Acknowledge {
        /// The stopped table.
        table: String,
        /// The warning code of the cause.
        code: String,
        /// The events, columns or source tables that have the cause. An empty text stands for the whole table.
        subjects: Vec<String>,
    },
    /// Submit the same work again. Its cause has ended, or will end by itself.
    Retry {
        /// The warning code of a stop that has been accepted.
        accepted: Option<String>,
    },
    /// Replace the rows of a mirror's table with those of its source.
    Recopy {
        /// The mirror.
        pipeline: String,
        /// The table, or none for all tables.
        table: Option<String>,
        /// One source of a merged table.
        source: Option<String>,
    },
    /// Skip the records that a Kafka topic has lost.
    Seek {
        /// The pipeline, or none if it is not stored, so that the command needs its file.
        pipeline: Option<String>,
        /// The table that needs those records.
        table: String,
        /// The topic.
        topic: String,
    },
    /// Order all further events of a table after the earlier ones.
    NewEpoch {
        /// The table.
        table: String,
    },
    /// Run a script in the source database, as an administrator.
    RunSql {
        /// The script.
        sql: String,
    },
}

impl StopRemedy {
    /// The remedy of an error that passes, although others with its code last.
    pub const RETRY: Self = Self::Retry { accepted: None };

    /// The command that takes the step; empty if no command does. It contains only names, never a row's values.
    #[must_use]
    pub fn command(&self) -> String {
        let option = |name: &str, value: &Option<String>| {
            let text = value.as_ref().map(|value| shell_option(name, value));
            text.map(|text| format!(" {text}")).unwrap_or_default()
        };
        match self {
            Self::Acknowledge { table, code, .. } => {
                format!("tidegate table acknowledge {table} --code {code}")
            }
            Self::Recopy {
                pipeline,
                table,
                source,
            } => format!(
                "tidegate pipeline recopy {pipeline}{}{}",
                option("--table", table),
                option("--source", source)
            ),
            Self::Seek {
                pipeline,
                table,
                topic,
            } => format!(
                "tidegate pipeline seek {} --table {table} --topic {topic} --to earliest",
                pipeline.as_deref().unwrap_or("-f FILE")
            ),
            Self::NewEpoch { table } => format!("tidegate table new-epoch {table}"),
            Self::Retry { .. } | Self::RunSql { .. } => String::new(),
        }
    }

    /// The text with which gRPC messages carry it.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// The reverse of [`Self::to_json`]. An action of a later release gives none, and its hint still describes it.
    #[must_use]
    pub fn from_json(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }
}

impl Serialize for StopRemedy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct ShownRemedy<'a> {
            #[serde(flatten, serialize_with = "StopRemedy::serialize")]
            remedy: &'a StopRemedy,
            #[serde(skip_serializing_if = "String::is_empty")]
            command: String,
        }

        let shown = ShownRemedy {
            remedy: self,
            command: self.command(),
        };
        shown.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StopRemedy {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize(deserializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn its_json_has_the_command_and_can_be_read_back() {
        let remedy = StopRemedy::Recopy {
            pipeline: "shop".to_owned(),
            table: Some("all".to_owned()),
            source: Some("east.my orders".to_owned()),
        };
        let json = serde_json::json!(remedy);
        assert_eq!(json["action"], "recopy");
        assert_eq!(
            json["command"],
            "tidegate pipeline recopy shop --table all --source 'east.my orders'"
        );
        assert_eq!(StopRemedy::from_json(&remedy.to_json()), Some(remedy));
    }

    #[test]
    fn an_action_of_a_later_release_is_ignored() {
        assert_eq!(StopRemedy::from_json(r#"{"action":"later"}"#), None);
    }
}
