//! Verifies the signature and the claims of a JWT.
//!
//! Claims are checked here because `jsonwebtoken` reads the system clock, and rejects fractional timestamps when
//! `serde_json` has arbitrary precision.

use aws_lc_rs::signature::{
    self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind};
use serde_json::Value;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::access::{Principal, Role};

use crate::config::Oidc;

/// Tolerated clock skew between the provider and the node.
const LEEWAY_SECONDS: f64 = 30.0;
/// Claims that hold OAuth scopes.
const SCOPE_CLAIMS: [&str; 3] = ["scope", "scopes", "scp"];

pub(super) fn rejected(reason: &str) -> Error {
    Error::new(Code::PermissionDenied, format!("invalid token: {reason}"))
}

/// The claims of a token, if the key signed it.
pub(super) fn verified_claims(
    token: &str,
    algorithm: Algorithm,
    key: &DecodingKey,
) -> Option<Value> {
    let (message, signature) = token.rsplit_once('.')?;
    verify(
        key,
        algorithm,
        message.as_bytes(),
        &BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?,
    )?;
    let (_, payload) = message.split_once('.')?;
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(payload).ok()?).ok()
}

/// Accepts only asymmetric algorithms that match the key's type.
fn verify(key: &DecodingKey, algorithm: Algorithm, message: &[u8], signed: &[u8]) -> Option<()> {
    match key.kind() {
        DecodingKeyKind::RsaModulusExponent { n, e } => {
            let parameters = match algorithm {
                Algorithm::RS256 => &signature::RSA_PKCS1_2048_8192_SHA256,
                Algorithm::RS384 => &signature::RSA_PKCS1_2048_8192_SHA384,
                Algorithm::RS512 => &signature::RSA_PKCS1_2048_8192_SHA512,
                Algorithm::PS256 => &signature::RSA_PSS_2048_8192_SHA256,
                Algorithm::PS384 => &signature::RSA_PSS_2048_8192_SHA384,
                Algorithm::PS512 => &signature::RSA_PSS_2048_8192_SHA512,
                _ => return None,
            };
            // Some providers publish the modulus with a sign byte.
            let n = n.strip_prefix(&[0]).unwrap_or(n);
            RsaPublicKeyComponents { n, e: e.as_slice() }
                .verify(parameters, message, signed)
                .ok()
        }
        DecodingKeyKind::SecretOrDer(point) => {
            let curve: &'static dyn VerificationAlgorithm = match (key.family(), algorithm) {
                (AlgorithmFamily::Ec, Algorithm::ES256) => &signature::ECDSA_P256_SHA256_FIXED,
                (AlgorithmFamily::Ec, Algorithm::ES384) => &signature::ECDSA_P384_SHA384_FIXED,
                (AlgorithmFamily::Ed, Algorithm::EdDSA) => &signature::ED25519,
                _ => return None,
            };
            UnparsedPublicKey::new(curve, point)
                .verify(message, signed)
                .ok()
        }
    }
}

/// The client that verified claims describe.
pub(super) fn principal_of(claims: &Value, config: &Oidc, now_ms: i64) -> Result<Principal> {
    let is = |found: &Value, wanted: &Option<String>| {
        wanted.as_ref().is_some_and(|wanted| found == wanted)
    };
    if !is(&claims["iss"], &config.issuer) {
        return Err(rejected("wrong issuer"));
    }
    // Amazon Cognito's access tokens have no audience, and name the client instead.
    let audiences = claims.get("aud").unwrap_or_else(|| &claims["client_id"]);
    if !items(audiences)
        .iter()
        .any(|audience| is(audience, &config.audience))
    {
        return Err(rejected("wrong audience"));
    }
    let now = now_ms as f64 / 1_000.0;
    let time = |name: &str| {
        claims[name]
            .as_f64()
            .ok_or_else(|| rejected(&format!("expected a numeric {name} claim")))
    };
    if time("exp")? + LEEWAY_SECONDS <= now {
        return Err(rejected("expired"));
    }
    if claims.get("nbf").is_some() && time("nbf")? - LEEWAY_SECONDS > now {
        return Err(rejected("not valid yet"));
    }
    let subject = claims["sub"]
        .as_str()
        .ok_or_else(|| rejected("expected a sub claim"))?;
    Ok(Principal {
        name: format!("oidc:{subject}"),
        roles: roles_of(claims, config),
    })
}

fn roles_of(claims: &Value, config: &Oidc) -> Vec<Role> {
    // Namespaced claims are URLs, whose dots are not a path.
    let nested = || {
        config
            .roles_claim
            .split('.')
            .fold(claims, |value, name| &value[name])
    };
    let claim = claims.get(&config.roles_claim).unwrap_or_else(nested);
    // Only scopes are separated by spaces: the name of a group may contain them.
    let name = config.roles_claim.rsplit(['.', '/']).next();
    let is_scope = name.is_some_and(|name| SCOPE_CLAIMS.contains(&name));
    let values = items(claim).iter().filter_map(Value::as_str);
    let values = values.flat_map(|value| value.split(move |c: char| is_scope && c == ' '));
    let groups = values.flat_map(|value| {
        config
            .groups
            .iter()
            .filter(move |group| group.name == value)
    });
    groups
        .flat_map(|group| group.roles.iter().cloned())
        .collect()
}

/// A claim that may be one value or a list.
fn items(claim: &Value) -> &[Value] {
    match claim {
        Value::Array(items) => items,
        one => std::slice::from_ref(one),
    }
}
