//! `--join` and `--bootstrap-expect`, with which a process finds its cluster from addresses alone.
//!
//! ```text
//! response to a join   0 u8 text: try again | 1 u8 introduction | 2 u8 text: refused
//! file `bootstrap`     magic "DKVSEED1"  number u64  recorded: optional list of candidates  peer address  optional client address
//! ```
//!
//! [`host::seeds`](crate::core::host::seeds) decides the bootstrap.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, sleep, timeout};

use super::applications::{NO_LEADER, REFUSED, TRY_AGAIN};
use super::failures::explain;
use super::handshake::HANDSHAKE_TIMEOUT;
use super::links::Links;
use super::opening::{HANDSHAKES_MAX, Opening, read_opening};
use super::rpc::{self, Inquiry, Welcome, ask, text};
use super::survey::Survey;
use super::token::match_of;
use crate::core::codec::{DecodeError, Reader, Wire, Writer, from_bytes, to_bytes};
use crate::core::host::address::Address;
use crate::core::host::admission::Identity;
use crate::core::host::metadata::Metadata;
use crate::core::host::seeds::{Answer, Bootstrap, Conflict, Next};
pub(crate) use crate::core::host::seeds::{Candidate, Terms, cluster_id};
use crate::core::raft::NodeId;
use crate::core::requests::joins::{Application, Match, Origin};
use crate::server::node::runtime::random;
use crate::server::node::storage::disk::Disk;
use crate::server::node::storage::layout::BOOTSTRAP;
use crate::server::node::storage::two_slot::TwoSlotFile;

const MAGIC: &[u8; 8] = b"DKVSEED1";

/// The limit that lets the list of a bootstrap fit into its file.
pub(crate) const SEEDS_MAX: u8 = 9;

/// The pause between two requests to the same address.
const ASK_PAUSE: Duration = Duration::from_millis(200);

/// How long a process tries to join before it gives up.
const JOIN_PATIENCE: Duration = Duration::from_secs(30);

/// How often a process logs what it waits for.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// How long a member may take to compare a token.
const TOKEN_WAIT: Duration = Duration::from_secs(2);

const NOT_FORMED: &str = "the cluster has not formed";

/// Why a process could not join, for each address that it asked.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(|(seed, reason)| format!("{seed}: {reason}")).collect::<Vec<_>>().join("; "))]
pub(crate) struct NotJoined(BTreeMap<String, String>);

/// The cluster that a process was about to join has another token.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster has another token than this process's --initial-cluster-token: check that the peer address belongs \
     to the right cluster, and pass the token that its members have"
)]
pub(crate) struct OtherToken;

/// Presents a token to the cluster whose member at `seed` has sent `welcome`. This changes nothing in the cluster.
pub(crate) async fn present_token(
    links: &Links,
    seed: &str,
    welcome: &Welcome,
    token: &str,
) -> Result<(), OtherToken> {
    let cluster = welcome.introduction.identity.cluster;
    let members = &welcome.introduction.members;
    let names = (1..).map_while(|id| Some(members.get(&NodeId(id))?.name.clone())).collect();
    let mut found = welcome.tokens.judge(token, &Origin { cluster, is_sharded: welcome.is_sharded, names });
    if found == Match::Same {
        return Ok(());
    }

    // The seed may run an earlier release, or know fewer tokens than another member.
    let started = members.values().filter(|member| !member.name.is_empty());
    let urls = started.flat_map(|member| &member.peer_urls).map(String::as_str);
    let addresses: BTreeSet<String> = urls.chain([seed]).map(|url| Address::of(url).to_string()).collect();
    let ask_one = |address: String| {
        let links = links.clone();
        let inquiry = Inquiry::Token(Some(cluster), token.to_owned());
        timeout(TOKEN_WAIT, async move { ask(&links, &address, &inquiry, TOKEN_WAIT).await })
    };
    let mut answers: JoinSet<_> = addresses.into_iter().map(ask_one).collect();
    while found != Match::Same
        && let Some(answer) = answers.join_next().await
    {
        if let Ok(Ok(Ok(response))) = answer {
            found = found.max(match_of(&response));
        }
    }
    if !found.lets_join() {
        return Err(OtherToken);
    }
    if found == Match::Unknown {
        tracing::warn!(
            "cannot verify --initial-cluster-token: no member of the cluster at {seed} knows its token. Members of \
             this release learn it from that flag"
        );
    }
    Ok(())
}

/// Why one attempt to join has failed.
enum Setback {
    Passing(String),
    Final(String),
}

impl From<io::Error> for Setback {
    fn from(error: io::Error) -> Setback {
        Setback::Passing(explain(&error))
    }
}

fn welcome_of(response: &[u8]) -> Result<Welcome, Setback> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace(char::is_control, " ");
    match response {
        [REFUSED, reason @ ..] => Err(Setback::Final(text(reason))),
        [TRY_AGAIN, reason @ ..] => Err(Setback::Passing(text(reason))),
        _ => Ok(Welcome::of(response).map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?),
    }
}

/// Decides whether a process can hold the store. The error tells the operator why not.
pub(crate) type Check<'a> = &'a mut (dyn FnMut(Survey) -> Result<(), String> + Send);

/// Asks the member at `seed` to add this process, unless its cluster has another token or too large a store.
async fn join_through(
    links: &Links,
    seed: &str,
    application: &Application,
    token: Option<&str>,
    check: Check<'_>,
    wait: Duration,
) -> Result<Welcome, Setback> {
    if let Some(token) = token {
        let answer = ask(links, seed, &Inquiry::Meet, wait).await?;
        let Answer::Running(cluster) = from_bytes(&answer).map_err(io::Error::from)? else {
            return Err(Setback::Passing(NOT_FORMED.to_owned()));
        };
        let listed = welcome_of(&ask(links, seed, &Inquiry::Members(cluster), wait).await?)?;
        present_token(links, seed, &listed, token)
            .await
            .map_err(|error| Setback::Final(error.to_string()))?;
    }
    // This comes before the application, which may remove a member.
    match Survey::ask(links, seed, &application.name, wait).await? {
        Some(survey) if !survey.is_current => return Err(Setback::Passing(NO_LEADER.to_owned())),
        Some(survey) => check(survey).map_err(Setback::Final)?,
        None => {}
    }
    welcome_of(&ask(links, seed, &Inquiry::Join(application.clone()), wait).await?)
}

/// Asks the members at `seeds` in turn to add this process.
pub(crate) async fn join(
    links: &Links,
    seeds: &[String],
    application: Application,
    token: Option<&str>,
    check: Check<'_>,
    wait: Duration,
) -> Result<Welcome, NotJoined> {
    let until = Instant::now() + JOIN_PATIENCE;
    let mut failures = BTreeMap::new();
    for seed in seeds.iter().cycle().take_while(|_| Instant::now() < until) {
        let reason = match join_through(links, seed, &application, token, check, wait).await {
            Ok(welcome) => return Ok(welcome),
            Err(Setback::Final(reason)) => return Err(NotJoined([(seed.clone(), reason)].into())),
            Err(Setback::Passing(reason)) => reason,
        };
        if failures.insert(seed.clone(), reason.clone()).as_ref() != Some(&reason) {
            tracing::warn!("cannot join through {seed} yet: {reason}");
        }
        sleep(ASK_PAUSE).await;
    }
    Err(NotJoined(failures))
}

/// Asks the members at `seeds` for the member list of a cluster, and returns the first answer within `wait`.
pub(crate) async fn members(
    links: &Links,
    seeds: &[String],
    own: Identity,
    wait: Duration,
) -> Option<BTreeMap<NodeId, Metadata>> {
    let ask_one = |seed: &String| {
        let links = links.clone();
        let seed = seed.clone();
        timeout(wait, async move { ask(&links, &seed, &Inquiry::Members(own.cluster), wait).await })
    };
    let mut calls: JoinSet<_> = seeds.iter().map(ask_one).collect();
    while let Some(call) = calls.join_next().await {
        if let Ok(Ok(Ok(response))) = call
            && let Ok(welcome) = Welcome::of(&response)
        {
            return Some(welcome.introduction.members);
        }
    }
    None
}

/// What the directory of a process with `--join` remembers.
#[derive(Clone, PartialEq)]
pub(crate) struct Ballot {
    /// Its random number in a bootstrap.
    pub(crate) number: u64,
    /// The initial members, once it has agreed to them.
    pub(crate) recorded: Option<Vec<Candidate>>,
    /// The peer address of its last run, and the client address if it chose one.
    pub(crate) peer: String,
    pub(crate) clients: Option<String>,
}

impl Ballot {
    /// Reads the file, if the directory has one.
    pub(crate) fn read(disk: &impl Disk) -> io::Result<Option<Ballot>> {
        let Some((_, content)) = TwoSlotFile::open(disk, BOOTSTRAP)? else { return Ok(None) };
        let mut reader = Reader::new(content.strip_prefix(MAGIC).unwrap_or_default());
        let mut decode = || {
            let number = reader.u64()?;
            let recorded = Wire::decode(&mut reader)?;
            Ok(Ballot { number, recorded, peer: text(&mut reader)?, clients: reader.option(text)? })
        };
        let malformed = |_: DecodeError| io::Error::other(format!("the file `{BOOTSTRAP}` is malformed"));
        decode().map(Some).map_err(malformed)
    }

    /// Durably records the addresses of this run. A new file gets a number.
    pub(crate) fn update(disk: &impl Disk, peer: String, clients: Option<String>) -> io::Result<Ballot> {
        let old = Ballot::read(disk)?;
        let (number, recorded) = old.clone().map_or((random()?, None), |old| (old.number, old.recorded));
        let new = Ballot { number, recorded, peer, clients };
        if old.as_ref() != Some(&new) {
            new.write(disk)?;
        }
        Ok(new)
    }

    fn write(&self, disk: &impl Disk) -> io::Result<()> {
        let mut content = [&MAGIC[..], &to_bytes(&self.number), &to_bytes(&self.recorded)].concat();
        content.put_bytes(self.peer.as_bytes());
        content.put_bool(self.clients.is_some());
        self.clients.iter().for_each(|address| content.put_bytes(address.as_bytes()));
        TwoSlotFile::create(disk, BOOTSTRAP, &content).map(drop)
    }
}

fn describe(conflict: Conflict) -> &'static str {
    match conflict {
        Conflict::OtherTerms => {
            "its --join or --shards differs from this process's: use the same values on both"
        }
        Conflict::NotASeed => "this process is not among the seeds, and will ask to join once they run",
        Conflict::SameProcess => "two seeds lead to the same process, or to copies of one data directory",
        Conflict::SameName => "two seeds have the same --name",
        Conflict::OtherList => {
            "its data directory or this one was replaced during the bootstrap. If no seed has begun to serve, \
             stop them all, delete their data directories, and start them again"
        }
    }
}

/// Answers the other seeds. All other connections are closed.
async fn answer_seeds(
    links: &Links,
    listener: &TcpListener,
    answer: watch::Receiver<Answer>,
    token: Option<&str>,
) -> io::Error {
    let mut tasks = JoinSet::new();
    loop {
        let arrival = links.arrival(listener).await;
        let links = links.clone();
        let answer = answer.clone();
        let token = token.map(str::to_owned);
        while tasks.try_join_next().is_some() {}
        if tasks.len() < HANDSHAKES_MAX {
            tasks.spawn(timeout(HANDSHAKE_TIMEOUT, async move {
                let (mut incoming, opening) = read_opening(&links, arrival).await?;
                let response = match opening {
                    Opening::Inquiry(Inquiry::Meet) => to_bytes(&*answer.borrow()),
                    Opening::Inquiry(Inquiry::Join(_)) => [&[TRY_AGAIN], NOT_FORMED.as_bytes()].concat(),
                    Opening::Inquiry(Inquiry::Token(None, presented)) => {
                        let found = Match::at_seed(token.as_deref(), &presented);
                        return rpc::answer_token(&mut incoming, found).await;
                    }
                    _ => return Ok(()),
                };
                rpc::respond(&mut incoming.stream, &response).await
            }));
        }
    }
}

/// Asks a seed what it waits for. A seed with another token counts as one that does not answer.
async fn meet(links: &Links, seed: &str, token: Option<&str>) -> io::Result<Answer> {
    let answer = from_bytes(&ask(links, seed, &Inquiry::Meet, HANDSHAKE_TIMEOUT).await?)?;
    // A running cluster gets the token with the join.
    let (Answer::Waiting(..), Some(token)) = (&answer, token) else { return Ok(answer) };
    match ask(links, seed, &Inquiry::Token(None, token.to_owned()), HANDSHAKE_TIMEOUT).await {
        Ok(response) if !match_of(&response).lets_join() => Err(io::Error::other(
            "its --initial-cluster-token differs from this process's: use the same token on all seeds",
        )),
        // An earlier release closes the connection. Any other error proves nothing, so the next poll asks again.
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
        _ => Ok(answer),
    }
}

async fn poll_seed(
    links: Links,
    at: usize,
    seed: String,
    token: Option<String>,
    answers: mpsc::Sender<(usize, io::Result<Answer>)>,
) {
    loop {
        drop(answers.send((at, meet(&links, &seed, token.as_deref()).await)).await);
        sleep(ASK_PAUSE).await;
    }
}

/// Agrees with the other seeds on the initial members. Returns them with this directory's number, or nothing if a
/// cluster runs without this process.
///
/// # Errors
/// The disk failed.
pub(crate) async fn bootstrap(
    links: &Links,
    listener: &TcpListener,
    disk: &impl Disk,
    ballot: Ballot,
    Application { name, url, .. }: Application,
    terms: Terms,
    token: Option<&str>,
) -> io::Result<Option<(u64, Vec<Candidate>)>> {
    let number = ballot.number;
    let seeds = terms.seeds.clone();
    let mut bootstrap = <Bootstrap>::new(Candidate::new(number, name, url), terms, ballot.recorded.clone());
    let own_answer = watch::Sender::new(bootstrap.answer());
    let (sender, mut answers) = mpsc::channel(1);
    let poll = |(at, seed)| poll_seed(links.clone(), at, seed, token.map(str::to_owned), sender.clone());
    let _polls: JoinSet<()> = seeds.iter().cloned().enumerate().map(poll).collect();
    let decide = async {
        let mut progress = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        let mut obstacles: BTreeMap<&str, String> = BTreeMap::new();
        loop {
            let (at, answer) = tokio::select! {
                Some(answered) = answers.recv() => answered,
                _ = progress.tick() => {
                    obstacles.iter().for_each(|(seed, reason)| tracing::warn!("waiting for seed {seed}: {reason}"));
                    continue;
                }
            };
            obstacles.remove(seeds[at].as_str());
            match answer.map(|answer| bootstrap.hear(at, answer)) {
                Ok(Next::Wait) => {}
                Ok(Next::Record(list)) => {
                    Ballot { recorded: Some(list), ..ballot.clone() }.write(disk)?;
                    own_answer.send_replace(bootstrap.answer());
                }
                Ok(Next::Start(list)) => return Ok(Some((number, list))),
                Ok(Next::Join) => return Ok(None),
                Ok(Next::Stuck(conflict)) => _ = obstacles.insert(&seeds[at], describe(conflict).to_owned()),
                Err(error) => _ = obstacles.insert(&seeds[at], explain(&error)),
            }
        }
    };
    tracing::info!("waiting for all {} seeds to agree on a new cluster", seeds.len());
    tokio::select! {
        decided = decide => decided,
        never = answer_seeds(links, listener, own_answer.subscribe(), token) => Err(never),
    }
}
