//! A publication that an administrator made. A mirror then needs no right but to replicate and to read.

use serde::{Deserialize, Serialize};
use tidegate_capture::Problem;
use tidegate_change::Result;

use super::slot::prefix;
use crate::Slot;
use crate::catalog::script_text::script_name;
use crate::wire::{Connection, cell, literal};

/// It is used unless the pipeline names another.
pub(crate) const DEFAULT_NAME: &str = "tidegate";
/// The condition on `pg_publication` that it has every kind of change.
pub(super) const IS_COMPLETE: &str = "pubinsert AND pubupdate AND pubdelete AND pubtruncate";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Publication {
    pub(crate) name: String,
    /// Another publication of the same name lacks the changes from before its creation.
    pub(super) oid: u32,
}

#[derive(Deserialize)]
struct Found {
    name: String,
    oid: u32,
    is_complete: bool,
}

/// A publication of all tables has entries only for those that it excludes, so one without any is preferred.
async fn find(connection: &mut Connection, condition: &str) -> Result<Option<Found>> {
    let sql = format!(
        "SELECT pubname AS name, oid::int8, {IS_COMPLETE} AS is_complete FROM pg_publication p WHERE {condition} \
         ORDER BY pubname <> '{DEFAULT_NAME}', EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid), \
         NOT pubviaroot, pubname LIMIT 1"
    );
    Ok(connection.objects(&sql).await?.pop())
}

impl Slot {
    /// Decides on the publication of a slot that does not exist yet: the `named` one, the one with the default name, on
    /// a standby any of all tables, or else none.
    ///
    /// # Errors
    /// `SOURCE_NOT_READY`, or an error of the connection.
    pub async fn choose_publication(
        &mut self,
        connection: &mut Connection,
        named: Option<&str>,
    ) -> Result<()> {
        let mut condition = format!("pubname = {}", literal(named.unwrap_or(DEFAULT_NAME)));
        if connection.is_standby && named.is_none() {
            condition = format!("{condition} OR (puballtables AND {IS_COMPLETE})");
        }
        let found = find(connection, &condition).await?;
        let problem = found.as_ref().and_then(
            |Found {
                 name, is_complete, ..
             }| {
                Problem::when(
                    !is_complete,
                    format!("publication {name} leaves out some kinds of change"),
                    format!(
                        "ALTER PUBLICATION {} SET (publish = 'insert, update, delete, truncate');",
                        script_name(name)
                    ),
                )
            },
        );
        self.shared = found.map(|Found { name, oid, .. }| Publication { name, oid });
        let privilege = connection.row("SHOW is_superuser").await?;
        self.has_triggers = self.shared.is_none() && cell::<String>(&privilege, 0)? == "on";
        Problem::check(&Vec::from_iter(problem))
    }

    /// A slot with the administrator's publication that a pipeline reads, if it reads one, for [`crate::describe`].
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn like_that_of(
        connection: &mut Connection,
        pipeline: &str,
        named: Option<&str>,
    ) -> Result<Self> {
        let (name, own) = (literal(named.unwrap_or(DEFAULT_NAME)), prefix(pipeline));
        let condition = format!(
            "pubname = {name} AND NOT EXISTS (SELECT FROM pg_publication WHERE pubname ~ '^{own}[0-9a-f]{{8}}$')"
        );
        let mut slot = Self::default();
        slot.shared = find(connection, &condition)
            .await?
            .map(|Found { name, oid, .. }| Publication { name, oid });
        Ok(slot)
    }

    /// The administrator's publication that it reads, if it has none of its own.
    #[must_use]
    pub fn shared_publication(&self) -> Option<&str> {
        self.shared.as_ref().map(|own| own.name.as_str())
    }

    /// Finds its publication again, which `pg_upgrade` has given another OID.
    pub(super) async fn renumber_publication(&mut self, connection: &mut Connection) -> Result<()> {
        if let Some(shared) = &mut self.shared {
            let found = find(connection, &format!("pubname = {}", literal(&shared.name))).await?;
            shared.oid = found.map_or(shared.oid, |own| own.oid);
        }
        Ok(())
    }
}
