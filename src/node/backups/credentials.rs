//! The credentials for S3, from the variables and the file that Amazon's tools use. There is no other source.

use std::env;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

use rusty_s3::Credentials;

/// A longer file is the wrong file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The first of these variables that has a value.
pub(super) fn variable(names: &[&str]) -> Option<String> {
    names
        .iter()
        .filter_map(|name| Some(env::var(name).ok()?.trim().to_owned()))
        .find(|value| !value.is_empty())
}

/// The variables take precedence over the file.
pub(super) fn load() -> io::Result<Credentials> {
    if let Some(credentials) = of(|name| variable(&[&name.to_uppercase()])) {
        return Ok(credentials);
    }
    let default = || env::home_dir().unwrap_or_default().join(".aws/credentials");
    let path = variable(&["AWS_SHARED_CREDENTIALS_FILE"]).map_or_else(default, PathBuf::from);
    let profile = variable(&["AWS_PROFILE"]).unwrap_or_else(|| "default".to_owned());
    let text = File::open(&path).and_then(|file| io::read_to_string(file.take(FILE_BYTES_MAX)));
    let found = text.and_then(|text| {
        of(|name| setting(&text, &profile, name).map(str::to_owned)).ok_or_else(|| {
            io::Error::other(format!("[{profile}] lacks aws_access_key_id or aws_secret_access_key"))
        })
    });
    found.map_err(|error| {
        io::Error::other(format!(
            "no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or provide {} ({error})",
            path.display()
        ))
    })
}

fn of(get: impl Fn(&str) -> Option<String>) -> Option<Credentials> {
    let key = get("aws_access_key_id")?;
    let secret = get("aws_secret_access_key")?;
    Some(match get("aws_session_token") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

/// A value in one section of an INI file.
fn setting<'a>(text: &'a str, profile: &str, name: &str) -> Option<&'a str> {
    let section = |line: &'a str| Some(line.strip_prefix('[')?.split_once(']')?.0.trim());
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let lines = lines.skip_while(|line| section(line) != Some(profile)).skip(1);
    let mut pairs = lines.take_while(|line| section(line).is_none()).filter_map(|line| line.split_once('='));
    let (_, value) = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
    Some(value.trim()).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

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
