//! Finds a login among the properties of librdkafka or of Kafka's Java client. Pure.
//!
//! Our librdkafka has no HTTP client and knows no Java classes. So the login's properties are removed, and it only gets the
//! mechanism `OAUTHBEARER`.

use std::collections::BTreeMap;

use tidegate_change::Result;
use tidegate_stream::spec::invalid;

pub(crate) type Properties = BTreeMap<String, String>;

const ENDPOINT: &str = "sasl.oauthbearer.token.endpoint.url";
const METHOD: &str = "sasl.oauthbearer.method";
const JAAS: &str = "sasl.jaas.config";
const MECHANISMS: [&str; 2] = ["sasl.mechanism", "sasl.mechanisms"];
const HANDLERS: [&str; 2] = [
    "sasl.login.callback.handler.class",
    "sasl.client.callback.handler.class",
];

/// A login that needs tokens. Its values may be references.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Login {
    OAuth(Box<OAuthLogin>),
    Msk,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct OAuthLogin {
    pub(crate) token_url: String,
    pub(crate) id: Option<String>,
    pub(crate) secret: Option<String>,
    pub(crate) scope: Option<String>,
    /// `NAME=VALUE` pairs between commas, which are sent with the token.
    pub(crate) extensions: Option<String>,
    jaas_extensions: Vec<(String, String)>,
    /// Whether the id and secret are form-encoded.
    pub(crate) encodes_header: bool,
    pub(crate) ca_location: Option<String>,
    pub(crate) ca_pem: Option<String>,
    /// The Java client's way to give the id, the secret, the scope and the extensions.
    pub(crate) jaas: Option<String>,
}

impl Login {
    /// Takes the login out of some properties, if they have one.
    pub(crate) fn take(properties: &mut Properties) -> Result<Option<Self>> {
        let any = |names: &[&str], test: fn(&str) -> bool| {
            names
                .iter()
                .filter_map(|name| properties.get(*name))
                .any(|value| test(value))
        };
        let is_msk = any(&MECHANISMS, |value| {
            value.eq_ignore_ascii_case("AWS_MSK_IAM")
        }) || any(&HANDLERS, |class| class.starts_with("software.amazon.msk."));
        let is_oauth = any(&[ENDPOINT, "sasl.oauthbearer.client.id"], |_| true)
            || any(&[METHOD], |value| value.eq_ignore_ascii_case("oidc"));
        if !is_msk && !is_oauth {
            return Ok(None);
        }

        let mut take = |name: &str| properties.remove(name);
        let is_known = |value: &String| {
            ["OAUTHBEARER", "AWS_MSK_IAM"].contains(&value.to_uppercase().as_str())
        };
        if let Some(other) = MECHANISMS
            .map(&mut take)
            .iter()
            .flatten()
            .find(|value| !is_known(value))
        {
            return Err(invalid(format!(
                "Kafka property sasl.mechanism: expected OAUTHBEARER, found {other}"
            )));
        }
        drop(HANDLERS.map(&mut take));
        let login = if is_msk {
            check_msk_options(take(JAAS).as_deref())?;
            Self::Msk
        } else {
            Self::OAuth(Box::new(OAuthLogin::take(properties)?))
        };

        // These tune how the Java client retries and renews a login.
        let tuning =
            ["connect.", "read.", "retry.", "refresh."].map(|part| format!("sasl.login.{part}"));
        properties.retain(|name, _| !tuning.iter().any(|prefix| name.starts_with(prefix)));
        properties.insert(MECHANISMS[0].to_owned(), "OAUTHBEARER".to_owned());
        let protocol = properties
            .entry("security.protocol".to_owned())
            .or_insert_with(|| "SASL_SSL".to_owned());
        let is_allowed = match protocol.to_uppercase().as_str() {
            "PLAINTEXT" | "SSL" => false,
            // The token would let any listener use the node's AWS identity.
            name => !is_msk || name == "SASL_SSL",
        };
        if !is_allowed {
            return Err(invalid(format!(
                "Kafka property security.protocol: expected SASL_SSL, found {protocol}"
            )));
        }
        Ok(Some(login))
    }
}

/// Options such as `awsRoleArn` choose another identity, so they must not be ignored.
fn check_msk_options(jaas: Option<&str>) -> Result<()> {
    if jaas.is_none_or(|text| tidegate_stream::spec::is_bare_login_module(JAAS, text)) {
        return Ok(());
    }
    Err(invalid(format!("Kafka property {JAAS}: MSK IAM takes no options"))
        .with_hint("remove the property, and choose the identity in the node's environment, such as with AWS_PROFILE"))
}

impl OAuthLogin {
    fn take(properties: &mut Properties) -> Result<Self> {
        let mut take = |name: &str| properties.remove(&format!("sasl.oauthbearer.{name}"));
        take("method");
        take("sub.claim.name");
        if take("grant.type").is_some_and(|grant| grant != "client_credentials") {
            return Err(invalid(
                "Kafka property sasl.oauthbearer.grant.type: expected client_credentials",
            ));
        }
        let encodes_header = take("header.urlencode")
            .map_or(Ok(false), |text| text.to_ascii_lowercase().parse())
            .map_err(|_| {
                invalid("Kafka property sasl.oauthbearer.header.urlencode: expected true or false")
            })?;
        let token_url = take("token.endpoint.url");
        let mut client = |part: &str| {
            let names = [
                format!("client.{part}"),
                format!("client.credentials.client.{part}"),
            ];
            names.map(|name| take(&name)).into_iter().flatten().next()
        };
        let login = Self {
            token_url: token_url
                .ok_or_else(|| invalid(format!("OAuth requires the Kafka property {ENDPOINT}")))?,
            id: client("id"),
            secret: client("secret"),
            scope: take("scope"),
            extensions: take("extensions"),
            jaas_extensions: Vec::new(),
            encodes_header,
            ca_location: properties
                .remove("https.ca.location")
                .filter(|path| path != "probe"),
            ca_pem: properties.remove("https.ca.pem"),
            jaas: properties.remove(JAAS),
        };
        if login.jaas.is_none() {
            login.credentials()?;
        }
        Ok(login)
    }

    /// The client's id and secret.
    pub(crate) fn credentials(&self) -> Result<(&String, &String)> {
        self.id.as_ref().zip(self.secret.as_ref()).ok_or_else(|| {
            invalid("OAuth requires the Kafka properties sasl.oauthbearer.client.id and sasl.oauthbearer.client.secret")
        })
    }

    /// The names and values of the SASL extensions.
    pub(crate) fn extension_pairs(&self) -> Result<Vec<(String, String)>> {
        let items = split_list(self.extensions.as_deref().unwrap_or_default());
        let mut pairs = Vec::new();
        for item in items.iter().filter(|item| !item.trim().is_empty()) {
            let (name, value) = item.split_once('=').ok_or_else(|| {
                invalid("Kafka property sasl.oauthbearer.extensions: expected NAME=VALUE pairs between commas")
                    .with_hint("write a comma inside a value as \\,")
            })?;
            pairs.push((name.trim().to_owned(), value.trim().to_owned()));
        }
        pairs.extend(self.jaas_extensions.iter().cloned());
        Ok(pairs)
    }

    /// Fills in what the properties lack from a JAAS configuration, such as `Module required clientId="a" scope='b';`.
    pub(crate) fn add_jaas(&mut self, text: &str) -> Result<()> {
        // No error quotes the text, which holds the secret.
        let malformed = || {
            invalid(format!(
                "Kafka property {JAAS}: expected options such as clientId=\"ID\""
            ))
        };
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('=') {
            let name = before
                .split_whitespace()
                .next_back()
                .ok_or_else(malformed)?;
            let value;
            (value, rest) = jaas_value(after.trim_start()).ok_or_else(malformed)?;
            match (name, name.strip_prefix("extension_")) {
                ("clientId", _) => drop(self.id.get_or_insert(value)),
                ("clientSecret", _) => drop(self.secret.get_or_insert(value)),
                ("scope", _) => drop(self.scope.get_or_insert(value)),
                (_, Some(name)) => self.jaas_extensions.push((name.to_owned(), value)),
                _ => {
                    return Err(malformed().with_hint(
                        "only clientId, clientSecret, scope and extension_NAME are supported",
                    ));
                }
            }
        }
        Ok(())
    }
}

/// The items of one of librdkafka's lists, in which a backslash escapes a comma or itself.
fn split_list(text: &str) -> Vec<String> {
    let (mut items, mut item, mut chars) = (Vec::new(), String::new(), text.chars());
    while let Some(next) = chars.next() {
        match next {
            ',' => items.push(std::mem::take(&mut item)),
            '\\' => item.extend(chars.next()),
            other => item.push(other),
        }
    }
    items.push(item);
    items
}

/// The value at the start of some text, and the rest.
fn jaas_value(text: &str) -> Option<(String, &str)> {
    let mut chars = text.chars();
    let Some(quote) = chars.next().filter(|first| matches!(first, '"' | '\'')) else {
        let (value, rest) = text.split_once([' ', '\n', ';']).unwrap_or((text, ""));
        return Some((value.to_owned(), rest));
    };
    let mut value = String::new();
    loop {
        match chars.next()? {
            '\\' => value.push(chars.next()?),
            end if end == quote => return Some((value, chars.as_str())),
            other => value.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn properties(text: &str) -> Properties {
        let pairs = text.lines().filter_map(|line| line.trim().split_once('='));
        pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    #[test]
    fn both_java_forms_of_msk_iam_become_oauthbearer_over_tls() {
        for text in [
            "sasl.mechanism=AWS_MSK_IAM
             sasl.jaas.config=software.amazon.msk.auth.iam.IAMLoginModule required;
             sasl.client.callback.handler.class=software.amazon.msk.auth.iam.IAMClientCallbackHandler",
            "sasl.mechanism=OAUTHBEARER
             sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;
             sasl.login.callback.handler.class=software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler",
        ] {
            let mut given = properties(text);
            assert_eq!(Login::take(&mut given).unwrap(), Some(Login::Msk));
            assert_eq!(given, properties("sasl.mechanism=OAUTHBEARER\nsecurity.protocol=SASL_SSL"));
        }
    }

    #[test]
    fn settings_that_would_be_ignored_are_refused() {
        for text in [
            "sasl.mechanism=AWS_MSK_IAM\nsasl.jaas.config=IAMLoginModule required awsRoleArn=\"r\";",
            "sasl.mechanism=AWS_MSK_IAM\nsecurity.protocol=SASL_PLAINTEXT",
            "sasl.oauthbearer.method=oidc",
            "sasl.oauthbearer.token.endpoint.url=https://a\nsasl.oauthbearer.client.id=a",
            "sasl.oauthbearer.token.endpoint.url=https://a\nsasl.jaas.config=env:A\nsasl.mechanism=PLAIN",
        ] {
            assert!(Login::take(&mut properties(text)).is_err(), "{text}");
        }
    }

    #[test]
    fn jaas_options_may_be_quoted_in_any_way() {
        let mut login = OAuthLogin::default();
        let text = r#"a.Module required clientId=me clientSecret = "a=\" b" scope='x y' extension_pool="p";"#;
        login.add_jaas(text).unwrap();
        let found = [login.id, login.secret, login.scope].map(Option::unwrap);
        assert_eq!(found, ["me", "a=\" b", "x y"]);
    }

    #[test]
    fn the_value_of_an_extension_may_be_a_list() {
        let mut login = OAuthLogin {
            extensions: Some(r"cluster=c, pools=a\,b".to_owned()),
            ..OAuthLogin::default()
        };
        login
            .add_jaas(r#"a.Module required extension_more="d,e";"#)
            .unwrap();
        let expected = [("cluster", "c"), ("pools", "a,b"), ("more", "d,e")];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(login.extension_pairs().unwrap(), expected);
    }
}
