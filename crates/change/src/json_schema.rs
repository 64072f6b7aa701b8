//! JSON Schemas of what users write, derived from the types that parse it. Doc comments become the descriptions.

use schemars::JsonSchema;
use schemars::r#gen::SchemaSettings;
use schemars::schema::{Schema, SchemaObject};
use serde_json::{Value, json};

/// The schema of a type in draft 7, which editors support best, and without references.
#[must_use]
pub fn of<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::draft07().with(|own| own.inline_subschemas = true);
    json!(settings.into_generator().into_root_schema_for::<T>())
}

/// A schema with the keywords of a JSON object.
#[must_use]
pub fn literal(keywords: &Value) -> Schema {
    Schema::Object(SchemaObject {
        extensions: keywords
            .as_object()
            .cloned()
            .into_iter()
            .flatten()
            .collect(),
        ..SchemaObject::default()
    })
}

/// Declares the schema of a type that has its own `Deserialize`.
#[macro_export]
macro_rules! written_as {
    ($name:ident, $keywords:tt) => {
        impl ::schemars::JsonSchema for $name {
            fn schema_name() -> String {
                stringify!($name).to_owned()
            }

            fn json_schema(
                _: &mut ::schemars::r#gen::SchemaGenerator,
            ) -> ::schemars::schema::Schema {
                $crate::json_schema::literal(&::serde_json::json!($keywords))
            }
        }
    };
}
