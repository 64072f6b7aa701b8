//! What a source keeps in the checkpoint, in types of its own.

use std::any::{Any, type_name};
use std::fmt::Debug;

use dyn_clone::DynClone;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Checkpoint, MirrorStatus, PartitionStatus, TableProgress};

/// A struct whose fields are stored in the same JSON object as those of the core and of the other sources.
///
/// Its field names must therefore be unique, and it must ignore unknown fields and have defaults for missing ones.
pub trait StoredFields: Any + Debug + DynClone + Send + Sync {
    /// Its fields, as a JSON object.
    ///
    /// # Errors
    /// If a value has no JSON form.
    fn to_json(&self) -> serde_json::Result<String>;

    /// Replaces its fields by those in a JSON object.
    ///
    /// # Errors
    /// If the object is invalid.
    fn load(&mut self, json: &str) -> serde_json::Result<()>;

    /// Whether the other value has the same type and content.
    fn equals(&self, other: &dyn Any) -> bool;

    /// The value, for a downcast.
    fn as_any(&self) -> &dyn Any;

    /// The value, for a downcast.
    fn as_any_mut(&mut self) -> &mut dyn Any;
}

impl<T> StoredFields for T
where
    T: Any + Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync,
{
    fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn load(&mut self, json: &str) -> serde_json::Result<()> {
        *self = serde_json::from_str(json)?;
        Ok(())
    }

    fn equals(&self, other: &dyn Any) -> bool {
        other.downcast_ref() == Some(self)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }
}

/// How the progress of one kind of source is stored.
///
/// The stored JSON has fields of every kind, so a checkpoint also has the default value of the kinds that it never used.
pub trait Progress: StoredFields {
    /// What the source keeps about a table that is new, if it keeps anything.
    fn new_table(&self) -> Option<Box<dyn StoredFields>> {
        None
    }

    /// The fields that are in no [part](Self::part_json).
    ///
    /// # Errors
    /// If a value has no JSON form.
    fn head_json(&self) -> serde_json::Result<String> {
        self.to_json()
    }

    /// All fields, for a cluster whose protocol has no parts.
    ///
    /// # Errors
    /// If a value has no JSON form.
    fn whole_json(&self) -> serde_json::Result<String> {
        self.to_json()
    }

    /// The fields that the source adds to the part of a table or member, if any.
    ///
    /// # Errors
    /// If a value has no JSON form.
    fn part_json(&self, _name: &str) -> serde_json::Result<Option<String>> {
        Ok(None)
    }

    /// Reads its fields from the part of a table or member.
    ///
    /// # Errors
    /// If they are invalid.
    fn load_part(&mut self, _name: &str, _json: &str) -> serde_json::Result<()> {
        Ok(())
    }

    /// The tables and members whose [part](Self::part_json) differs in an earlier checkpoint. A name may repeat.
    fn changed_parts<'a>(&'a self, _earlier: &'a Checkpoint) -> Vec<&'a String> {
        Vec::new()
    }

    /// As [`Self::changed_parts`], for the parts that belong to no target. They have member names without a table.
    fn changed_source_parts(&self, _earlier: &Checkpoint) -> Vec<String> {
        Vec::new()
    }

    /// Forgets what no longer applies to a table that was dropped or restored.
    fn rewind(&self, _table: &mut TableProgress) {}

    /// The status, if this kind of source is a database.
    fn mirror_status(&self) -> Option<&dyn MirrorStatus> {
        None
    }

    /// The status, if this kind of source has partitions.
    fn partition_status(&self) -> Option<&dyn PartitionStatus> {
        None
    }
}

/// One value for each kind of source, found by its type.
#[derive(Debug)]
pub struct BySource<T: ?Sized>(Vec<Box<T>>);

impl<T: StoredFields + ?Sized> BySource<T> {
    pub(super) fn new(values: Vec<Box<T>>) -> Self {
        Self(values)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|value| &**value)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().map(|value| &mut **value)
    }

    /// The value of one source.
    ///
    /// # Panics
    /// If the checkpoint was created without that kind of source.
    #[must_use]
    pub fn get<V: Any>(&self) -> &V {
        let value = self
            .iter()
            .find_map(|value| T::as_any(value).downcast_ref());
        value.unwrap_or_else(|| unreachable!("the checkpoint has no {}", type_name::<V>()))
    }

    /// The value of one source.
    ///
    /// # Panics
    /// If the checkpoint was created without that kind of source.
    pub fn get_mut<V: Any>(&mut self) -> &mut V {
        let mut values = self.iter_mut();
        let value = values.find_map(|value| T::as_any_mut(value).downcast_mut());
        value.unwrap_or_else(|| unreachable!("the checkpoint has no {}", type_name::<V>()))
    }
}

impl BySource<dyn Progress> {
    pub(super) fn new_table(&self) -> BySource<dyn StoredFields> {
        BySource(self.iter().filter_map(Progress::new_table).collect())
    }
}

impl<T: ?Sized> Default for BySource<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: StoredFields + ?Sized> Clone for BySource<T> {
    fn clone(&self) -> Self {
        Self(self.iter().map(dyn_clone::clone_box).collect())
    }
}

impl<T: StoredFields + ?Sized> PartialEq for BySource<T> {
    fn eq(&self, other: &Self) -> bool {
        let mut pairs = self.iter().zip(other.iter());
        self.0.len() == other.0.len()
            && pairs.all(|(left, right)| T::equals(left, T::as_any(right)))
    }
}
