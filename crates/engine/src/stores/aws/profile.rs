//! Profiles in the shared AWS credentials and config files.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, fs, io};

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::{
    AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider,
};
use tidegate_change::quoting::shell_word;
use tidegate_change::{Code, Error, Result};

use super::{custom_endpoint, is_enabled};
use crate::config::S3;
use crate::stores::settings::variable;

const DEFAULT: &str = "default";
const PROCESS: &str = "credential_process";
/// Ignoring one of these would silently use another identity. Tools write a process beside the logins that it performs.
const LOGINS: [&str; 3] = ["sso_session", "sso_start_url", "login_session"];

type Settings = BTreeMap<String, String>;

/// How a profile provides credentials.
pub(super) enum ProfileCredentials {
    Keys(AwsCredentialProvider),
    Process { profile: String, command: String },
}

/// Takes from the profile what the configuration and the environment leave open.
pub(super) fn apply(
    mut builder: AmazonS3Builder,
    options: &S3,
) -> Result<(AmazonS3Builder, Option<ProfileCredentials>)> {
    let named = options.profile.clone().or_else(|| variable("AWS_PROFILE"));
    let has = |key| builder.get_config_value(&key).is_some();
    let has_credentials = match (&options.profile, &named) {
        (Some(_), _) => options.access_key_id.is_some(),
        (None, Some(_)) => has(Key::AccessKeyId),
        (None, None) => has(Key::AccessKeyId) || has(Key::WebIdentityTokenFile),
    };
    if has_credentials && named.is_none() {
        return Ok((with_default_region(builder), None));
    }

    let is_required = named.is_some() && !has_credentials;
    let name = named.unwrap_or_else(|| DEFAULT.to_owned());
    let settings = match load(&name) {
        // A service account may have no readable home directory.
        Err(error) if !is_required && error.code() == Code::PermissionDenied => {
            return Ok((builder, None));
        }
        loaded => loaded?,
    };
    // Unsigned requests use no identity, and the default profile may be absent.
    let is_unsigned = is_enabled(&builder, Key::SkipSignature);
    if is_required || !(has_credentials || is_unsigned || settings.is_empty()) {
        check(&name, &settings)?;
    }

    for (key, setting) in [(Key::Region, "region"), (Key::Endpoint, "endpoint_url")] {
        if let (None, Some(value)) = (builder.get_config_value(&key), settings.get(setting)) {
            builder = builder.with_config(key, value);
        }
    }
    let credentials = match (credential_of(&settings), settings.get(PROCESS)) {
        _ if has_credentials => None,
        (Some(credential), _) => Some(ProfileCredentials::Keys(Arc::new(Profile {
            name,
            latest: Mutex::new(credential),
        }))),
        (None, command) => command.map(|command| ProfileCredentials::Process {
            profile: name,
            command: command.clone(),
        }),
    };
    Ok((builder, credentials))
}

/// Keys that were exported from a profile come without its region. The region of AWS says nothing about another store.
fn with_default_region(builder: AmazonS3Builder) -> AmazonS3Builder {
    if builder.get_config_value(&Key::Region).is_some() || custom_endpoint(&builder).is_some() {
        return builder;
    }
    match load(DEFAULT).map(|mut settings| settings.remove("region")) {
        Ok(Some(region)) => builder.with_region(region),
        Ok(None) => builder,
        Err(error) => {
            tracing::debug!(%error, "failed to read the region of the default AWS profile");
            builder
        }
    }
}

fn check(name: &str, settings: &Settings) -> Result<()> {
    let invalid = |why| Error::new(Code::InvalidArgument, format!("AWS profile {name}: {why}"));
    if settings.is_empty() {
        return Err(invalid(
            "not found in the shared credentials or config file",
        ));
    }
    if settings.contains_key("aws_access_key_id") != settings.contains_key("aws_secret_access_key")
    {
        return Err(invalid(
            "expected both aws_access_key_id and aws_secret_access_key",
        ));
    }
    let logins = LOGINS.iter().filter(|_| !settings.contains_key(PROCESS));
    let mut unsupported = ["role_arn"].iter().chain(logins);
    match unsupported.find(|key| settings.contains_key(**key)) {
        Some(key) => Err(Error::new(
            Code::Unsupported,
            format!("AWS profile {name}: {key} is not supported"),
        )
        .with_hint(format!(
            "select another profile that has `{PROCESS} = aws configure export-credentials --profile {} --format process`",
 shell_word(name)
        ))),
        None => Ok(()),
    }
}

/// Rereads the files for each request, because other tools rotate temporary credentials in them.
struct Profile {
    name: String,
    latest: Mutex<Arc<AwsCredential>>,
}

impl fmt::Debug for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Profile").field(&self.name).finish()
    }
}

#[async_trait]
impl CredentialProvider for Profile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        // While a file is being rewritten, the previous credentials stay in use.
        let current = load(&self.name).ok().as_ref().and_then(credential_of);
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(current) = current {
            *latest = current;
        }
        Ok(Arc::clone(&latest))
    }
}

fn credential_of(settings: &Settings) -> Option<Arc<AwsCredential>> {
    Some(Arc::new(AwsCredential {
        key_id: settings.get("aws_access_key_id")?.clone(),
        secret_key: settings.get("aws_secret_access_key")?.clone(),
        token: settings.get("aws_session_token").cloned(),
    }))
}

/// The credentials file takes precedence over the config file.
fn load(name: &str) -> Result<Settings> {
    let config = read("AWS_CONFIG_FILE", "config")?;
    let mut settings = if name == DEFAULT {
        section(&config, DEFAULT)
    } else {
        Settings::new()
    };
    settings.extend(section(&config, &format!("profile {name}")));
    settings.extend(section(
        &read("AWS_SHARED_CREDENTIALS_FILE", "credentials")?,
        name,
    ));
    Ok(settings)
}

/// A missing file is empty.
fn read(path_variable: &str, file: &str) -> Result<String> {
    let in_home = || Some(std::env::home_dir()?.join(".aws").join(file));
    let Some(path) = variable(path_variable).map(PathBuf::from).or_else(in_home) else {
        return Ok(String::new());
    };
    match fs::read_to_string(&path) {
        Err(e)
            if matches!(
                e.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(String::new())
        }
        text => text.map_err(|e| Error::io(path.display(), e)),
    }
}

/// One section of AWS's INI dialect. Indented lines after a key without a value are nested settings, and skipped.
fn section(text: &str, name: &str) -> Settings {
    let (mut settings, mut is_inside, mut is_nested) = (Settings::new(), false, false);
    for raw in text.lines() {
        let line = raw.trim();
        if line.starts_with(['#', ';']) || (is_nested && raw.starts_with([' ', '\t'])) {
            continue;
        }
        if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            (is_inside, is_nested) = (header.split_whitespace().eq(name.split_whitespace()), false);
        } else if is_inside && let Some((key, value)) = line.split_once('=') {
            // Only a command holds spaces. In other values, anything after one is a comment.
            let key = key.trim().to_ascii_lowercase();
            let first_word = value.split_whitespace().next();
            let value = first_word.map(|word| if key == PROCESS { value.trim() } else { word });
            is_nested = value.is_none();
            settings.extend(value.map(|value| (key, value.to_owned())));
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_skips_comments_and_nested_settings() {
        let text = "[a]\nregion=x\n[ profile  b ] ; note\r\nRegion = y # note\n#key=1\ns3 =\n  region = z\ntoken=t==\n[c]\nother=1";
        let expected = [("region", "y"), ("token", "t==")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(section(text, "profile b"), Settings::from(expected));
    }
}
