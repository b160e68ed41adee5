//! Changes users, roles and permissions, and makes requests on behalf of those users.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Group, OPEN_REQUESTS_MAX};
use crate::core::apply::Flushable;
use crate::core::auth::{Access, Caller, Change, Command, Permission, ROOT, Secret, Summary};
use crate::core::host::Rules;
use crate::core::kv::View;
use crate::core::machine::Level;
use crate::core::raft::NodeId;
use crate::core::random::Random;
use crate::core::state_machine;
use crate::sim::servers::accounts::root;
use crate::sim::servers::call::Need;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::run::plan::Feature;
use crate::sim::servers::{Call, WatchClient};

const USERS: [&str; 2] = ["ann", "bob"];
const ROLES: [&str; 2] = ["reader", "writer"];

/// The ranges of permissions in etcd's notation. The first has the keys of all clients, and the others some of them.
const RANGES: [(&str, &str); 6] =
    [("\0", "\0"), ("0", "3"), ("3", "9"), ("1", ""), ("/", "0"), ("list/", "\0")];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Administer,
    /// Gives the users their first permissions back.
    Reset,
    Request,
    Login,
}

/// Each event with its highest rate, per thousand turns.
pub(super) const RATES: [(Event, u64); 4] =
    [(Event::Administer, 50), (Event::Reset, 6), (Event::Request, 120), (Event::Login, 20)];

fn password() -> Secret {
    b"hash"[..].into()
}

/// Gives one user all keys, and the other a part of them.
fn first_changes() -> Vec<Change> {
    let permit = |role: &str, access, (key, range_end): (&str, &str)| Change::GrantPermission {
        role: role.into(),
        permission: Permission::new(access, key, range_end),
    };
    let users = [ROOT, USERS[0], USERS[1]];
    let mut changes =
        Vec::from(users.map(|name| Change::AddUser { name: name.into(), password: Some(password()) }));
    changes.extend(ROLES.map(|role| Change::AddRole(role.into())));
    let grants = users.into_iter().zip([ROOT, ROLES[0], ROLES[1]]);
    changes.extend(grants.map(|(user, role)| Change::GrantRole { user: user.into(), role: role.into() }));
    changes
        .extend([permit(ROLES[0], Access::Read, RANGES[2]), permit(ROLES[0], Access::ReadWrite, RANGES[1])]);
    changes.extend([permit(ROLES[1], Access::ReadWrite, RANGES[0]), Change::Enable]);
    changes
}

/// Samples a change of the accounts. Most are sent as root.
fn any_change(random: &mut Random) -> Command {
    let user = String::from(*random.pick(&[USERS[0], USERS[1], USERS[1], ROOT]));
    let role = String::from(*random.pick(&[ROLES[0], ROLES[1], ROLES[1], ROOT]));
    let (key, range_end) = *random.pick(&RANGES);
    let permission =
        Permission::new(*random.pick(&[Access::Read, Access::Write, Access::ReadWrite]), key, range_end);
    let change = match random.below(18) {
        0 => return Command::TokenKey(password()),
        1 | 2 => Change::Enable,
        3 => Change::Disable,
        4 => Change::AddUser { name: user, password: random.chance(800).then(password) },
        5 => Change::DeleteUser(user),
        6 => Change::SetPassword { name: user, password: password() },
        7 | 8 => Change::GrantRole { user, role },
        9 => Change::RevokeRole { user, role },
        10 => Change::AddRole(role),
        11 => Change::DeleteRole(role),
        12..16 => Change::GrantPermission { role, permission },
        _ => Change::RevokePermission { role, key: key.into(), range_end: range_end.into() },
    };
    Command::Change(if random.chance(900) { root() } else { Caller::Certificate(USERS[0].into()) }, change)
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// Creates the accounts in most healthy clusters. A data group gets those of the meta group.
    pub(super) fn enable_users(&mut self) {
        if self.cluster.settings().is_data_group || self.random.chance(150) {
            return;
        }
        self.await_quiescence(0);
        if let Some(leader) = self.cluster.leader() {
            self.reset_accounts(leader);
        }
    }

    fn reset_accounts(&mut self, at: NodeId) {
        if self.cluster.level_at(at) >= Some(Level::HISTORY) {
            for change in first_changes() {
                self.send(at, &Command::Change(root(), change), &Caller::Anonymous);
                self.drain();
            }
            USERS.into_iter().for_each(|user| self.log_in(at, user));
        }
    }

    /// Records the version of the accounts that a new token of this user would carry.
    fn log_in(&mut self, at: NodeId, user: &'static str) {
        let version = self.cluster.view(at).map(|view| Summary::of(view).expect(IN_MEMORY).version);
        self.logins.extend(version.map(|version| (user, version)));
    }

    /// Root with this probability, and otherwise any caller. A token is as old as its user's latest login.
    pub(in crate::sim::servers::run) fn pick_caller(
        &self,
        random: &mut Random,
        root_permille: u64,
    ) -> Caller {
        let user = *random.pick(&[USERS[0], USERS[1], USERS[1]]);
        let kind = random.below(12);
        match kind {
            _ if random.chance(root_permille) || !self.has(Feature::Users) => root(),
            0 => Caller::Anonymous,
            1 => Caller::InvalidToken,
            2..6 => Caller::Certificate(user.into()),
            _ => Caller::Token { user: user.into(), issued: self.logins.get(user).copied().unwrap_or(0) },
        }
    }

    pub(super) fn any_caller(&mut self, root_permille: u64) -> Caller {
        let mut random = Random::new(self.random.next_u64());
        self.pick_caller(&mut random, root_permille)
    }

    pub(super) fn watch(&mut self, client: WatchClient, at: NodeId) {
        let caller = self.any_caller(300);
        let line = format_args!("watch {client} connects to {at} as {caller:?}");
        self.step(line, |cluster| cluster.watch_as(client, at, caller.clone()));
    }

    /// Carries out one event at a member that has level 2. A data group has no events, because it only copies the
    /// accounts.
    pub(super) fn use_accounts(&mut self, event: Event) {
        let members: Vec<NodeId> = self.cluster.members().collect();
        let Some(at) = self.pick(&members).filter(|at| self.cluster.level_at(*at) >= Some(Level::HISTORY))
        else {
            return;
        };
        match event {
            _ if self.cluster.settings().is_data_group
                || self.cluster.open_requests() >= OPEN_REQUESTS_MAX => {}
            Event::Administer => {
                let command = any_change(&mut self.random);
                self.send(at, &command, &Caller::Anonymous);
            }
            Event::Reset => self.reset_accounts(at),
            Event::Login => {
                let user = *self.random.pick(&USERS);
                self.log_in(at, user);
            }
            // The groups of a sharded cluster take only its own commands.
            Event::Request if self.has(Feature::Shards) => {}
            Event::Request => {
                let compaction = Call::Compact(self.cluster.reference().position().revision);
                let mut calls = Vec::from([Call::Write, Call::Write, Call::Txn, compaction]);
                if let Some(lease) = self.pick(&self.leases.clone()) {
                    calls.extend([
                        Call::Attach(lease),
                        Call::Attach(lease),
                        Call::Revoke(lease),
                        Call::Grant(1),
                    ]);
                }
                let call = *self.random.pick(&calls);
                let caller = self.any_caller(0);
                let Need::Command(command) = call.need(self.next_ticket + 1) else {
                    unreachable!("each is a write")
                };
                self.send(at, &command, &caller);
            }
        }
    }
}
