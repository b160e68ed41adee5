//! `--join`, `--bootstrap-expect` and `--replace`: their flags, and the identity that they lead to.

use std::io;
use std::path::Path;

use super::config::Config;
use super::initial_cluster::{InitialClusterError, Url, check_name, id};
use super::ports::Ports;
use crate::core::raft::NodeId;
use crate::core::requests::joins::{Application, NAME_BYTES_MAX, URL_BYTES_MAX};
use crate::server::node::Address;
use crate::server::node::disk::Directory;
use crate::server::node::links::Links;
use crate::server::node::member::Identity;
use crate::server::node::metadata::Metadata;
use crate::server::node::server::Settings;
use crate::server::node::transport::discovery::{
    self, Ballot, Candidate, Check, NotJoined, SEEDS_MAX, Terms, cluster_id,
};
use crate::server::node::transport::rpc::Welcome;
use crate::server::node::transport::token::{DEFAULT_TOKEN, Tokens};

#[derive(clap::Args, Debug, Clone)]
pub(super) struct JoinFlags {
    /// Peer addresses of members; a new process asks them to add it, and needs no --initial-cluster
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',', conflicts_with = "initial_cluster")]
    join: Vec<String>,
    /// Bootstrap a cluster of this many members, at most 9; --join lists the same addresses, one for each, on all of them
    #[arg(long, value_name = "MEMBERS", value_parser = clap::value_parser!(u8).range(1..=i64::from(SEEDS_MAX)))]
    bootstrap_expect: Option<u8>,
    /// With --join or --replace, stay a learner
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", value_name = "BOOL")]
    learner: bool,
    /// Stay a learner until the leader needs a replacement for a dead voter; pass it at every start
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", value_name = "BOOL")]
    pub(super) spare: bool,
    /// If the data directory is empty, remove the lost member that has this --name, and join in its place
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", value_name = "BOOL")]
    pub(super) replace: bool,
}

/// Why the flags for joining are invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinFlagsError {
    #[error(transparent)]
    Address(#[from] InitialClusterError),
    #[error("--bootstrap-expect {0} needs --join with {0} different addresses, one for each initial member")]
    SeedCount(u8),
    #[error("--join is empty: pass the peer address of a member")]
    NoSeed,
    #[error("--join has the wildcard address {0}: pass an address at which other machines reach that member")]
    Wildcard(Url),
    #[error("--learner needs --join. For `dkv member add`, pass --learner to that command")]
    LearnerWithoutJoin,
    #[error("--replace needs the --name of the lost member")]
    ReplaceWithoutName,
    #[error("the initial members of a cluster are voters: omit --learner and --spare, or --bootstrap-expect")]
    InitialLearner,
    #[error("--join has {0}, but {state}", state = if .0.uses_tls { "--peer-cert-file is not set" } else { "this member has a peer certificate, so peers use TLS" })]
    SchemeMismatch(Url),
    #[error("with --join, a name can have at most {NAME_BYTES_MAX} bytes and a peer URL {URL_BYTES_MAX}")]
    TooLong,
    #[error("cannot find the local address that routes to {0} ({1}): set --initial-advertise-peer-urls")]
    NoOwnAddress(Url, io::Error),
}

/// How a process finds its cluster.
pub(super) struct Joining {
    pub(super) seeds: Vec<String>,
    pub(super) bootstraps: bool,
    flags: JoinFlags,
    /// Whether the member is named after its id.
    is_unnamed: bool,
    /// The peer URL that it advertises.
    pub(super) own: Url,
    /// The client address, if it has chosen one.
    pub(super) clients: Option<String>,
}

/// The other settings that matter for joining.
pub(super) struct Applicant<'a> {
    pub(super) name: Option<&'a str>,
    pub(super) directory: &'a Path,
    pub(super) advertise: Option<&'a str>,
    pub(super) listen: Option<&'a Url>,
    /// Whether the settings give a client address.
    pub(super) has_clients: bool,
    pub(super) uses_tls: bool,
}

impl JoinFlags {
    /// What a process with this name and peer URL asks of a running cluster.
    pub(super) fn application(&self, name: String, url: String) -> Application {
        Application { is_learner: self.stays_learner(), replaces: self.replace, name, url }
    }

    fn stays_learner(&self) -> bool {
        self.learner || self.spare
    }

    /// The addresses of `--join`, each once.
    fn seeds(&self, uses_tls: bool) -> Result<Vec<Url>, JoinFlagsError> {
        let mut seeds = Vec::new();
        for text in self.join.iter().map(|text| text.trim()).filter(|text| !text.is_empty()) {
            let seed = Url::parse(text, uses_tls)?;
            if seed.uses_tls != uses_tls {
                return Err(JoinFlagsError::SchemeMismatch(seed));
            }
            if seed.parsed().is_wildcard() {
                return Err(JoinFlagsError::Wildcard(seed));
            }
            if !seeds.contains(&seed) {
                seeds.push(seed);
            }
        }
        Ok(seeds)
    }

    /// Checks that the other flags fit this many seeds.
    fn check_seed_count(&self, count: usize) -> Result<(), JoinFlagsError> {
        if let Some(expected) = self.bootstrap_expect {
            if count != usize::from(expected) {
                return Err(JoinFlagsError::SeedCount(expected));
            }
            if self.stays_learner() {
                return Err(JoinFlagsError::InitialLearner);
            }
        }
        if count == 0 && !self.join.is_empty() {
            return Err(JoinFlagsError::NoSeed);
        }
        if count == 0 && self.learner && !self.replace {
            return Err(JoinFlagsError::LearnerWithoutJoin);
        }
        Ok(())
    }

    /// Validates the flags. Returns nothing without `--join`.
    pub(super) fn plan(
        &self,
        applicant: Applicant<'_>,
        ports: &mut Ports,
    ) -> Result<Option<Joining>, JoinFlagsError> {
        let Applicant { name, directory, advertise, listen, has_clients, uses_tls } = applicant;
        if self.replace && name.is_none() {
            return Err(JoinFlagsError::ReplaceWithoutName);
        }
        let mut seeds = self.seeds(uses_tls)?;
        self.check_seed_count(seeds.len())?;
        if seeds.is_empty() {
            return Ok(None);
        }
        if let Some(name) = name {
            check_name(name)?;
        }

        let bootstraps = self.bootstrap_expect.is_some();
        // A file that cannot be read is reported when the directory is opened.
        let last = Directory::look_at(directory).and_then(|disk| Ballot::read(&disk)).ok().flatten();
        let last_peer = last.as_ref().map(|last| last.peer.clone());
        let last_clients = last.and_then(|last| last.clients);
        let clients = if has_clients { None } else { Some(ports.for_clients(last_clients)) };
        let own = match advertise {
            Some(url) => Url::parse(url, uses_tls)?,
            None => match ports.for_peers(&seeds, bootstraps, listen, last_peer) {
                Ok(address) => Url { address, uses_tls },
                Err(error) => return Err(JoinFlagsError::NoOwnAddress(seeds.swap_remove(0), error)),
            },
        };
        if name.is_some_and(|name| name.len() > NAME_BYTES_MAX) || own.to_string().len() > URL_BYTES_MAX {
            return Err(JoinFlagsError::TooLong);
        }
        let seeds = seeds.into_iter().map(|seed| seed.address).collect();
        Ok(Some(Joining { seeds, bootstraps, flags: self.clone(), is_unnamed: name.is_none(), own, clients }))
    }
}

/// Why a process with `--join` has no identity.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error(transparent)]
    Disk(#[from] io::Error),
    #[error("cannot join the cluster: {0}")]
    NotJoined(#[from] NotJoined),
    #[error("cannot join the cluster: --join has only this process's own address")]
    OnlyItself,
}

/// What a member knows of its cluster, besides its settings.
pub(super) struct Entered {
    pub(super) is_sharded: bool,
    pub(super) tokens: Tokens,
    /// Whether it has just joined although its `--initial-cluster-token` is not the cluster's.
    pub(super) has_other_token: bool,
}

impl Entered {
    /// The default token is recorded too, so that the cluster refuses a process that has another.
    pub(super) fn as_founder(token: Option<&str>, shards: Option<u16>) -> Entered {
        Entered {
            is_sharded: shards.is_some(),
            tokens: Tokens::default().with(token.or(Some(DEFAULT_TOKEN))),
            has_other_token: false,
        }
    }

    /// Also completes the settings.
    pub(super) fn as_newcomer(settings: &mut Settings, welcome: Welcome) -> Entered {
        let Welcome { introduction, is_sharded, tokens } = welcome;
        settings.identity = introduction.identity;
        settings.members = introduction.members;
        Entered { is_sharded, tokens, has_other_token: false }
    }
}

fn default_name(id: NodeId) -> String {
    format!("member-{id:x}")
}

/// Makes the settings those of the initial member with this number.
fn found(settings: &mut Settings, number: u64, list: Vec<Candidate>) {
    let own = list.iter().position(|candidate| candidate.number == number).expect("it recorded itself");
    settings.identity = Identity { cluster: cluster_id(&list), member: id(own) };
    settings.is_founder = true;
    let member = |(at, Candidate { name, url, .. }): (usize, Candidate)| {
        let name = if name.is_empty() { default_name(id(at)) } else { name };
        (id(at), Metadata { name, peer_urls: vec![url.clone()], told: url, ..Metadata::default() })
    };
    settings.members = list.into_iter().enumerate().map(member).collect();
}

impl Joining {
    /// Records the chosen addresses, and returns what the directory has recorded for a bootstrap.
    fn remember(&self, disk: &Directory) -> io::Result<Ballot> {
        Ballot::update(disk, self.own.address.clone(), self.clients.clone())
    }

    /// Completes the settings of a directory that has a member already.
    pub(super) async fn resume(
        &self,
        settings: &mut Settings,
        links: &Links,
        disk: &Directory,
    ) -> io::Result<()> {
        match self.remember(disk)? {
            Ballot { number, recorded: Some(list), .. } if cluster_id(&list) == settings.identity.cluster => {
                found(settings, number, list);
            }
            // A member that has not caught up knows no peers from its log, and they may know only its old address.
            _ => {
                let others = self.others();
                let asked = discovery::members(links, &others, settings.identity, settings.pace.election);
                settings.members = asked.await.unwrap_or_default();
            }
        }
        self.name(settings);
        Ok(())
    }

    /// The seeds other than this process.
    fn others(&self) -> Vec<String> {
        self.seeds.iter().filter(|seed| Address::of(seed) != self.own.parsed()).cloned().collect()
    }

    fn name(&self, settings: &mut Settings) {
        if self.is_unnamed {
            settings.note.name = default_name(settings.identity.member);
        }
    }

    /// Bootstraps a cluster or joins one, and completes the settings.
    pub(super) async fn enter(
        &self,
        settings: &mut Settings,
        links: &Links,
        listener: &tokio::net::TcpListener,
        disk: &Directory,
        config: &Config,
        check: Check<'_>,
    ) -> Result<Entered, JoinError> {
        let shards = config.shards;
        let token = config.token();
        let name = if self.is_unnamed { String::new() } else { settings.note.name.clone() };
        let application = self.flags.application(name, self.own.to_string());
        let terms = Terms::new(self.seeds.clone(), shards.map_or(0, u64::from));
        let ballot = self.remember(disk)?;
        let entered = if self.bootstraps
            && let Some((number, list)) =
                discovery::bootstrap(links, listener, disk, ballot, application.clone(), terms, token).await?
        {
            found(settings, number, list);
            Entered::as_founder(token, shards)
        } else {
            let others = self.others();
            if others.is_empty() {
                return Err(JoinError::OnlyItself);
            }
            let welcome =
                discovery::join(links, &others, application, token, check, 2 * settings.pace.patience)
                    .await?;
            Entered::as_newcomer(settings, welcome)
        };
        self.name(settings);
        Ok(entered)
    }
}
