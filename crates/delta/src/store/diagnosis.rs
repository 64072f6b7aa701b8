//! The causes and remedies of the usual mistakes with a cloud store.

use std::error::Error as StdError;
use std::iter::successors;

use tidegate_change::Error;

/// The error codes in the answers of S3, Google Cloud Storage and Azure, each group with its cause and its remedy.
const KNOWN: [(&[&str], &str, &str); 7] = [
    (
        &["ExpiredToken", "TokenRefreshRequired"],
        "the credentials have expired",
        "provide new ones; to have them renewed, use a role or a profile with `credential_process` instead of exported keys",
    ),
    (
        &[
            "InvalidAccessKeyId",
            "InvalidToken",
            "SignatureDoesNotMatch",
            "AuthenticationFailed",
            "InvalidAuthenticationInfo",
        ],
        "permission denied, because the store does not accept the credentials",
        "check the key, its secret and its session token, and that they belong to this endpoint",
    ),
    (
        &["AccessDenied", "AuthorizationPermissionMismatch"],
        "permission denied",
        "a source needs the rights to list and read, and a lake also those to write and delete; on S3, these are \
         s3:ListBucket, s3:GetObject, s3:PutObject, s3:DeleteObject and s3:AbortMultipartUpload",
    ),
    (
        &["NoSuchBucket", "ContainerNotFound"],
        "the bucket does not exist",
        "create the bucket, or correct its name or the store's endpoint",
    ),
    (
        &[
            "AuthorizationHeaderMalformed",
            "IllegalLocationConstraintException",
        ],
        WRONG_REGION.0,
        WRONG_REGION.1,
    ),
    (
        &["RequestTimeTooSkewed"],
        "permission denied, because this machine's clock differs from the store's",
        "synchronize the clock",
    ),
    (
        &["SlowDown", "ServerBusy"],
        "the store throttles requests",
        "try again later, or raise stores.retry_timeout",
    ),
];
const WRONG_REGION: (&str, &str) = (
    "the store expects another region",
    "set stores.s3.region or AWS_REGION to the bucket's region, and use that region's endpoint",
);

const PLAIN_HTTP: (&str, &str) = (
    "the store's endpoint is invalid, or has no TLS",
    "correct the endpoint; for http://, set `allow_http: true` in the store's settings, or AWS_ALLOW_HTTP=true",
);
const UNADDRESSABLE: (&str, &str) = (
    "an object's key has an empty, `.` or `..` segment or a control character",
    "move the object out of this location, or delete it",
);

/// The error with which a provider of credentials has explained its own failure.
pub(crate) fn explanation_in<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    let mut causes = successors(Some(error), |&error| error.source());
    let own = causes.find_map(|cause| cause.downcast_ref::<Error>());
    own.filter(|own| own.hint().is_some())
}

/// The cause of a store's failure and its remedy, if they are known.
#[must_use]
pub fn diagnose(error: &(dyn StdError + 'static)) -> Option<(String, String)> {
    if let Some(own) = explanation_in(error) {
        return Some((own.to_string(), own.hint()?.to_owned()));
    }

    // The client keeps the store's answer only as text.
    let text = error.to_string();
    let code = text
        .split_once("<Code>")
        .and_then(|(_, rest)| rest.split_once('<'));
    let (cause, hint) = match code {
        Some((code, _)) => {
            let (_, cause, hint) = KNOWN.iter().find(|(codes, ..)| codes.contains(&code))?;
            (*cause, *hint)
        }
        None if text.contains("redirect without LOCATION") => WRONG_REGION,
        None if text.contains("builder error") => PLAIN_HTTP,
        None if text.contains("Encountered object with invalid path") => UNADDRESSABLE,
        None => return None,
    };
    Some((cause.to_owned(), hint.to_owned()))
}
