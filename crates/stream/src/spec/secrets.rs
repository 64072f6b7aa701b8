//! Secrets appear in a pipeline file only as `env:NAME` or `file:PATH` references.

use tidegate_change::{Result, SecretPlace};

/// Whether the value of a Kafka property is a secret.
pub fn is_secret(property: &str) -> bool {
    [
        "password",
        "secret",
        "passphrase",
        "key.pem",
        "jaas.config",
        "oauthbearer.config",
        "user.info",
    ]
    .iter()
    .any(|word| property.contains(word))
}

/// The value of a reference, or the text itself if it is not one.
pub fn resolve(text: &str) -> Result<String> {
    SecretPlace::parse(text).map_or_else(|_| Ok(text.to_owned()), |place| place.read())
}

/// Whether a Kafka property is a JAAS configuration without options, which can hold no secret.
pub fn is_bare_login_module(property: &str, value: &str) -> bool {
    let words = Vec::from_iter(value.trim().trim_end_matches(';').split_whitespace());
    property == "sasl.jaas.config"
        && matches!(words[..], [module, "required"] if module.ends_with("LoginModule"))
}
