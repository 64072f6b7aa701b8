//! JSON Schemas of what users write, derived from the types that parse it. Doc comments become the descriptions.

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema};
use serde_json::Value;

/// The schema of a type in draft 7, which editors support best, and without references.
#[must_use]
pub fn of<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::draft07()
        .with(|own| own.inline_subschemas = true)
        .with_transform(RecursiveTransform(join_lines));
    settings
        .into_generator()
        .into_root_schema_for::<T>()
        .to_value()
}

/// Removes the line breaks of a doc comment, but keeps its paragraphs.
fn join_lines(schema: &mut Schema) {
    if let Some(Value::String(text)) = schema.get_mut("description") {
        let paragraphs = text.split("\n\n").map(|own| own.replace('\n', " "));
        *text = Vec::from_iter(paragraphs).join("\n\n");
    }
}

/// Declares the schema of a type that has its own `Deserialize`.
#[macro_export]
macro_rules! written_as {
    ($name:ident, $keywords:tt) => {
        impl ::schemars::JsonSchema for $name {
            fn schema_name() -> ::std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut ::schemars::SchemaGenerator) -> ::schemars::Schema {
                ::schemars::json_schema!($keywords)
            }
        }
    };
}
