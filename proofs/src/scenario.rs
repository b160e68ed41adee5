//! Translates an execution of the specification into a scenario for the simulated cluster.
//!
//! The scenario holds every disk until the execution syncs it, and connects only the two nodes that interact.
//!
//! | action | in the scenario |
//! |---|---|
//! | all up to the first `become_leader` | nothing: a cluster starts with member 0 as the unanimous leader of term 1 |
//! | `campaign` | `campaign`, with a link to the next voter |
//! | `grant_vote`, `become_leader` | delivery of the vote request, and of the vote |
//! | `adopt_term` | a heartbeat from that term's leader, then a sync, which a later campaign requires |
//! | `step_down` | `timeout … check-quorum` |
//! | `propose` | `submit put`, except for a new leader's no-op |
//! | `receive_append_…` | a heartbeat, then delivery of all messages between leader and follower |
//! | `advance_commit` | delivery of all messages in flight |
//! | `sync`, `crash`, `begin_read` | `sync`; `crash` and `restart`; `submit read` |
//! | `write`, `request_votes`, `send_vote`, `send_append`, `accept_append`, `answer_read` | nothing: these are automatic |
//!
//! Other actions are not supported. The cluster may take extra steps and may report the violation earlier, so a test
//! plays every scenario. Without the bug some lines have no effect, which is why scenarios set `strict=off`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use crate::executions::Execution;
use crate::finite::TakenStep;

/// Returns the scenario for the `steps` of an execution.
///
/// # Errors
/// If a step has no scenario command, or the execution does not start with the unanimous election of node 0.
pub fn translate(execution: &Execution, steps: &[TakenStep]) -> Result<String, String> {
    let elected = steps
        .iter()
        .position(|step| step.action == "become_leader")
        .ok_or("the execution elects no leader")?;
    let (bootstrap, rest) = steps.split_at(elected + 1);
    let voters = bootstrap.iter().filter(|step| step.action == "send_vote" && step.value("c") == Ok(0));
    if bootstrap[elected].value("n")? != 0 || voters.count() != execution.nodes() {
        return Err("an execution must start by electing node 0 unanimously".to_string());
    }
    let mut script = Script::default();
    script.leaders.insert(bootstrap[elected].value("t")?, 0);
    for (at, step) in rest.iter().enumerate() {
        script.add(step, &rest[at + 1..]).map_err(|error| format!("{}: {error}", step.action))?;
    }
    // The cluster must be able to send the execution's largest append in one message.
    let sent = steps.iter().filter(|step| step.action == "send_append");
    let sent =
        sent.map(|step| Ok(step.value("e")? - step.value("p")?)).collect::<Result<Vec<_>, String>>()?;
    let most = sent.into_iter().max().unwrap_or(0).max(1);
    let mut text = format!(
        "# With {} this violates {}, like the proof's mutant {}.\ncluster nodes={} append_entries={most} strict=off\n",
        execution.bug,
        execution.breaks,
        execution.mutant,
        execution.nodes()
    );
    for node in 0..execution.nodes() {
        let _ = writeln!(text, "hold-disk {node}\npartition {node}");
    }
    text.push_str(&script.lines);
    Ok(text)
}

#[derive(Default)]
struct Script {
    lines: String,
    /// The only two nodes that are connected.
    linked: Option<[usize; 2]>,
    /// The leader of each term.
    leaders: BTreeMap<usize, usize>,
    /// The new leaders that have not yet proposed their no-op.
    awaiting_noop: BTreeSet<usize>,
    /// The unsynced writes of each node, with the oldest first.
    unsynced: BTreeMap<usize, Vec<usize>>,
}

impl Script {
    /// Appends the scenario commands for `step`. A campaign looks in the `later` steps for the voter that it must
    /// reach.
    fn add(&mut self, step: &TakenStep, later: &[TakenStep]) -> Result<(), String> {
        let node = || step.value("n");
        match step.action.as_str() {
            "campaign" => {
                let node = node()?;
                let is_vote = |step: &&TakenStep| step.action == "grant_vote" && step.value("c") == Ok(node);
                if let Some(vote) = later.iter().find(is_vote) {
                    self.link(node, vote.value("n")?);
                }
                self.line(&format!("campaign {node}"));
            }
            "grant_vote" => self.line(&format!("deliver {} {}", step.value("c")?, node()?)),
            "become_leader" => {
                let node = node()?;
                self.leaders.insert(step.value("t")?, node);
                self.awaiting_noop.insert(node);
                if let Some([a, b]) = self.linked.filter(|linked| linked.contains(&node)) {
                    self.line(&format!("deliver {} {node}", a + b - node));
                }
            }
            "adopt_term" => {
                let leader = self.leader_of(step.value("u")?)?;
                let node = node()?;
                self.link(leader, node);
                self.line(&format!("timeout {leader} heartbeat\ndeliver {leader} {node}\nsync {node}"));
            }
            "step_down" => self.line(&format!("timeout {} check-quorum", node()?)),
            "propose" => {
                let node = node()?;
                if !self.awaiting_noop.remove(&node) {
                    self.line(&format!("submit put a=1 at={node}"));
                }
            }
            "receive_append_extend" | "receive_append_truncate" => {
                let leader = self.leader_of(step.value("t")?)?;
                self.link(leader, node()?);
                self.line(&format!("timeout {leader} heartbeat\ndeliver"));
            }
            "advance_commit" => self.line("deliver"),
            "write" => self.unsynced.entry(node()?).or_default().push(step.value("w")?),
            "sync" => {
                let node = node()?;
                let waiting = self.unsynced.remove(&node).unwrap_or_default();
                if waiting.last() != Some(&step.value("kept")?) {
                    return Err("a sync must cover the node's newest write".to_string());
                }
                self.line(&format!("sync {node}"));
            }
            "crash" => {
                let node = node()?;
                let left = step.value("w")?;
                let waiting = self.unsynced.remove(&node).unwrap_or_default();
                let kept = waiting.iter().position(|write| *write == left).map_or(0, |at| at + 1);
                self.line(&format!("crash {node} keep={kept}\nrestart {node}"));
            }
            "begin_read" => self.line(&format!("submit read a at={}", node()?)),
            "request_votes" | "send_vote" | "send_append" | "accept_append" | "answer_read" => {}
            _ => return Err("no scenario command corresponds to this action".to_string()),
        }
        Ok(())
    }

    fn line(&mut self, text: &str) {
        self.lines.push_str(text);
        self.lines.push('\n');
    }

    fn leader_of(&self, term: usize) -> Result<usize, String> {
        self.leaders.get(&term).copied().ok_or_else(|| format!("term {term} has no leader"))
    }

    /// Connects only these two nodes. Messages in flight on the previous link are lost.
    fn link(&mut self, one: usize, other: usize) {
        let linked = Some([one.min(other), one.max(other)]);
        if self.linked == linked {
            return;
        }
        if let Some([former, _]) = self.linked {
            self.line(&format!("partition {former}"));
        }
        self.line(&format!("restore {one} {other}\nrestore {other} {one}"));
        self.linked = linked;
    }
}
