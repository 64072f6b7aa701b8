//! The domains of a version.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use crate::actions::DomainMetadata;
use crate::stored::DomainName;

/// The content of each domain by its name. Lookups take a [`Domain`](crate::Domain) or any name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DomainMap(BTreeMap<String, String>);

impl DomainMap {
    /// The content of a domain.
    pub fn get(&self, name: impl AsRef<str>) -> Option<&String> {
        self.0.get(name.as_ref())
    }

    /// Whether the version has a domain.
    pub fn contains_key(&self, name: impl AsRef<str>) -> bool {
        self.0.contains_key(name.as_ref())
    }

    /// The names of the domains, including unknown ones.
    pub fn names(&self) -> impl Iterator<Item = DomainName> {
        self.0.keys().cloned().map(DomainName)
    }

    /// The action that gives a domain the content that it has here, or removes it if it has none.
    #[must_use]
    pub fn action(&self, name: DomainName) -> DomainMetadata {
        match self.0.get(&name.0) {
            Some(content) => DomainMetadata::set(name, content),
            None => DomainMetadata::unset(name),
        }
    }
}

impl Deref for DomainMap {
    type Target = BTreeMap<String, String>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for DomainMap {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
