//! The comparison with etcd over time: the same long-lived [clients] go through the same disturbances on both systems.
//!
//! Every client must survive on dkv. The run on etcd shows that this is what clients can expect. etcd may lose a few of
//! them in a race. The test prints those, and still requires them to survive on dkv.

mod clients;
mod members;

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use self::Step::*;
use self::clients::{Client, Clients, KEY, LEASE_TTL, Losses};
use self::members::{Members, Setup, System, TOKEN_TTL};
use crate::kit::etcd::comparable_etcd;
use crate::kit::programs::{has, installed};
use crate::kit::{Process, Purpose, delay};

/// The clients that one race can cost etcd: a leader, its successor and their observer.
const MAX_LOSSES_OF_ETCD: usize = 3;

/// All clients are connected to the first member.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Stops this many members cleanly, and starts them again.
    Restart(usize),
    /// Kills this many members, and starts them again.
    Crash(usize),
    /// Kills all members. The first one returns this many seconds before the others, so clients find it without a leader.
    ReturnAlone(u64),
    /// Kills the other members, until the first one has told its clients that it has no leader.
    LoseQuorum,
    /// A waiter cannot resume a watch from before a compaction, even on etcd. So no restart may follow this step.
    Compact,
    ExpireTokens,
    /// Sets the clients' password again, unchanged, which revokes their tokens.
    SetPassword,
    /// This many new clients connect and write at once.
    Burst(usize),
    /// Keeps several outages from adding up to a lease's TTL.
    AwaitRenewals,
    /// Waits until any lease that is no longer renewed has expired.
    OutliveLeases,
}

fn disturb(step: Step, members: &mut Members, clients: &mut Clients) {
    let others = 1..members.processes.len();
    match step {
        Restart(count) => {
            members.processes[..count].iter().for_each(Process::interrupt);
            members.restart(0..count);
        }
        Crash(count) => {
            members.processes[..count].iter_mut().for_each(Process::kill);
            members.restart(0..count);
        }
        ReturnAlone(seconds) => {
            members.processes.iter_mut().for_each(Process::kill);
            members.restart(0..1);
            delay(Purpose::Fault, Duration::from_secs(seconds));
            members.restart(others);
        }
        LoseQuorum => {
            members.processes[1..].iter_mut().for_each(Process::kill);
            clients
                .expect(Client::Watch, "end without a leader", |watch| watch.errors().contains("no leader"));
            members.restart(others);
        }
        Compact => drop(members.as_root(&format!("compact --physical {}", clients.revision))),
        ExpireTokens => assert!(members.etcd3gw(&format!("expire {TOKEN_TTL}")).wait().success()),
        SetPassword => members.set_password(),
        Burst(count) => {
            for mut writer in Vec::from_iter((0..count).map(|_| members.etcdctl(&format!("put {KEY} burst"))))
            {
                if !writer.wait().success() {
                    clients.lost.insert(Client::Writer, writer.errors());
                }
            }
        }
        AwaitRenewals => clients.await_renewals(),
        OutliveLeases => delay(Purpose::Subject, Duration::from_secs(LEASE_TTL + 5)),
    }
    // Two watchers end by design: etcd3gw never reconnects, and etcdctl asks to be ended if there is no leader.
    let ended = match step {
        Restart(_) | Crash(_) | ReturnAlone(_) => Client::GatewayWatch,
        // A listed difference: dkv ends the streams of a revoked token, and etcd does not.
        SetPassword => Client::GatewayWatch,
        LoseQuorum => Client::Watch,
        _ => return,
    };
    members.await_ready();
    members.as_root(&format!("put {KEY} missed"));
    clients.start_watcher(ended, members);
}

fn losses(system: System, setup: Setup, steps: &[Step], python: &Path) -> Losses {
    let mut members = Members::start(system, setup, python);
    let mut clients = Clients::start(&members);
    clients.check(&members, "at the start");
    for &step in steps {
        disturb(step, &mut members, &mut clients);
        clients.check(&members, &format!("after {step:?}"));
        members.processes.iter_mut().for_each(Process::assert_running);
    }
    clients.await_renewals();
    clients.hand_over();
    clients.lost
}

/// The interpreter that has the client libraries. Skips the test if that or another tool is missing.
fn find_python() -> Option<PathBuf> {
    comparable_etcd()?;
    let tools = installed("python")?;
    has("etcdctl").then(|| tools.join("bin/python"))
}

fn compare(python: &Path, setup: Setup, steps: &[Step]) {
    let [etcd, dkv] = thread::scope(|scope| {
        [System::Etcd, System::Dkv]
            .map(|system| scope.spawn(move || losses(system, setup, steps, python)))
            .map(|run| run.join().expect("the run reaches its end"))
    });
    println!("{setup:?}, {steps:?}: etcd lost {etcd:#?}");
    assert!(dkv.is_empty(), "{setup:?}: dkv lost {dkv:#?}");
    assert!(etcd.len() <= MAX_LOSSES_OF_ETCD, "{setup:?}: these steps are too hard for etcd");
}

#[test]
#[ignore = "gate"]
fn clients_survive_the_outages_of_a_cluster() {
    let Some(python) = &find_python() else { return };
    compare(python, Setup { members: 3, has_users: false }, &[ReturnAlone(2), LoseQuorum]);
}

#[test]
#[ignore = "gate"]
fn users_survive_a_restart_and_the_expiry_of_their_tokens() {
    let Some(python) = &find_python() else { return };
    compare(
        python,
        Setup { members: 1, has_users: true },
        &[Crash(1), Compact, SetPassword, ExpireTokens, Burst(8)],
    );
}

#[test]
#[ignore = "nightly"]
fn clients_survive_all_disturbances_in_every_setup() {
    let Some(python) = &find_python() else { return };
    thread::scope(|scope| {
        for (members, has_users) in [(1, false), (1, true), (3, false), (3, true)] {
            let mut outages = vec![Restart(1), Crash(1)];
            if members > 1 {
                outages.extend([Restart(members), Crash(members), ReturnAlone(15), LoseQuorum]);
            }
            let mut steps = Vec::from_iter(outages.into_iter().flat_map(|outage| [outage, AwaitRenewals]));
            steps.push(Compact);
            if has_users {
                steps.extend([SetPassword, ExpireTokens]);
            }
            steps.extend([Burst(100), OutliveLeases]);
            scope.spawn(move || compare(python, Setup { members, has_users }, &steps));
        }
    });
}
