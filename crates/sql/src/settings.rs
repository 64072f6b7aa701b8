//! The settings that change the result of a query. Views and flows store those of their definition. Pure.

use serde::{Deserialize, Serialize};
use tidegate_expression::spark::AnsiMode;

/// The default is the behaviour of the definitions that store no settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    pub(crate) is_ansi_off: bool,
    pub(crate) file_rules: FileRules,
}

impl Settings {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn ansi(self) -> AnsiMode {
        if self.is_ansi_off {
            AnsiMode::Off
        } else {
            AnsiMode::On
        }
    }
}

/// How `read_files` reads CSV and JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum FileRules {
    /// Like `Tidegate`, with a warning where Spark would differ.
    #[default]
    Warn,
    Tidegate,
    Spark,
}

impl FileRules {
    pub(crate) fn parse(value: &str) -> Option<Self> {
        match value.to_ascii_lowercase().as_str() {
            "warn" => Some(Self::Warn),
            "tidegate" => Some(Self::Tidegate),
            "spark" => Some(Self::Spark),
            _ => None,
        }
    }

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
