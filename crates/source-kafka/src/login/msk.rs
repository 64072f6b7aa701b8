//! MSK IAM. The token is a presigned URL for the action `kafka-cluster:Connect`, in URL-safe base64.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use object_store::aws::{AwsCredential, AwsCredentialProvider};
use tidegate_change::{Code, Error, Result};
use tidegate_engine::{Presigning, RemoteStores};
use tidegate_stream::spec::invalid;

use super::Token;

/// A signature is valid only as long as its credentials, which are renewed five minutes before they expire.
const RENEWAL_MS: i64 = 60_000;

/// Signs with the credentials that the environment gives AWS's own tools, and never with those of `stores.s3`.
pub(crate) struct MskSigner {
    credentials: AwsCredentialProvider,
    region: String,
}

impl MskSigner {
    pub(crate) fn new(brokers: &[String], chosen_region: Option<&str>) -> Result<Self> {
        let (credentials, default_region) = RemoteStores::default().aws_identity()?;
        let region = Self::region(brokers, chosen_region)?
            .map(str::to_owned)
            .or(default_region);
        let region = region.ok_or_else(|| {
            invalid("MSK IAM: the region is not known").with_hint("set source.kafka.aws_region")
        })?;
        Ok(Self {
            credentials,
            region,
        })
    }

    /// The region that the pipeline file names, directly or in the brokers' names.
    pub(crate) fn region<'a>(
        brokers: &'a [String],
        chosen: Option<&'a str>,
    ) -> Result<Option<&'a str>> {
        let of_broker = |broker: &'a String| {
            let (name, _) = broker.split_once(".amazonaws.com")?;
            let (rest, region) = name.rsplit_once('.')?;
            (rest.ends_with(".kafka") || rest.ends_with(".kafka-serverless")).then_some(region)
        };
        match (chosen, brokers.iter().find_map(of_broker)) {
            (Some(chosen), Some(named)) if chosen != named => Err(invalid(format!(
                "source.kafka.aws_region: expected {named}, the region of the brokers, found {chosen}"
            ))),
            (chosen, named) => Ok(chosen.or(named)),
        }
    }

    pub(super) async fn sign(&self, now_ms: i64) -> Result<Token> {
        let credential = self.credentials.get_credential().await;
        let credential = credential.map_err(|e| {
            Error::new(Code::PermissionDenied, "MSK IAM: found no AWS credentials").with_source(e)
        })?;
        Ok(token(&self.region, &credential, now_ms))
    }
}

fn token(region: &str, credential: &AwsCredential, now_ms: i64) -> Token {
    let presigning = Presigning {
        host: &format!("kafka.{region}.amazonaws.com"),
        service: "kafka-cluster",
        region,
        parameters: &[("Action", "kafka-cluster:Connect")],
    };
    // AWS's signers append their name after signing.
    let url = format!(
        "https://{}&User-Agent=tidegate",
        presigning.url(credential, now_ms)
    );
    Token {
        value: BASE64_URL_SAFE_NO_PAD.encode(url),
        renew_ms: now_ms + RENEWAL_MS,
        expires_ms: (now_ms / 1000 + Presigning::LIFETIME_SECONDS) * 1000,
        advice: format!(
            "the login was signed for region {region}; check that the cluster is there, and that the node's AWS identity is \
             allowed kafka-cluster:Connect"
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// The signatures are those of aws-msk-iam-sasl-signer-python 1.0.2 at 2027-01-05T03:04:05Z.
    #[test]
    fn tokens_are_signed_as_by_the_signer_of_aws() {
        for (session, signature) in [
            (
                None,
                "f44f2cbba2b42ddd502a74e6f558af7c4c26e9a578157bc453926d8cd5bd6187",
            ),
            (
                Some("a/b+c= d"),
                "daeb132ee268981638e5c65116e5c5df29c1107aec1a267a167cf377abd26ea2",
            ),
        ] {
            let credential = AwsCredential {
                key_id: "test".to_owned(),
                secret_key: "sesame".to_owned(),
                token: session.map(str::to_owned),
            };
            let token = token("eu-west-1", &credential, 1_799_118_245_678);
            let url =
                String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(token.value).unwrap()).unwrap();
            assert!(url.starts_with(
                "https://kafka.eu-west-1.amazonaws.com/?Action=kafka-cluster%3AConnect&"
            ));
            let query =
                BTreeMap::from_iter(url::Url::parse(&url).unwrap().query_pairs().into_owned());
            assert_eq!(query["X-Amz-Signature"], signature);
            assert_eq!(token.expires_ms, 1_799_119_145_000);
        }
    }

    #[test]
    fn the_brokers_name_their_region() {
        for broker in [
            "b-1.shop.a1b2c3.c2.kafka.eu-west-1.amazonaws.com:9098",
            "boot-a1b2.c2.kafka-serverless.eu-west-1.amazonaws.com:9098",
        ] {
            let brokers = [broker.to_owned()];
            assert_eq!(
                MskSigner::region(&brokers, None).unwrap(),
                Some("eu-west-1")
            );
            assert!(MskSigner::region(&brokers, Some("us-east-1")).is_err());
        }
    }
}
