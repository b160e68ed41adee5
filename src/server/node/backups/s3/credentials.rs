//! The keys for S3, from the variables and the file that Amazon's tools use.

use std::env;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;

use crate::server::tls::text::{self, bare};

/// The first of these variables that has a value.
pub(super) fn variable(names: &[&str]) -> Option<String> {
    for name in names {
        let Ok(text) = env::var(name) else { continue };
        let value = bare(&text);
        if !value.is_empty() {
            return Some(value.to_owned());
        }
    }
    None
}

/// The latest keys. They are read again for each request, because an agent may renew them during a long upload.
#[derive(Debug)]
pub(super) struct Keys(Mutex<Arc<AwsCredential>>);

impl Keys {
    pub(super) fn new() -> io::Result<Keys> {
        Ok(Keys(Mutex::new(Arc::new(load()?))))
    }
}

#[async_trait]
impl CredentialProvider for Keys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut latest = self.0.lock().expect("no holder panics");
        // The agent may be in the middle of writing the file. If it stays unreadable, the next backup reports that.
        if let Ok(renewed) = load() {
            *latest = Arc::new(renewed);
        }
        Ok(Arc::clone(&latest))
    }
}

/// Reads the keys, and checks that they can go into a header.
fn load() -> io::Result<AwsCredential> {
    let keys = find()?;
    let token = keys.token.as_deref().unwrap_or_default();
    if !token.bytes().chain(keys.key_id.bytes()).all(|byte| byte.is_ascii_graphic()) {
        return Err(io::Error::other(
            "the access key id or the session token for S3 has a space or a special character",
        ));
    }
    // Other stores than Amazon's allow any secret, so this refuses only what copying and pasting leaves behind.
    if keys.secret_key.contains(['“', '”', '‘', '’', '\u{200b}', char::REPLACEMENT_CHARACTER]) {
        return Err(io::Error::other(
            "the secret access key for S3 has a typographic quote or an invisible character, or is not UTF-8",
        ));
    }
    Ok(keys)
}

/// The variables take precedence over the file.
fn find() -> io::Result<AwsCredential> {
    if let Some(credentials) = of(|name| variable(&[&name.to_uppercase()])) {
        return Ok(credentials);
    }
    let path = match variable(&["AWS_SHARED_CREDENTIALS_FILE"]) {
        Some(path) => PathBuf::from(path),
        None => env::home_dir().unwrap_or_default().join(".aws/credentials"),
    };
    let profile = variable(&["AWS_PROFILE"]).unwrap_or_else(|| "default".to_owned());
    read_profile(&path, &profile).map_err(|error| {
        io::Error::other(format!(
            "no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or provide {} ({error})",
            path.display()
        ))
    })
}

fn read_profile(path: &Path, profile: &str) -> io::Result<AwsCredential> {
    let text = text::read(path)?;
    let found = of(|name| setting(&text, profile, name).map(str::to_owned));
    found.ok_or_else(|| {
        io::Error::other(format!("[{profile}] lacks aws_access_key_id or aws_secret_access_key"))
    })
}

fn of(get: impl Fn(&str) -> Option<String>) -> Option<AwsCredential> {
    Some(AwsCredential {
        key_id: get("aws_access_key_id")?,
        secret_key: get("aws_secret_access_key")?,
        token: get("aws_session_token"),
    })
}

/// A value in one section of an INI file.
fn setting<'a>(text: &'a str, profile: &str, name: &str) -> Option<&'a str> {
    let section = |line: &'a str| Some(line.strip_prefix('[')?.split_once(']')?.0.trim());
    let lines = text.trim_start_matches('\u{feff}').split(['\n', '\r']).map(str::trim);
    let lines = lines.skip_while(|line| section(line) != Some(profile)).skip(1);
    let mut pairs =
        lines.take_while(|line| section(line).is_none()).filter_map(|line| line.split_once(['=', ':']));
    let (_, value) = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
    // A secret of another store than Amazon's may begin with the sign of a comment.
    Some(bare(value.trim())).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_comments_are_no_part_of_a_value() {
        for line in ["a = \"x#y\"", "a='x#y' # note", "a = x#y  ; note", "a = x#y\rb = z"] {
            assert_eq!(setting(&format!("[default]\n{line}"), "default", "a"), Some("x#y"), "{line}");
        }
    }

    #[test]
    fn a_setting_belongs_to_its_profile() {
        let text =
            "\u{feff}[default]\r\n# a = 0\r\nA=1=\r\n\r\n[ other ] ; note\r\n  a = 2\r\nb = 3\r\nc =\r\n";
        assert_eq!([setting(text, "default", "a"), setting(text, "other", "a")], [Some("1="), Some("2")]);
        assert_eq!(
            [("default", "b"), ("other", "c"), ("third", "a")].map(|it| setting(text, it.0, it.1)),
            [None; 3]
        );
    }
}
