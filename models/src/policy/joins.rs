//! Every short sequence of applications to a cluster, and every way in which its members may know its token.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use dkv::host::metadata::{Listed, Metadata};
use dkv::policy::joins::{Application, Cluster, DEFAULT_TOKEN, MEMBERS_MAX, Match, Origin};
use dkv::raft::NodeId;

use super::choices::{Checked, Choices, Counted, at_once, count_found, explore, for_all};

/// The peer URLs of applicants, each with the host that it really names. The operator has added the first two.
const URLS: [(&str, char); 4] = [("b:1", 'b'), ("http://c:1", 'c'), ("n:1", 'n'), ("no-port", '?')];

/// Each gives the decision a wrong view of the cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    AlwaysOpen,
    TrustsAllPeers,
    HearsNoMember,
    HearsAllMembers,
    ForgetsNames,
    OverlooksLearners,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member {
    id: u64,
    host: char,
    /// Empty until it has started.
    name: String,
    is_learner: bool,
    runs: bool,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    members: Vec<Member>,
    /// How many further learners there are.
    crowd: usize,
    next_id: u64,
    is_open: bool,
    has_certificates: bool,
}

struct Executor {
    state: RefCell<State>,
    fault: &'static str,
    bug: Option<Bug>,
}

impl Cluster for Executor {
    type NotRemoved = ();

    async fn members(&self) -> Option<Vec<Listed>> {
        let state = self.state.borrow();
        let mut list = Vec::new();
        for Member { id, host, name, is_learner, .. } in &state.members {
            let name = if self.bug == Some(Bug::ForgetsNames) { String::new() } else { name.clone() };
            let note = Metadata { name, peer_urls: vec![format!("https://{host}:1")], ..Metadata::default() };
            list.push(Listed { id: NodeId(*id), note, is_learner: *is_learner });
        }
        let learner =
            |at| Listed { id: NodeId(100 + at as u64), note: Metadata::default(), is_learner: true };
        list.extend((0..state.crowd).map(learner));
        list.retain(|member| !member.is_learner || self.bug != Some(Bug::OverlooksLearners));
        (self.fault != "no leader").then_some(list)
    }

    fn authenticates_peers(&self) -> bool {
        self.state.borrow().has_certificates || self.bug == Some(Bug::TrustsAllPeers)
    }

    fn is_open(&self) -> bool {
        self.state.borrow().is_open || self.bug == Some(Bug::AlwaysOpen)
    }

    async fn answers(&self, member: NodeId) -> bool {
        match self.bug {
            Some(Bug::HearsNoMember) => false,
            Some(Bug::HearsAllMembers) => true,
            _ => self.state.borrow().members.iter().any(|it| it.id == member.0 && it.runs),
        }
    }

    async fn remove(&self, member: &Listed) -> Result<(), ()> {
        if self.fault == "no removal" {
            return Err(());
        }
        self.state.borrow_mut().members.retain(|it| it.id != member.id.0);
        Ok(())
    }

    async fn add(&self, url: String, is_learner: bool) -> Option<NodeId> {
        let mut state = self.state.borrow_mut();
        let (_, host) = URLS.into_iter().find(|(known, _)| *known == url)?;
        let id = state.next_id;
        state.next_id += 1;
        state.members.push(Member { id, host, name: String::new(), is_learner, runs: false });
        (self.fault != "lost reply").then_some(NodeId(id))
    }
}

/// The voter `a` runs, the voter `b` may be lost, and the learner `c` was added and has not started.
fn initial_states() -> Vec<State> {
    let member =
        |id, host, name: &str, runs| Member { id, host, name: name.to_owned(), is_learner: id == 3, runs };
    let mut states = Vec::new();
    for [is_open, has_certificates] in [[false, false], [true, false], [false, true]] {
        for (runs, crowd) in [(true, 0), (false, 0), (false, MEMBERS_MAX - 3)] {
            let members =
                vec![member(1, 'a', "a", true), member(2, 'b', "b", runs), member(3, 'c', "", false)];
            states.push(State { members, crowd, next_id: 4, is_open, has_certificates });
        }
    }
    states
}

/// Checks who has left and joined.
fn check_change(before: &State, after: &State, application: &Application, host: char) -> Checked {
    for lost in before.members.iter().filter(|member| !after.members.contains(member)) {
        let is_named = lost.host == host || (!lost.name.is_empty() && lost.name == application.name);
        ensure!(application.replaces && is_named && !lost.runs, "{lost:?} is removed");
    }
    let hosts = BTreeSet::from_iter(after.members.iter().map(|member| member.host));
    ensure!(
        hosts.len() == after.members.len() && !hosts.contains(&'?'),
        "the members are {:?}",
        after.members
    );
    ensure!(after.members.len() + after.crowd <= MEMBERS_MAX, "the cluster has too many members");
    let has_silent_voter = before.members.iter().any(|member| !member.is_learner && !member.runs);
    let has_new_voter = after.next_id > before.next_id && !application.is_learner;
    ensure!(
        !has_new_voter || !has_silent_voter || application.replaces,
        "a new voter puts the quorum at risk"
    );
    Ok(())
}

fn apply(state: &mut State, choices: &mut Choices, bug: Option<Bug>) -> Checked {
    let (url, host) = choices.pick("URL", &URLS);
    let application = Application {
        name: choices.pick("name", &["", "a", "b", "n"]).to_owned(),
        url: url.to_owned(),
        replaces: choices.flip("it replaces"),
        is_learner: choices.flip("it stays a learner"),
    };
    let fault = choices.pick("fault", &["none", "no leader", "no removal", "lost reply"]);
    let executor = Executor { state: RefCell::new(state.clone()), fault, bug };
    let outcome = at_once(application.clone().admit(&executor));
    let before = std::mem::replace(state, executor.state.into_inner());

    let is_stranger = !before.is_open && !before.has_certificates && !['b', 'c'].contains(&host);
    ensure!(!is_stranger || (outcome.is_err() && *state == before), "a stranger's application takes effect");
    check_change(&before, state, &application, host)?;
    let id = match outcome {
        Ok(id) => id,
        Err(rejection) => {
            ensure!(
                rejection.may_pass() || *state == before,
                "{rejection:?} is final, and has changed the cluster"
            );
            let is_new =
                |it: &Member| it.host != host && it.name != application.name && (it.runs || it.is_learner);
            let is_welcome =
                before.members.iter().all(is_new) && before.crowd == 0 && host == 'n' && !is_stranger;
            ensure!(!is_welcome || fault != "none", "a newcomer gets {rejection:?}");
            return Ok(());
        }
    };

    let is_name_taken = state.members.iter().any(|it| !it.name.is_empty() && it.name == application.name);
    let member = state.members.iter_mut().find(|member| member.id == id.0).ok_or("its id is no member's")?;
    // The id of a member that has run stands for votes and acknowledgements.
    ensure!(member.host == host && member.name.is_empty() && !is_name_taken, "it becomes {member:?}");
    if choices.flip("it starts") {
        member.name = if application.name.is_empty() { format!("member-{}", id.0) } else { application.name };
        member.runs = choices.flip("it keeps running");
    }
    Ok(())
}

fn run(bug: Option<Bug>) -> Counted {
    explore(initial_states(), 2, |state, choices| apply(state, choices, bug))
}

/// A closed cluster changes only for the addresses that its operator has added. No application removes a running member, or
/// gets the id of one that has run.
pub(super) fn applications() -> Counted {
    run(None)
}

pub(super) fn bugs() -> Counted {
    use self::Bug::*;
    count_found(
        &[AlwaysOpen, TrustsAllPeers, HearsNoMember, HearsAllMembers, ForgetsNames, OverlooksLearners],
        run,
    )
}

fn derive(token: &str, groups: Option<u16>, names: &[String]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((token, groups, names))
}

/// A process with the cluster's token always joins. One with another does not, if any member has a way to know that.
pub(super) fn tokens() -> Counted {
    let all = [DEFAULT_TOKEN, "production", "staging"];
    for_all(|choices| {
        let of_cluster = choices.pick("the cluster's token", &all);
        let presented = choices.pick("the process's token", &all);
        let groups = choices.pick("groups", &[None, Some(1), Some(7)]);
        // The last member has joined later, wherever its name belongs.
        let names = choices.pick("members", &[["b", "c", "d"], ["b", "c", "a"]]).map(str::to_owned).to_vec();
        let is_restored = choices.flip("the cluster was restored");
        let cluster = if is_restored { 5 } else { derive(of_cluster, groups, &names[..2]) };
        let origin = Origin { cluster, is_sharded: groups.is_some(), names };

        let has_recorded = [(); 2].map(|()| choices.flip("a member has recorded the token"));
        let answers = has_recorded.map(|has_recorded| {
            let recorded = BTreeSet::from_iter(has_recorded.then(|| derive(of_cluster, None, &[])));
            origin.judge(presented, &recorded, derive)
        });
        let joins = answers[0].max(answers[1]).lets_join();
        let can_know = has_recorded.contains(&true) || (!is_restored && of_cluster == DEFAULT_TOKEN);
        ensure!(joins == (presented == of_cluster || !can_know), "the answers are {answers:?}");

        let meets = Match::at_seed(has_recorded[0].then_some(of_cluster), presented).lets_join();
        ensure!(meets == (presented == of_cluster || !has_recorded[0]), "a seed's answer is wrong");
        Ok(())
    })
}
