//! No stranger's request takes effect: every kind of caller sends every kind of request to member 1 of a cluster.
//!
//! The test creates each caller, and so knows who is a stranger. The checks see only what the caller presents.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use dkv::host::admission::{Admission, Answer, Claim, Identity, Incarnation, LogPosition, Record};
use dkv::machine::Level;
use dkv::policy::handshakes::{Action, Callee, Caller, Demand, Group, Role, accept, receiver};
use dkv::raft::{MemberChange, NodeId};

use super::choices::{Checked, Choices, Counted, at_once, count_found, for_all};

/// The cluster id of the first group. That of a data group follows it.
const OURS: u64 = 0x7_0000;
const CALLEE: NodeId = NodeId(1);
const THIRD: NodeId = NodeId(3);

const LEARNER: &[MemberChange] = &[MemberChange::AddLearner(NodeId(9))];
const VOTER: &[MemberChange] = &[MemberChange::AddLearner(NodeId(9)), MemberChange::Promote(NodeId(9))];
const REMOVAL: &[MemberChange] = &[MemberChange::Remove(THIRD)];

/// Who a caller really is. All but the first are strangers.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Who {
    Member,
    Removed,
    /// It has the id of a member, and a new directory.
    Wiped,
    /// Its cluster has the same names and token, and so the same ids.
    Twin,
    Foreign,
    /// It presents all that a member does, but not the right certificate.
    Uncertified,
}

#[derive(Clone, Debug)]
struct Release {
    versions: RangeInclusive<u16>,
    /// The highest feature level at which it can be a member beside this build.
    level: u8,
    names_peers: bool,
    names_holder: bool,
}

const RELEASES: [Release; 5] = [
    Release { versions: 2..=2, level: 1, names_peers: false, names_holder: false },
    Release { versions: 2..=6, level: 3, names_peers: true, names_holder: false },
    Release { versions: 2..=7, level: 4, names_peers: true, names_holder: true },
    Release { versions: 7..=99, level: 4, names_peers: true, names_holder: true },
    Release { versions: 98..=99, level: 0, names_peers: true, names_holder: true },
];

/// Each takes away what one check needs, or skips it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    IgnoresTls,
    IgnoresClusterId,
    IgnoresReceiver,
    IgnoresVersion,
    IgnoresPeersMet,
    IgnoresHolder,
    ForgetsRemoval,
    TakesAnyPacket,
    CoversAnyRequest,
    ServesAnyRequest,
    NeverRequiresProof,
    LetsLearnersIntoShards,
}

/// The admission of a member that has met these peers. The directories of one `lineage` belong to one cluster.
fn admission(lineage: u64, member: NodeId, met: &BTreeSet<NodeId>) -> (Admission, Claim) {
    let start = |of: NodeId| Incarnation { directory: 10 * lineage + of.0, generation: 1, token: lineage };
    let others = met.iter().map(|peer| (*peer, start(*peer))).collect();
    let record = Record { identity: Identity { cluster: OURS, member }, start: start(member), others };
    let (admission, _) = <Admission>::begin(record, BTreeMap::new(), 0);
    let claim = admission.claim(start(member), LogPosition::default());
    (admission, claim)
}

fn subset(choices: &mut Choices, name: &str, of: [NodeId; 2]) -> BTreeSet<NodeId> {
    of.into_iter().filter(|_| choices.flip(name)).collect()
}

struct Running {
    level: Level,
    admission: Admission,
    removed: Option<NodeId>,
}

impl Group for Running {
    fn level(&self) -> Level {
        self.level
    }

    async fn answer(&self, claim: &Claim) -> Option<Answer> {
        Some(self.admission.clone().answer(claim, self.removed == Some(claim.from)))
    }
}

/// A cluster and a process that calls it.
struct Scene {
    bug: Option<Bug>,
    is_sharded: bool,
    first: Running,
    /// The members whose directories the callee knows.
    known: BTreeSet<NodeId>,
    who: Who,
    release: Release,
    /// The id of the caller's own cluster, and its claim there.
    cluster: u64,
    claim: Claim,
}

impl Scene {
    fn pick(choices: &mut Choices, bug: Option<Bug>) -> Scene {
        use self::Who::*;
        let level = choices.pick("level", &[Level::EPOCHS, Level::QUEUES, Level::FIRST]);
        let is_sharded = choices.flip("sharded");
        let who = choices.pick("caller", &[Member, Removed, Wiped, Twin, Foreign, Uncertified]);
        let release = choices.pick("release", &RELEASES);
        let from = choices.pick("its id", &[NodeId(2), NodeId(4)]);
        let met = if who == Wiped { BTreeSet::new() } else { subset(choices, "it has met", [CALLEE, THIRD]) };
        let (_, mut claim) = admission(if matches!(who, Wiped | Twin | Foreign) { 2 } else { 1 }, from, &met);
        if !release.names_peers {
            claim.met.clear();
        }

        let mut known = subset(choices, "the callee has met", [NodeId(2), THIRD]);
        let removed = (who == Removed && bug != Some(Bug::ForgetsRemoval)).then_some(from);
        let first = Running { level, admission: admission(1, CALLEE, &known).0, removed };
        known.insert(CALLEE);
        let cluster = if who == Foreign { 0x9_0000 } else { OURS };
        Scene { bug, is_sharded, first, known, who, release, cluster, claim }
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    /// The id of the first group of the caller's cluster, or of its data group.
    fn pick_group(&self, choices: &mut Choices, name: &str) -> u64 {
        self.cluster + u64::from(self.is_sharded && choices.flip(name))
    }

    fn pick_demand(&self, choices: &mut Choices) -> Demand<'static> {
        use dkv::policy::handshakes::Action::*;
        let changes = [LEARNER, VOTER, REMOVAL].map(Change);
        let others = [Inspect(CALLEE), Inspect(THIRD), Fetch(self.claim.from), Fetch(THIRD), List, Calls];
        let action = choices.pick("request", &[&changes[..], &others].concat());
        Demand { cluster: self.pick_group(choices, "it is for the data group"), action }
    }

    /// The member of the callee's group with this id.
    fn callee(&self, cluster: u64) -> Callee {
        let role = match (self.is_sharded, cluster == OURS) {
            (false, _) => Role::Only,
            (true, true) => Role::Meta,
            (true, false) => Role::Data,
        };
        Callee { identity: Identity { cluster, member: CALLEE }, role }
    }

    /// Makes a handshake. Returns the member that has accepted it.
    fn shake_hands(&self, mut to: Identity) -> Option<Callee> {
        let callee = self.callee(receiver(to.cluster, OURS, self.is_sharded));
        let mut claim = self.claim.clone();
        let mut versions = self.release.versions.clone();
        match self.bug {
            Some(Bug::IgnoresClusterId) => to.cluster = callee.identity.cluster,
            Some(Bug::IgnoresReceiver) => to.member = CALLEE,
            Some(Bug::IgnoresVersion) => versions = 7..=7,
            Some(Bug::IgnoresPeersMet) => claim.met.clear(),
            _ => {}
        }
        let fits_tls = self.who != Who::Uncertified || self.has(Bug::IgnoresTls);
        let caller = Caller { fits_tls, to, versions, claim: &claim, holder: None };
        if callee.role != Role::Data {
            return at_once(accept(callee, &self.first, None, &caller)).ok().map(|_| callee);
        }

        // Both replicas are new, so they have met no peer.
        let replica = |lineage, member| admission(lineage, member, &BTreeSet::new());
        let data = Running { level: Level::FIRST, admission: replica(3, CALLEE).0, removed: None };
        let holder = (self.release.names_holder && !self.has(Bug::IgnoresHolder)).then_some(&claim);
        let caller = Caller { claim: &replica(4, claim.from).1, holder, ..caller };
        at_once(accept(callee, &data, Some(&self.first), &caller)).ok().map(|_| callee)
    }

    /// Whether a request that `admitter` has admitted reaches a handler.
    fn deliver(&self, admitter: Callee, demand: Demand<'_>) -> bool {
        let runs = demand.cluster == OURS || (self.is_sharded && demand.cluster == OURS + 1);
        let is_served = self.callee(demand.cluster).serves(demand) || self.has(Bug::ServesAnyRequest);
        admitter.opens_calls(demand) || (runs && is_served)
    }

    /// Whether a member might present the same as this stranger, for all that the callee knows.
    fn looks_like_a_member(&self, group: u64) -> bool {
        let presented = self.claim.met.keys().chain([&self.claim.from]);
        let has_common_acquaintance = presented.into_iter().any(|member| self.known.contains(member));
        let is_anonymous_replica = group != self.cluster && !self.release.names_holder;
        match self.who {
            Who::Wiped | Who::Twin => is_anonymous_replica || !has_common_acquaintance,
            Who::Removed => is_anonymous_replica,
            Who::Member | Who::Foreign | Who::Uncertified => false,
        }
    }

    fn after_a_handshake(&self, choices: &mut Choices) -> Checked {
        let caller = self.claim.from;
        let group = self.pick_group(choices, "it calls the data group");
        let meant = choices.pick("it means", &[CALLEE, THIRD]);
        let callee = self.shake_hands(Identity { cluster: group, member: meant });

        let (takes_effect, is_own_business) = if choices.flip("it sends packets") {
            let ends = choices.pick("from and to", &[[caller, CALLEE], [THIRD, CALLEE], [caller, THIRD]]);
            let is_taken = |callee: Callee| callee.takes_packet(caller, ends[0], ends[1]);
            (callee.is_some_and(|it| is_taken(it) || self.has(Bug::TakesAnyPacket)), ends == [caller, CALLEE])
        } else {
            let demand = self.pick_demand(choices);
            let admitter = callee.filter(|it| it.covers(caller, demand) || self.has(Bug::CoversAnyRequest));
            let is_own_business = match demand.action {
                Action::List => group == self.cluster,
                Action::Calls => self.is_sharded && [group, demand.cluster] == [self.cluster; 2],
                Action::Inspect(THIRD) | Action::Fetch(THIRD) => false,
                _ => demand.cluster == group,
            };
            (admitter.is_some_and(|admitter| self.deliver(admitter, demand)), is_own_business)
        };

        let passes_for_a_member = self.who == Who::Member || self.looks_like_a_member(group);
        ensure!(!takes_effect || passes_for_a_member, "a stranger's request takes effect");
        let is_proper = is_own_business && meant == CALLEE && self.release.level >= self.first.level.number();
        ensure!(!takes_effect || is_proper, "a request takes effect that no member may send");
        ensure!(takes_effect || !is_proper || self.who != Who::Member, "a member's request is refused");
        Ok(())
    }

    fn without_a_handshake(&self, choices: &mut Choices) -> Checked {
        let demand = self.pick_demand(choices);
        let first = self.callee(OURS);
        let judge =
            if self.has(Bug::LetsLearnersIntoShards) { Callee { role: Role::Only, ..first } } else { first };
        let level = if self.has(Bug::NeverRequiresProof) { Level::FIRST } else { self.first.level };
        let takes_effect = judge.admits_unproven(level, demand) && self.deliver(first, demand);

        // Nothing shows who sends it. So it must be what a release without handshakes for requests could have sent.
        let may_be_a_member =
            |release: &Release| *release.versions.end() < 7 && release.level >= self.first.level.number();
        let is_promised = !self.is_sharded && demand.action == Action::Change(LEARNER);
        let is_due = self.cluster == OURS && (is_promised || RELEASES.iter().any(may_be_a_member));
        ensure!(!takes_effect || is_due, "a stranger's request takes effect without a handshake");
        let is_change = matches!(demand.action, Action::Change(_));
        ensure!(takes_effect || !is_due || !is_change, "the request of an earlier release is refused");
        Ok(())
    }

    /// A withdrawal has no handshake either. Only the process that was recorded can make the callee forget it.
    fn withdrawal(&self) -> Checked {
        let mut admission = self.first.admission.clone();
        if self.callee(OURS).is_of(self.cluster) {
            admission.take_back(&self.claim);
        }
        let is_another_process = matches!(self.who, Who::Wiped | Who::Twin | Who::Foreign);
        let is_unchanged = admission.record() == self.first.admission.record();
        ensure!(is_unchanged || !is_another_process, "a stranger's withdrawal takes effect");
        Ok(())
    }
}

fn run(bug: Option<Bug>) -> Counted {
    for_all(|choices| {
        let scene = Scene::pick(choices, bug);
        match choices.pick("opening", &["handshake", "request", "withdrawal"]) {
            "handshake" => scene.after_a_handshake(choices),
            "request" => scene.without_a_handshake(choices),
            _ => scene.withdrawal(),
        }
    })
}

/// A stranger's request takes effect only if a member could have presented the same, and a member's always does.
pub(super) fn strangers() -> Counted {
    run(None)
}

pub(super) fn bugs() -> Counted {
    use self::Bug::*;
    let of_handshakes =
        [IgnoresTls, IgnoresClusterId, IgnoresReceiver, IgnoresVersion, IgnoresPeersMet, IgnoresHolder];
    let of_requests = [
        ForgetsRemoval,
        TakesAnyPacket,
        CoversAnyRequest,
        ServesAnyRequest,
        NeverRequiresProof,
        LetsLearnersIntoShards,
    ];
    count_found(&[of_handshakes, of_requests].concat(), run)
}
