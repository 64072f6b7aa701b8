//! The revisions of a stored spec, which tell a user's choice from a default.
//!
//! Without a revision, a stored spec omits `dialect: legacy` and `ties: greatest_value`, and has
//! `on_unrepresentable: null`, whether or not the user chose them. In revision 1, it always has `dialect`, and has the
//! other two fields only if they were chosen. Reading converts a spec to the current revision, so no other code needs to
//! know the difference.
//!
//! The revision is outside the [`TableSpec`], which rejects unknown fields. A node that does not know it therefore reads
//! the spec with the same meaning. If that node writes the spec, the revision is dropped with the choices.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Dialect, OnUnrepresentable, ResolvedSpec, TableSpec, Ties};
use crate::{Digest, Result};

pub(super) const REVISION: u32 = 1;

impl Serialize for ResolvedSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for ResolvedSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut stored = Self::deserialize(deserializer)?;
        if stored.revision == 0 {
            let spec = &mut stored.spec;
            spec.dialect.get_or_insert(Dialect::Legacy);
            spec.on_unrepresentable
                .take_if(|policy| *policy == OnUnrepresentable::Null);
        }
        stored.revision = REVISION;
        Ok(stored)
    }
}

impl TableSpec {
    /// A digest of the settings that is the same in every revision, because stored jobs contain it.
    ///
    /// # Errors
    /// Those of [`Self::to_json`].
    pub fn digest(&self) -> Result<Digest> {
        let unrevised = Self {
            dialect: self.dialect.filter(|dialect| *dialect != Dialect::Legacy),
            ties: self.ties.filter(|ties| *ties != Ties::GreatestValue),
            on_unrepresentable: self.on_unrepresentable.or(Some(OnUnrepresentable::Null)),
            ..self.clone()
        };
        Ok(Digest::of(unrevised.to_json()?.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::spec::alter::alter;

    const CHOICES: &str = "ties: greatest_value\non_unrepresentable: null";

    fn spec(fields: &str) -> TableSpec {
        let base = "name: t\nkeys: [id]\nsequence_by: id\napply_as_deletes: id / 2 = 3";
        TableSpec::from_yaml(&format!("{base}\n{fields}")).unwrap()
    }

    fn unrevised(policy: &str) -> ResolvedSpec {
        let mut fields = json!(spec(""));
        fields["on_unrepresentable"] = json!(policy);
        serde_json::from_value(json!({"spec": fields, "columns": [], "schema_number": 0})).unwrap()
    }

    /// The three fields, after the spec was stored, read and stored again.
    fn stored(resolved: &ResolvedSpec) -> Value {
        let again = json!(serde_json::from_value::<ResolvedSpec>(json!(resolved)).unwrap());
        assert_eq!(again["revision"], 1);
        json!(["dialect", "ties", "on_unrepresentable"].map(|name| &again["spec"][name]))
    }

    #[test]
    fn a_new_spec_stores_its_dialect_and_only_chosen_policies() {
        let declared = |fields| stored(&ResolvedSpec::declared(spec(fields)));
        assert_eq!(declared(""), json!(["spark", null, null]));
        assert_eq!(declared("dialect: legacy"), json!(["legacy", null, null]));
        assert_eq!(
            declared(CHOICES),
            json!(["spark", "greatest_value", "null"])
        );
    }

    #[test]
    fn a_spec_without_a_revision_is_legacy_and_has_not_chosen_null() {
        assert_eq!(stored(&unrevised("null")), json!(["legacy", null, null]));
        assert_eq!(stored(&unrevised("fail")), json!(["legacy", null, "fail"]));
    }

    #[test]
    fn an_alter_keeps_an_omitted_dialect_and_stores_the_choices_of_its_file() {
        let chosen = alter(&unrevised("null"), spec(CHOICES)).unwrap();
        assert_eq!(stored(&chosen), json!(["legacy", "greatest_value", "null"]));
        let omitted = alter(&chosen, spec("")).unwrap();
        assert_eq!(stored(&omitted), json!(["legacy", null, null]));
        assert!(alter(&chosen, spec("dialect: spark")).is_err());
    }

    #[test]
    fn the_digest_is_that_of_the_text_without_a_revision() {
        let text = spec("on_unrepresentable: null").to_json().unwrap();
        let digest = unrevised("null").spec.digest().unwrap();
        assert_eq!(digest, Digest::of(text.as_bytes()));
    }
}
