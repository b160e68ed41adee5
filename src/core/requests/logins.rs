//! Decides whose password is hashed next, and whether a client may guess again.
//!
//! A member hashes few passwords at once, and any client can ask for a hash. In one queue, a client with many logins would
//! keep all others waiting. So the [`Queue`] is a tree, whose branches take turns at each level. A full queue drops a login
//! of its largest branch.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

/// After this many failures in a row, a client gets one attempt per [`ATTEMPT_INTERVAL`].
const FREE_FAILURES: u32 = 10;
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);

/// How many wrong passwords are remembered.
const WRONG_MAX: usize = 8;

/// Who asks for a hash. The numbers need only differ for different clients. The fields are the levels of the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Client {
    /// Whether the user has the role `root`. These users get every other turn, because they must be able to end a flood.
    pub is_root: bool,
    /// Where the connection comes from.
    pub source: u64,
    /// The name of the user.
    pub user: u64,
    /// Behind a proxy, only the connection tells clients with one name apart.
    pub connection: u64,
}

/// Names a login in a [`Queue`]. No number is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(u64);

/// The keys from the root of the tree to a login. The last one is its ticket.
type Path = [u64; 5];

/// The id of the tree's root.
const ROOT: u64 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Branch {
    id: u64,
    /// The bytes of its logins.
    bytes: u64,
    /// Of the branches with one parent, that with the lowest place has the next turn.
    place: u64,
}

/// The logins that wait for a hash.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Queue {
    bytes_max: u64,
    bytes: u64,
    /// The source of ids, places and tickets.
    counter: u64,
    logins: BTreeMap<Ticket, (Path, u64)>,
    /// By the id of the parent, and the key.
    branches: BTreeMap<(u64, u64), Branch>,
    /// The parent, the place and the key of each branch.
    turns: BTreeSet<(u64, u64, u64)>,
    /// The parent, the bytes, the id and the key of each branch.
    sizes: BTreeSet<(u64, u64, u64, u64)>,
}

impl Queue {
    /// An empty queue for logins of so many bytes.
    #[must_use]
    pub fn new(bytes_max: u64) -> Queue {
        Queue {
            bytes_max,
            bytes: 0,
            counter: ROOT,
            logins: BTreeMap::new(),
            branches: BTreeMap::new(),
            turns: BTreeSet::new(),
            sizes: BTreeSet::new(),
        }
    }

    /// Adds a login. Returns its ticket, and those of the logins that are dropped for it. It may be one of them.
    pub fn push(&mut self, client: Client, bytes: u64) -> (Ticket, Vec<Ticket>) {
        assert!(bytes > 0, "a branch without bytes counts as empty");
        let ticket = Ticket(self.next_number());
        let path = [u64::from(client.is_root), client.source, client.user, client.connection, ticket.0];
        let mut parent = ROOT;
        for key in path {
            let number = self.next_number();
            let branch = self.detach(parent, key).unwrap_or(Branch { id: number, bytes: 0, place: number });
            self.attach(parent, key, Branch { bytes: branch.bytes + bytes, ..branch });
            parent = branch.id;
        }
        self.logins.insert(ticket, (path, bytes));
        self.bytes += bytes;

        let mut dropped = Vec::new();
        while self.bytes > self.bytes_max {
            let largest = self.descend(Queue::largest).expect("a full queue has a login");
            self.cancel(largest);
            dropped.push(largest);
        }
        (ticket, dropped)
    }

    /// Removes the login whose turn it is.
    pub fn pop(&mut self) -> Option<Ticket> {
        let ticket = self.descend(Queue::next)?;
        self.remove(ticket, true);
        Some(ticket)
    }

    /// Removes a login, if it still waits.
    pub fn cancel(&mut self, ticket: Ticket) {
        self.remove(ticket, false);
    }

    fn remove(&mut self, ticket: Ticket, uses_turn: bool) {
        let Some((path, bytes)) = self.logins.remove(&ticket) else { return };
        self.bytes -= bytes;
        let mut parent = ROOT;
        for key in path {
            let mut branch = self.detach(parent, key).expect("a login has its branches");
            branch.bytes -= bytes;
            if uses_turn {
                branch.place = self.next_number();
            }
            if branch.bytes > 0 {
                self.attach(parent, key, branch);
            }
            parent = branch.id;
        }
    }

    /// The login at which it ends to `choose` a key at each level.
    fn descend(&self, choose: fn(&Queue, u64) -> Option<u64>) -> Option<Ticket> {
        let mut parent = ROOT;
        let mut path = Path::default();
        for key in &mut path {
            *key = choose(self, parent)?;
            parent = self.branches[&(parent, *key)].id;
        }
        path.last().copied().map(Ticket)
    }

    fn next(&self, parent: u64) -> Option<u64> {
        self.turns.range((parent, 0, 0)..(parent + 1, 0, 0)).next().map(|(.., key)| *key)
    }

    /// Of equal branches this is the newest, so that a login that has waited keeps its place.
    fn largest(&self, parent: u64) -> Option<u64> {
        self.sizes.range((parent, 0, 0, 0)..(parent + 1, 0, 0, 0)).next_back().map(|(.., key)| *key)
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn attach(&mut self, parent: u64, key: u64, branch: Branch) {
        self.branches.insert((parent, key), branch);
        self.turns.insert((parent, branch.place, key));
        self.sizes.insert((parent, branch.bytes, branch.id, key));
    }

    fn detach(&mut self, parent: u64, key: u64) -> Option<Branch> {
        let branch = self.branches.remove(&(parent, key))?;
        self.turns.remove(&(parent, branch.place, key));
        self.sizes.remove(&(parent, branch.bytes, branch.id, key));
        Some(branch)
    }
}

/// What becomes of an attempt to log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// Its password is checked.
    Counted,
    /// Its password is known to be wrong. The client learns nothing new, so that does not count.
    Repeated,
    /// The client guesses too fast.
    TooSoon,
}

/// The failed logins with one user name from one source. If they counted for all sources together, any client could
/// lock a user out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Failures {
    in_a_row: u32,
    last: Duration,
    /// Digests of the latest wrong passwords.
    wrong: VecDeque<u64>,
}

impl Failures {
    /// Decides about the password with the digest `guess`. It counts as wrong until it has proved right.
    pub fn attempt(&mut self, guess: u64, now: Duration) -> Attempt {
        if self.wrong.contains(&guess) {
            return Attempt::Repeated;
        }
        if self.in_a_row >= FREE_FAILURES && now < self.last + ATTEMPT_INTERVAL {
            return Attempt::TooSoon;
        }
        self.in_a_row = self.in_a_row.saturating_add(1);
        self.last = now;
        Attempt::Counted
    }

    /// Notes whether a password was right.
    pub fn note(&mut self, guess: u64, is_right: bool) {
        if is_right {
            self.in_a_row = 0;
        } else {
            self.wrong.truncate(WRONG_MAX - 1);
            self.wrong.push_front(guess);
        }
    }
}
