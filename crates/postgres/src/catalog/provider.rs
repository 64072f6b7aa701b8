//! Managed services have no superuser, so `ALTER SYSTEM` would stop the set-up SQL. Their steps are printed as comments.

use serde::Deserialize;

/// Who runs the server. A service is recognized by a role that it creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Provider {
    SelfHosted,
    /// A server that has turned `ALTER SYSTEM` off, as Kubernetes operators do.
    Declarative,
    Rds,
    AlloyDb,
    CloudSql,
    Azure,
    Supabase,
    Neon,
}

impl Provider {
    /// The SQL expression for the server's provider.
    pub(super) const EXPRESSION: &str = "CASE \
        WHEN to_regrole('rds_replication') IS NOT NULL THEN 'rds' \
        WHEN to_regrole('neon_superuser') IS NOT NULL THEN 'neon' \
        WHEN to_regrole('alloydbsuperuser') IS NOT NULL THEN 'alloy_db' \
        WHEN to_regrole('cloudsqlsuperuser') IS NOT NULL THEN 'cloud_sql' \
        WHEN to_regrole('azure_pg_admin') IS NOT NULL THEN 'azure' \
        WHEN to_regrole('supabase_admin') IS NOT NULL THEN 'supabase' \
        WHEN current_setting('allow_alter_system', true) = 'off' THEN 'declarative' \
        ELSE 'self_hosted' END";

    /// Where a service's settings are changed.
    pub(super) fn settings_location(self) -> Option<&'static str> {
        match self {
            Self::SelfHosted => None,
            Self::Declarative => Some("in the server's configuration"),
            Self::Rds => Some("in the parameter group"),
            Self::AlloyDb | Self::CloudSql => Some("in the instance's database flags"),
            Self::Azure => Some("in the server parameters"),
            Self::Supabase => Some("with `supabase postgres-config update`"),
            Self::Neon => Some("through Neon's support"),
        }
    }

    /// The step that changes a setting of the server.
    pub(super) fn set(self, setting: &str, value: &str) -> String {
        match self.settings_location() {
            Some(location) => format!("/* set {setting} = {value} {location} */"),
            None => format!("ALTER SYSTEM SET {setting} = {value};"),
        }
    }

    /// The steps that change a setting which needs no restart.
    pub(super) fn set_and_reload(self, setting: &str, value: &str) -> String {
        let step = self.set(setting, value);
        if self == Self::SelfHosted {
            format!("{step}\nSELECT pg_reload_conf();")
        } else {
            step
        }
    }

    /// The steps that limit the WAL which a slot can retain. Services expect a number without a unit.
    pub(super) fn limit_wal(self) -> String {
        let value = if self == Self::SelfHosted {
            "'50GB'"
        } else {
            "MEGABYTES"
        };
        self.set_and_reload("max_slot_wal_keep_size", value)
    }

    pub(super) fn enable_logical_decoding(self) -> String {
        match self {
            Self::Rds => self.set("rds.logical_replication", "1"),
            Self::AlloyDb => self.set("alloydb.logical_decoding", "on"),
            Self::CloudSql => self.set("cloudsql.logical_decoding", "on"),
            Self::Neon => {
                "/* enable logical replication in the Neon project's settings */".to_owned()
            }
            Self::SelfHosted | Self::Declarative | Self::Azure | Self::Supabase => {
                self.set("wal_level", "logical")
            }
        }
    }

    pub(super) fn allow_replication(self, role: &str) -> String {
        match self {
            Self::Rds => format!("GRANT rds_replication TO {role};"),
            Self::Neon => {
                "/* connect as a role created in Neon's console, CLI or API */".to_owned()
            }
            _ => format!("ALTER ROLE {role} REPLICATION;"),
        }
    }
}
