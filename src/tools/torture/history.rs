//! What clients did and what was done to the cluster, as it happens: in memory to be judged, and in a file, a JSON object on
//! each line (`docs/formats.md`, "History of a tortured cluster").

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::Trouble;
use crate::raft::Bytes;
use crate::sim::history::{Call, Found, Operation, Return, Step};

/// An operation, and who asked whom.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) operation: Operation,
    /// Since the run began.
    pub(super) invoked: Duration,
    pub(super) took: Duration,
    pub(super) client: usize,
    /// The member that was asked last.
    pub(super) member: usize,
    /// Only for reads of whatever the member has: who had its place, if that was one member from the call to the return.
    pub(super) serializable: Option<Option<u64>>,
}

/// Something that was done to the cluster.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) kind: &'static str,
    pub(super) what: String,
    pub(super) from: Duration,
    pub(super) to: Duration,
}

/// What became of requests within a second.
#[derive(Clone, Debug, Default)]
pub(super) struct Second {
    /// How long those took that were answered, in microseconds.
    pub(super) latencies: Vec<u32>,
    pub(super) refused: u32,
    pub(super) unknown: u32,
}

/// Everything that was recorded.
#[derive(Default)]
pub(super) struct Events {
    /// Without what was refused and what was read in vain, of which there is nothing to say.
    pub(super) entries: Vec<Entry>,
    pub(super) faults: Vec<Fault>,
    pub(super) seconds: Vec<Second>,
    /// The number of the latest call or return.
    moment: u64,
    file: Option<BufWriter<File>>,
    /// Why the file is not complete.
    broken: Option<String>,
}

/// Where it is recorded. Clones are the same.
#[derive(Clone)]
pub(super) struct Recorder {
    begun: Instant,
    events: Arc<Mutex<Events>>,
}

/// A call that was made.
pub(super) struct Asked {
    moment: u64,
    at: Duration,
    call: Call,
}

/// How a call ended.
pub(super) enum Outcome {
    Answered(Return),
    /// It had no effect and never will.
    Refused(String),
    /// It may have an effect at any time, or none.
    Unknown(String),
}

impl Recorder {
    /// Records in this file too, whose first line is `about`.
    ///
    /// # Errors
    /// The file cannot be made.
    pub(super) fn new(path: &Path, about: &Value) -> Result<Recorder, Trouble> {
        let file = File::create(path)
            .map_err(|error| Trouble::Harness(format!("cannot write {}: {error}", path.display())))?;
        let mut events = Events { file: Some(BufWriter::new(file)), ..Events::default() };
        events.write(about);
        Ok(Recorder { begun: Instant::now(), events: Arc::new(Mutex::new(events)) })
    }

    fn events(&self) -> MutexGuard<'_, Events> {
        self.events.lock().expect("nobody panics with it")
    }

    /// How long it has been going on.
    pub(super) fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    /// How many operations were answered.
    pub(super) fn answered(&self) -> usize {
        self.events().seconds.iter().map(|second| second.latencies.len()).sum()
    }

    /// Every key that a client asked for.
    pub(super) fn keys(&self) -> BTreeSet<Bytes> {
        let events = self.events();
        events.entries.iter().flat_map(|entry| entry.operation.call.keys().cloned()).collect()
    }

    /// A client asks for this, now.
    pub(super) fn ask(&self, call: Call) -> Asked {
        let mut events = self.events();
        events.moment += 1;
        Asked { moment: events.moment, at: self.now(), call }
    }

    /// It was answered, or given up, now.
    pub(super) fn end(
        &self,
        Asked { moment, at, call }: Asked,
        outcome: Outcome,
        client: usize,
        member: usize,
        serializable: Option<Option<u64>>,
    ) {
        let mut events = self.events();
        events.moment += 1;
        let now = self.now();
        let (end, took) = (events.moment, now - at);
        let second = events.second(now);
        let (returned, failure) = match outcome {
            Outcome::Answered(answer) => {
                second.latencies.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
                (Some((end, answer)), None)
            }
            Outcome::Refused(reason) => {
                second.refused += 1;
                (None, Some(("refused", reason)))
            }
            Outcome::Unknown(reason) => {
                second.unknown += 1;
                (None, Some(("unknown", reason)))
            }
        };
        let has_effect = failure.as_ref().is_none_or(|(how, _)| *how == "unknown");
        let operation = Operation { call, invoked: moment, returned };
        let entry = Entry { operation, invoked: at, took, client, member, serializable };
        events.write(&line(&entry, failure));
        let is_read = matches!(entry.operation.call, Call::Read(_));
        if has_effect && (entry.operation.returned.is_some() || !is_read) {
            events.entries.push(entry);
        }
    }

    /// Something was done to the cluster from then until now.
    pub(super) fn fault(&self, kind: &'static str, what: String, from: Duration) {
        let fault = Fault { kind, what, from, to: self.now() };
        let Fault { what, from, to, .. } = &fault;
        let milliseconds = |at: &Duration| at.as_millis() as u64;
        let line =
            json!({ "fault": kind, "what": what, "from_ms": milliseconds(from), "to_ms": milliseconds(to) });
        let mut events = self.events();
        events.write(&line);
        events.faults.push(fault);
    }

    /// Ends the record.
    ///
    /// # Errors
    /// The file is not complete.
    pub(super) fn finish(&self) -> Result<Events, Trouble> {
        let mut events = std::mem::take(&mut *self.events());
        let flushed = events.file.take().map_or(Ok(()), |mut file| file.flush());
        match events.broken.take().or(flushed.err().map(|error| error.to_string())) {
            Some(reason) => Err(Trouble::Harness(format!("the history cannot be written: {reason}"))),
            None => Ok(events),
        }
    }
}

impl Events {
    fn write(&mut self, line: &Value) {
        if let Some(file) = &mut self.file
            && let Err(error) = writeln!(file, "{line}")
        {
            self.broken.get_or_insert(error.to_string());
        }
    }

    fn second(&mut self, at: Duration) -> &mut Second {
        let at = at.as_secs() as usize;
        if self.seconds.len() <= at {
            self.seconds.resize_with(at + 1, Second::default);
        }
        &mut self.seconds[at]
    }
}

fn text(bytes: &Bytes) -> Value {
    String::from_utf8_lossy(bytes).into()
}

fn step(step: &Step) -> Value {
    match step {
        Step::Put(key, value) => json!({ "put": text(key), "value": text(value) }),
        Step::Delete(key) => json!({ "delete": text(key) }),
        Step::Get(key) => json!({ "get": text(key) }),
    }
}

fn call(call: &Call) -> Value {
    match call {
        Call::Read(keys) => json!({ "read": keys.iter().map(text).collect::<Vec<_>>() }),
        Call::Write { compares, then, otherwise } => {
            let compares = compares.iter().map(|(key, value)| json!([text(key), value.as_ref().map(text)]));
            let steps = |steps: &[Step]| steps.iter().map(step).collect::<Vec<_>>();
            json!({ "if": compares.collect::<Vec<_>>(), "then": steps(then), "else": steps(otherwise) })
        }
    }
}

fn found(found: &Found) -> Value {
    let Found { value, create_revision, mod_revision, version } = found;
    json!({ "value": text(value), "created": create_revision, "put": mod_revision, "version": version })
}

fn line(entry: &Entry, failure: Option<(&str, String)>) -> Value {
    let Entry { operation, invoked, took, client, member, serializable } = entry;
    let mut line = json!({
        "client": client,
        "member": member + 1,
        "at_ms": invoked.as_millis() as u64,
        "took_us": took.as_micros() as u64,
        "call": call(&operation.call),
        "invoked": operation.invoked,
    });
    if serializable.is_some() {
        line["serializable"] = true.into();
    }
    if let Some((time, Return { succeeded, revision, found: all })) = &operation.returned {
        line["returned"] = (*time).into();
        let all = all.iter().map(|(key, value)| json!([text(key), value.as_ref().map(found)]));
        line["answer"] =
            json!({ "succeeded": succeeded, "revision": revision, "found": all.collect::<Vec<_>>() });
    }
    if let Some((how, reason)) = failure {
        line[how] = reason.into();
    }
    line
}
