//! The clients of both stores, and the members that route their requests.

use dkv::codec::to_bytes;
use dkv::kv::Revision;
use dkv::machine::Refusal;
use dkv::takeover::{Forwarded, Phase, Read, TakeoverError, Write, is_read_ready};

use super::Checked;
use super::bugs::Injected;
use super::etcd::{Etcd, Reply};
use super::scenarios::Scenario;
use super::state::{ClientAction, Reader, Request, State};
use super::store::Store;
use super::watcher::Watcher;
use crate::machine::{IN_MEMORY, ensure, script};
use crate::support::hashed::Hashed;

fn execute(etcd: &mut Hashed<Etcd>, request: &str, value: &str) -> Reply {
    let mut changed = Etcd::clone(etcd);
    let reply = changed.execute(request, value);
    *etcd = changed.into();
    reply
}

/// Each write through dkv has a value of its own.
fn value_of(number: usize) -> String {
    format!("d{number}")
}

impl State {
    pub(super) fn client_actions(&self, scenario: &Scenario) -> Vec<ClientAction> {
        let mut actions = Vec::new();
        actions.extend(scenario.to_etcd.get(self.etcd_requests).copied().map(ClientAction::AskEtcd));
        if self.writer.is_forwarded {
            actions.push(ClientAction::Execute { is_reply_lost: false });
            if self.budget.lost_replies > 0 {
                actions.extend([ClientAction::Execute { is_reply_lost: true }, ClientAction::TimeOut]);
            }
        } else if let Some(write) = scenario.to_dkv.get(self.writer.current) {
            actions.extend([false, true].map(|lags| ClientAction::Route { write, lags }));
        }
        actions.extend(match self.reader {
            None => (self.budget.reads > 0).then_some(ClientAction::BeginRead),
            Some(Reader { source: None, .. }) => Some(ClientAction::AskRevision),
            Some(_) => Some(ClientAction::AnswerRead),
        });
        actions.extend(self.watcher.as_ref().map(|_| ClientAction::Watch));
        actions
    }

    /// A request that is held or refused changes nothing, so its client tries again in every later state.
    pub(super) fn serve(&mut self, scenario: &Scenario, action: ClientAction) -> Checked {
        let phase = Phase::of(self.store.view()).expect(IN_MEMORY);
        match action {
            ClientAction::AskEtcd(request) => {
                if execute(&mut self.etcd, request, &format!("e{}", self.etcd_requests)) != Reply::Corrupt {
                    self.etcd_requests += 1;
                }
            }
            ClientAction::Route { write, lags } => match Write::route(if lags { Phase::None } else { phase })
            {
                Write::Propose => self.write_locally(write)?,
                Write::Forward => self.writer.is_forwarded = true,
                Write::Hold | Write::Refuse => {}
            },
            ClientAction::Execute { is_reply_lost } => {
                match self.write_to_etcd(scenario, self.writer.current)? {
                    _ if is_reply_lost => self.lose_reply(),
                    Reply::Corrupt => {
                        self.end_forward(Some(Forwarded::Fenced));
                        self.shown = Some("write_meets_fence");
                    }
                    Reply::Invalid => self.end_forward(Some(Forwarded::Failed)),
                    Reply::Done => self.end_forward(None),
                }
            }
            ClientAction::TimeOut => {
                self.late.insert(Request::Write(self.writer.current));
                self.lose_reply();
            }
            ClientAction::BeginRead => {
                let least = self.reference().revision();
                match Read::route(phase) {
                    Read::Local => self.answer_read(least)?,
                    Read::AskSource => self.reader = Some(Reader { least, source: None }),
                    Read::Refuse => {}
                }
            }
            ClientAction::AskRevision => {
                self.reader =
                    self.reader.map(|reader| Reader { source: Some(self.etcd.revision()), ..reader });
            }
            ClientAction::AnswerRead => {
                let Some(Reader { least, source: Some(source) }) = self.reader else {
                    panic!("no read waits")
                };
                if is_read_ready::<Injected>(self.store.view(), source).expect(IN_MEMORY) {
                    self.answer_read(least)?;
                    self.shown =
                        Some(if phase == Phase::Finished { "read_spans_switch" } else { "mirror_is_read" });
                }
            }
            ClientAction::Watch => {
                let watcher = Watcher::clone(self.watcher.as_ref().expect("a client watches"));
                self.watcher = watcher.advance(&self.store, self.reference())?.map(Hashed::from);
                self.shown = self.watcher.is_none().then_some("watcher_is_ended");
            }
        }
        Ok(())
    }

    fn lose_reply(&mut self) {
        self.budget.lost_replies -= 1;
        self.end_forward(Some(Forwarded::Failed));
    }

    fn end_forward(&mut self, failure: Option<Forwarded>) {
        self.writer.is_forwarded = false;
        if !failure.is_some_and(Forwarded::is_routed_again::<Injected>) {
            self.writer.current += 1;
        }
    }

    pub(super) fn write_to_etcd(&mut self, scenario: &Scenario, number: usize) -> Checked<Reply> {
        let reply = execute(&mut self.etcd, scenario.to_dkv[number], &value_of(number));
        if reply == Reply::Done {
            self.count_write(number)?;
        }
        Ok(reply)
    }

    fn write_locally(&mut self, write: &str) -> Checked {
        let number = self.writer.current;
        let mut store = Store::clone(&self.store);
        let reply = store.apply(&to_bytes(&script::command(write, &value_of(number))));
        if reply == Err(Refusal::Takeover(TakeoverError::IsMirror)) {
            return Ok(());
        }
        self.store = store.into();
        self.writer.current += 1;
        self.shown = Some("dkv_takes_write");

        let expected = self.successor.as_mut().map(|etcd| execute(etcd, write, &value_of(number)));
        ensure!(one_store_takes_writes, expected.is_some(), "dkv applies `{write}` before the switch");
        ensure!(no_write_lost, reply.is_ok() == (expected == Some(Reply::Done)), "`{write}` gets {reply:?}");
        self.count_write(number)
    }

    fn count_write(&mut self, number: usize) -> Checked {
        let bit = 1 << number;
        ensure!(writes_apply_once, self.writer.applied & bit == 0, "write {number} is applied again");
        self.writer.applied |= bit;
        Ok(())
    }

    /// A read is linearizable if it shows a revision that was the latest at some time since the read began.
    fn answer_read(&mut self, least: Revision) -> Checked {
        self.reader = None;
        self.budget.reads -= 1;
        let revision = self.store.revision();
        ensure!(
            reads_are_linearizable,
            revision >= least,
            "a read that began at {least:?} shows {revision:?}"
        );
        let found = self.store.keys_at(revision);
        ensure!(
            reads_are_linearizable,
            found == self.reference().keys_at(revision),
            "{revision:?} shows {found:?}"
        );
        Ok(())
    }
}
