//! Static tokens. The file holds only their SHA-256 hashes: a token has 256 random bits, so it needs no slow hash.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result, yaml};
use tidegate_engine::access::Role;

/// Lets secret scanners recognize a token.
const PREFIX: &str = "tdg_";

/// The contents of `auth.tokens_file`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenFile {
    /// The tokens, in order of creation.
    pub tokens: Vec<TokenEntry>,
}

/// One token.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenEntry {
    /// Identifies the client in the audit log.
    pub name: String,
    sha256: String,
    /// What the token allows.
    pub roles: Vec<Role>,
    /// When it expires, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<i64>,
}

impl TokenFile {
    /// Reads a YAML or JSON file.
    ///
    /// # Errors
    /// An I/O error, or `INVALID_ARGUMENT` for invalid contents.
    pub fn read(path: &Path) -> Result<Self> {
        let what = format!("tokens file {}", path.display());
        let text = fs::read_to_string(path).map_err(|e| Error::io(&what, e))?;
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        let file: Self = yaml::read(&what, Code::InvalidArgument, &text).map_err(|error| {
            // The parser quotes its input, which may be a token pasted by mistake.
            match error.to_string().contains(PREFIX) {
                true => invalid(format!("{what}: expected hashes, found a token")),
                false => error,
            }
        })?;
        file.validate().map_err(|error| error.context(what))?;
        Ok(file)
    }

    /// Changes a file atomically, creating it if needed. Concurrent updates wait for each other.
    ///
    /// # Errors
    /// As [`Self::read`], or the error of `change`.
    pub fn update<T>(path: &Path, change: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let failed = |e| Error::io(format!("tokens file {}", path.display()), e);
        let path = path
            .canonicalize()
            .or_else(|_| std::path::absolute(path))
            .map_err(failed)?;
        let directory = File::open(path.parent().unwrap_or(&path)).map_err(failed)?;
        directory.lock().map_err(failed)?;
        let mut file = match Self::read(&path) {
            Err(error) if error.code() == Code::NotFound => Self::default(),
            read => read?,
        };
        let result = change(&mut file)?;
        file.validate()?;
        file.replace(&path)
            .and_then(|()| directory.sync_all())
            .map_err(failed)?;
        Ok(result)
    }

    /// Adds a random token and returns it. It cannot be recovered later.
    ///
    /// # Errors
    /// `INTERNAL` if the operating system provides no randomness.
    pub fn create(
        &mut self,
        name: String,
        roles: Vec<Role>,
        expires_at_ms: Option<i64>,
    ) -> Result<String> {
        let mut secret = [0; 32];
        SystemRandom::new()
            .fill(&mut secret)
            .map_err(|_| Error::internal("failed to generate a token"))?;
        let token = format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(secret));
        self.tokens.push(TokenEntry {
            name,
            sha256: sha256(&token),
            roles,
            expires_at_ms,
        });
        Ok(token)
    }

    /// Removes a token.
    ///
    /// # Errors
    /// `NOT_FOUND`.
    pub fn revoke(&mut self, name: &str) -> Result<()> {
        let index = self.tokens.iter().position(|entry| entry.name == name);
        let missing = || {
            Error::new(Code::NotFound, "no token has that name")
                .with_hint("`tidegate token list` shows the names")
        };
        self.tokens.remove(index.ok_or_else(missing)?);
        Ok(())
    }

    /// Compares hashes, so the time that it takes reveals nothing about a token.
    pub(super) fn find(&self, token: &str) -> Option<&TokenEntry> {
        let hash = sha256(token);
        self.tokens
            .iter()
            .find(|entry| entry.sha256.eq_ignore_ascii_case(&hash))
    }

    fn validate(&self) -> Result<()> {
        let mut names = BTreeSet::new();
        for TokenEntry { name, sha256, .. } in &self.tokens {
            if name.is_empty() {
                return Err(invalid("a token name must not be empty".to_owned()));
            }
            if !names.insert(name) {
                return Err(invalid(format!("a token named {name:?} already exists")));
            }
            if sha256.len() != 64 || !sha256.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                return Err(invalid(format!(
                    "token {name:?}: expected 64 hexadecimal digits in sha256"
                )));
            }
        }
        Ok(())
    }

    fn replace(&self, path: &Path) -> io::Result<()> {
        let temporary = path.with_added_extension("new");
        let mut file = File::create(&temporary)?;
        // The node may run as another user, and must still be able to read the file.
        if let Ok(previous) = fs::metadata(path) {
            file.set_permissions(previous.permissions())?;
            fchown(&file, Some(previous.uid()), Some(previous.gid()))?;
        }
        writeln!(file, "{}", serde_json::to_string_pretty(self)?)?;
        file.sync_all()?;
        fs::rename(temporary, path)
    }
}

fn sha256(token: &str) -> String {
    hex::encode(digest(&SHA256, token.as_bytes()))
}

fn invalid(message: String) -> Error {
    Error::new(Code::InvalidArgument, message)
}
