//! The event by which a member tells its supervisor how its startup ended.
//!
//! If the variable [`Event::VARIABLE`] is set, `dkv serve` prints the event on standard output as one line of JSON:
//!
//! ```text
//! {"event":"serving","message":"n1 serves clients on 127.0.0.1:2379, …"}
//! {"event":"listen_failed","address":"127.0.0.1:2380"}
//! ```
//!
//! Release 0.1.0 ignores the variable and prints only sentences. `dkv torture --server` can start that release, so
//! [`Event::parse`] accepts its sentences too.

use std::io::{self, Write};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::ChildStdout;
use tokio::sync::oneshot;

/// How a member's startup ended.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Event {
    /// The member serves clients. The message is for the user.
    Serving { message: String },
    /// The member cannot listen on this address and is about to exit.
    ListenFailed { address: String },
}

impl Event {
    /// Asks for events. It is a variable and not a flag, because release 0.1.0 rejects unknown flags.
    pub(crate) const VARIABLE: &str = "DKV_SUPERVISOR_EVENTS";

    /// Prints the event if a supervisor has asked for events, and returns whether one has.
    pub(crate) fn report(&self) -> bool {
        let is_supervised = std::env::var_os(Event::VARIABLE).is_some();
        if is_supervised {
            let line = serde_json::to_string(self).expect("an event holds only strings");
            // A supervisor that has closed the pipe no longer waits for the event.
            writeln!(io::stdout(), "{line}").ok();
        }
        is_supervised
    }

    /// Reads a line of a member's output.
    pub(crate) fn parse(line: &str) -> Option<Event> {
        serde_json::from_str(line).ok().or_else(|| Event::parse_0_1_0(line))
    }

    /// Release 0.1.0 prints the first sentence on standard output and the second one in its log.
    fn parse_0_1_0(line: &str) -> Option<Event> {
        if line.contains(" serves clients on ") {
            return Some(Event::Serving { message: line.to_owned() });
        }
        let (address, _reason) = line.split_once("cannot listen on ")?.1.split_once(": ")?;
        Some(Event::ListenFailed { address: address.to_owned() })
    }
}

/// Sends the first event in a member's output. Discards all other output, so that the member never blocks on it.
pub(super) async fn read(stdout: ChildStdout, first: oneshot::Sender<Event>) {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        if let Some(event) = Event::parse(&line) {
            first.send(event).ok();
            tokio::io::copy(lines.get_mut(), &mut tokio::io::sink()).await.ok();
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sentences_of_release_0_1_0_are_events() {
        let serving = "n1 serves clients on 127.0.0.1:2379, keeps everything in n1, is process 7";
        assert_eq!(Event::parse(serving), Some(Event::Serving { message: serving.to_owned() }));
        let failed = "2026-01-01T00:00:00Z dkv: n1: cannot listen on 127.0.0.1:2380: Address already in use";
        assert_eq!(Event::parse(failed), Some(Event::ListenFailed { address: "127.0.0.1:2380".to_owned() }));
        assert_eq!(Event::parse("running 1 test"), None);
    }
}
