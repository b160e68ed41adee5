//! `dkv recover`: when most members are gone for good, a new cluster begins with one that is left.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use super::{FAILED, USAGE, fail, initial_cluster, print};
use crate::node::damage::{Damage, Kind};
use crate::node::disk::Directory;
use crate::node::founding::{BEFORE, Founding, Remains, draw, finish, remains, replace, stranger};
use crate::node::wal::{OpenError, SEGMENT_BYTES};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// The directory of the member that is left, which is stopped
    directory: PathBuf,
    /// Make it the only member of a new cluster. What only others had is lost
    #[arg(long, required = true)]
    force_new_cluster: bool,
    /// The member's name in the new cluster
    #[arg(long, default_value = "default")]
    name: String,
    /// The new cluster's token [default: drawn at random]
    #[arg(long, value_name = "TOKEN")]
    initial_cluster_token: Option<String>,
    /// Do not ask
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    match recover(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Ended::Output(status)) => status,
        Err(Ended::Refused(status, reason)) => {
            fail(status, &format_args!("{}: {reason}", arguments.directory.display()))
        }
    }
}

/// Why it ended early.
enum Ended {
    /// There is nowhere to print to.
    Output(ExitCode),
    /// Nothing was changed, for this reason.
    Refused(u8, String),
}

impl From<ExitCode> for Ended {
    fn from(status: ExitCode) -> Ended {
        Ended::Output(status)
    }
}

impl From<io::Error> for Ended {
    fn from(error: io::Error) -> Ended {
        Ended::Refused(FAILED, error.to_string())
    }
}

fn recover(arguments: &Arguments) -> Result<(), Ended> {
    let Arguments { directory: path, name, initial_cluster_token, yes, .. } = arguments;
    initial_cluster::check_name(name).map_err(|reason| Ended::Refused(USAGE, reason))?;
    // None is made where there is none, and nothing in one that is somebody else's.
    let found = Directory::look_at(path).map_err(|error| Ended::Refused(USAGE, error.to_string()))?;
    if let Some(name) = stranger(&found)? {
        return Err(Ended::Refused(USAGE, format!("it is no member's directory: {name} is in it")));
    }
    let disk = Directory::take(path)?;
    finish(&disk)?;
    let remains = remains(&disk).map_err(unusable)?;
    let token = match initial_cluster_token {
        Some(token) => token.clone(),
        None => format!("{:016x}", draw()?[0]),
    };
    let members = [(name.clone(), String::new())].into();
    let identity = initial_cluster::identity(name, &members, &token).expect("it is the only one");
    if identity.cluster == remains.identity.cluster {
        let reason =
            "the new cluster would have the id of the one before: choose another --initial-cluster-token";
        return Err(Ended::Refused(USAGE, reason.to_owned()));
    }
    print(&warning(path.display(), &remains))?;
    if !yes {
        print("\nType yes to go on: ")?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        if answer.trim() != "yes" {
            return Err(Ended::Refused(FAILED, "nothing was changed".to_owned()));
        }
    }
    let kept = path.join(BEFORE);
    let taken = |error: io::Error| {
        let reason = format!(
            "{} is to keep what is there, and cannot be made: {error}. Move away what an earlier recovery left",
            kept.display()
        );
        Ended::Refused(FAILED, reason)
    };
    disk.make_directory(BEFORE).map_err(taken)?;
    let founding = Founding {
        identity,
        members: initial_cluster::ids(&members),
        state: &remains.state,
        drawn: draw()?,
        segment_bytes: SEGMENT_BYTES,
    };
    replace(&disk, &founding)?;
    let (place, kept) = (path.display(), kept.display());
    print(&format!(
        "\nDone. What was there is in {kept}, a directory as it was. The new cluster starts with\n  dkv serve --name {name} \
         --data-dir {place} --initial-cluster {name}=ADDRESS --initial-cluster-token {token}\n"
    ))?;
    Ok(())
}

/// Why a directory cannot be the beginning of a cluster, and what can: nobody is left who could let a new member join.
fn unusable(error: io::Error) -> Ended {
    let reason = match error.get_ref().and_then(|error| error.downcast_ref::<OpenError>()) {
        Some(OpenError::Damaged(Damage { kind, file, offset_bytes, reason, .. }))
            if *kind != Kind::OtherVersion =>
        {
            format!(
                "{file} cannot be used, as byte {offset_bytes} shows: {reason}. Nothing was changed. Take the directory of \
                 another member, or a backup with `dkv snapshot restore`"
            )
        }
        _ => error.to_string(),
    };
    Ended::Refused(FAILED, reason)
}

/// What whoever does this has to know.
fn warning(place: impl std::fmt::Display, remains: &Remains) -> String {
    let Remains { identity, configuration, committed, last, lost, .. } = remains;
    let mut text = format!(
        "{place} is that of member {:x} of cluster {:016x}, in which {configuration} took part.\n\n\
         LOST is whatever only the others have: every write after entry {last}, also those that clients were told are done. If \
         there are several directories left, `dkv doctor DIRECTORY…` says whose log reaches furthest.\n",
        identity.member, identity.cluster
    );
    let id = &identity.member;
    if !configuration.contains(*id) {
        text.push_str(
            "REMOVED is this member from its cluster, as it knows itself, and nothing reached it after that. Take any other \
             directory that is left.\n",
        );
    } else if !configuration.is_voter(*id) {
        text.push_str(
            "A LEARNER is this member: writes were done without it, and it may lack many. A voter's directory is better.\n",
        );
    }
    if let Some(lost) = lost {
        text.push_str(&format!(
            "LOST too is the end of its own log: it had applied up to entry {lost}, and the file with that is gone or damaged.\n"
        ));
    }
    if last.index > committed.index {
        let (first, count) = (committed.index.next(), last.index.0 - committed.index.0);
        text.push_str(&format!(
            "NOT KNOWN to have been committed are the last {count} entries of its own log, from {first} on. All are kept: a \
             write may appear whose client was told that it failed. `dkv wal dump {place}` shows them.\n"
        ));
    }
    text.push_str(
        "The others must never run again with what they have: together they could go on as the old cluster, beside the new \
         one. Remove their directories.\n",
    );
    text
}
