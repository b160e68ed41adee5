//! Counts gRPC calls. All workers count at once, so the frequent methods need no lock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tonic::Code;

use super::client_version::ClientVersion;
use crate::server::api::observe::{Access, Closures, Observers, Outcomes, Subject};
use crate::server::node::metrics::{Counter, Histogram};
use crate::server::proto::method;

/// The methods whose series exist from the start, so that `rate` sees their first call and their first failure.
const METHODS: [&str; 24] = [
    method::kv::RANGE,
    method::kv::PUT,
    method::kv::DELETE_RANGE,
    method::kv::TXN,
    method::kv::COMPACT,
    method::kv::RANGE_STREAM,
    method::watch::WATCH,
    method::lease::LEASE_GRANT,
    method::lease::LEASE_REVOKE,
    method::lease::LEASE_KEEP_ALIVE,
    method::lease::LEASE_TIME_TO_LIVE,
    method::lease::LEASE_LEASES,
    method::cluster::MEMBER_LIST,
    method::cluster::MEMBER_ADD,
    method::cluster::MEMBER_REMOVE,
    method::cluster::MEMBER_UPDATE,
    method::cluster::MEMBER_PROMOTE,
    method::maintenance::MOVE_LEADER,
    method::maintenance::STATUS,
    method::maintenance::HASH,
    method::maintenance::HASH_KV,
    method::maintenance::ALARM,
    method::maintenance::DEFRAGMENT,
    method::maintenance::SNAPSHOT,
];

/// What the durations of a method are divided by.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome {
    pub(crate) is_success: bool,
    /// Whether a transaction has a write.
    pub(crate) writes: bool,
}

impl Outcome {
    fn index(self) -> usize {
        2 * usize::from(self.is_success) + usize::from(self.writes)
    }
}

/// The counters of one method. A call adds to one element of each array, and a scrape adds them up.
#[derive(Debug)]
pub(crate) struct Method {
    pub(crate) path: String,
    pub(crate) access: Option<Access>,
    started: [Counter; ClientVersion::COUNT],
    /// Finished calls by status code.
    handled: [Counter; Code::Unauthenticated as usize + 1],
    /// By [`Outcome`].
    durations: [Histogram; 4],
    /// The messages of streams.
    pub(crate) received: Counter,
    pub(crate) sent: Counter,
}

impl Default for Method {
    fn default() -> Method {
        Method::new("")
    }
}

impl Method {
    fn new(path: &str) -> Method {
        let durations = std::array::from_fn(|_| Histogram::new(Duration::from_micros(625), 15));
        Method {
            path: path.to_owned(),
            access: Access::of(path),
            started: Default::default(),
            handled: Default::default(),
            received: Default::default(),
            sent: Default::default(),
            durations,
        }
    }

    /// Counts the end of a call.
    pub(crate) fn ended(&self, code: Code, writes: bool, time: Duration) {
        self.handled[code as usize].add(1);
        let outcome = Outcome { is_success: code == Code::Ok, writes };
        self.durations[outcome.index()].add(time);
    }

    pub(crate) fn started(&self) -> u64 {
        self.started.iter().map(Counter::get).sum()
    }

    pub(crate) fn started_by(&self, version: ClientVersion) -> u64 {
        self.started[version.index()].get()
    }

    pub(crate) fn durations(&self) -> Histogram {
        Histogram::sum(&self.durations.each_ref())
    }

    pub(crate) fn durations_by_outcome(&self) -> impl Iterator<Item = (Outcome, &Histogram)> {
        let outcomes =
            [false, true].map(|is_success| [false, true].map(|writes| Outcome { is_success, writes }));
        outcomes.into_iter().flatten().map(|outcome| (outcome, &self.durations[outcome.index()]))
    }

    pub(crate) fn count(&self, code: Code) -> u64 {
        self.handled[code as usize].get()
    }

    pub(crate) fn failed(&self) -> u64 {
        self.handled[1..].iter().map(Counter::get).sum()
    }

    pub(crate) fn running(&self) -> u64 {
        self.started().saturating_sub(self.handled.iter().map(Counter::get).sum())
    }

    /// The finished calls by status code. Only the paths in [`METHODS`] list a code that has not occurred.
    pub(crate) fn handled(&self, path: &str) -> impl Iterator<Item = (Code, u64)> {
        let lists_all = METHODS.contains(&path);
        let counts = (0..).zip(&self.handled).map(|(code, count)| (Code::from_i32(code), count.get()));
        counts.filter(move |(_, count)| lists_all || *count > 0)
    }
}

/// The counters of all methods.
#[derive(Debug)]
pub(crate) struct Calls {
    /// In the order of [`METHODS`].
    listed: [Arc<Method>; METHODS.len()],
    others: Mutex<BTreeMap<String, Arc<Method>>>,
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
    pub(crate) closures: Closures,
    pub(crate) writes: Outcomes,
    pub(crate) reads: Outcomes,
    /// When the server started.
    pub(crate) start: SystemTime,
    pub(crate) observers: Arc<Observers>,
}

impl Default for Calls {
    fn default() -> Calls {
        Calls::new(Arc::default())
    }
}

impl Calls {
    pub(crate) fn new(observers: Arc<Observers>) -> Calls {
        Calls {
            listed: METHODS.map(|path| Arc::new(Method::new(path))),
            others: Mutex::default(),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            closures: Closures::default(),
            writes: Outcomes::default(),
            reads: Outcomes::default(),
            start: SystemTime::now(),
            observers,
        }
    }

    /// Where a call counts. `subject` is known once its request has been read.
    pub(crate) fn outcomes(&self, access: Access, subject: Option<&Subject>) -> &Outcomes {
        let writes = match access {
            Access::Read => false,
            Access::Write => true,
            // Most transactions write.
            Access::Either => subject.is_none_or(|subject| subject.writes),
        };
        if writes { &self.writes } else { &self.reads }
    }

    pub(crate) fn is_listed(path: &str) -> bool {
        METHODS.contains(&path)
    }

    /// Counts the start of a call. `path` is a served method, such as `/etcdserverpb.KV/Put`.
    pub(crate) fn began(&self, path: &str, version: ClientVersion) -> Arc<Method> {
        let method = match METHODS.iter().position(|listed| *listed == path) {
            Some(at) => Arc::clone(&self.listed[at]),
            None => {
                let mut others = self.others.lock().expect("no holder panics");
                Arc::clone(others.entry(path.to_owned()).or_insert_with(|| Arc::new(Method::new(path))))
            }
        };
        method.started[version.index()].add(1);
        method
    }

    /// All methods by path.
    pub(crate) fn methods(&self) -> BTreeMap<String, Arc<Method>> {
        let mut methods = self.others.lock().expect("no holder panics").clone();
        methods.extend(METHODS.map(str::to_owned).into_iter().zip(self.listed.clone()));
        methods
    }
}
