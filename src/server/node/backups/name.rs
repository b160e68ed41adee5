//! The name of a scheduled backup: `TIME-rREVISION-CLUSTER-DIRECTORY.backup`. Names sort by time.

use std::fmt;
use std::time::{Duration, SystemTime};

use crate::core::storage::backups::Name;

const VERIFIED: &str = ".verified";

/// The time since 1970.
pub(super) fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

impl Name {
    pub(crate) fn began(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.time
    }

    /// Accepts only the exact form that dkv writes, so a copy under a similar name is never pruned.
    pub(super) fn parse(text: &str) -> Option<Name> {
        let (time, rest) = text.strip_suffix(".backup")?.split_once("-r")?;
        let [revision, cluster, directory] = Vec::from_iter(rest.split('-')).try_into().ok()?;
        let (date, clock) = time.split_once('T')?;
        let name = Name {
            time: since_epoch(humantime::parse_rfc3339(&format!("{date}T{}", clock.replace('-', ":"))).ok()?),
            revision: revision.parse().ok()?,
            cluster: u64::from_str_radix(cluster, 16).ok()?,
            directory: u64::from_str_radix(directory, 16).ok()?,
        };
        (name.to_string() == text).then_some(name)
    }

    /// The backup that a file is, or whose marker it is.
    pub(super) fn of_file(file: &str) -> Option<Name> {
        Name::parse(file.strip_suffix(VERIFIED).unwrap_or(file))
    }

    /// The name of the small file that says that the backup has been verified.
    pub(super) fn marker(&self) -> String {
        format!("{self}{VERIFIED}")
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Name { revision, cluster, directory, .. } = *self;
        // Some file systems and tools cannot handle colons.
        let time = humantime::format_rfc3339_seconds(self.began()).to_string().replace(':', "-");
        write!(f, "{time}-r{revision}-{cluster:016x}-{directory:016x}.backup")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_form_is_a_name() {
        let name = Name::new(Duration::from_millis(86_461_500), 10, 11, 12);
        let text = "1970-01-02T00-01-01Z-r12-000000000000000a-000000000000000b.backup";
        assert_eq!((name.to_string().as_str(), Name::parse(text)), (text, Some(name)));
        for other in [format!("{text}.part"), format!("keep-{text}"), text.replace("r12", "r012"), "".into()]
        {
            assert_eq!(Name::parse(&other), None, "{other}");
        }
    }
}
