//! The client history: each operation's call and response, with their order in time.

use alloc::vec::Vec;
use core::fmt;

use crate::core::raft::Bytes;

/// One operation of a client. Clients have one operation outstanding at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The request.
    pub call: Call,
    /// The logical time of the call. No two calls or returns have the same time.
    pub invoked: u64,
    /// The logical time of the response, and the response. It is `None` if the client never learned the outcome. The
    /// operation may then take effect at any time after its call, or never.
    pub returned: Option<(u64, Return)>,
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// An atomic, linearizable read of these keys.
    Read(Vec<Bytes>),
    /// A transaction. It runs `then` if all comparisons hold, and `otherwise` if not. No branch writes a key twice. A
    /// plain put or delete has no comparisons.
    Write {
        /// Each key with its expected value. `None` expects the key to be absent.
        compares: Vec<(Bytes, Option<Bytes>)>,
        /// The steps to run if all comparisons hold.
        then: Vec<Step>,
        /// The steps to run if a comparison fails.
        otherwise: Vec<Step>,
    },
}

/// A step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Sets a key to a value, which is unique in the history.
    Put(Bytes, Bytes),
    /// Deletes a key if it exists.
    Delete(Bytes),
    /// Reads a key into [`Return::found`].
    Get(Bytes),
}

/// The response to a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Return {
    /// Whether all comparisons held. It is `true` for a read.
    pub succeeded: bool,
    /// The store's revision after the operation. If the operation changed a key, it created this revision. It is `None`
    /// for a read that did not go through the log.
    pub revision: Option<u64>,
    /// The result for each key that was read, in the order of the call.
    pub found: Vec<(Bytes, Option<Found>)>,
}

/// The value and metadata of a key, as a read returned them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The value.
    pub value: Bytes,
    /// The revision at which the key was created.
    pub create_revision: u64,
    /// The revision of the key's latest put.
    pub mod_revision: u64,
    /// The number of puts since the key's creation, including the one that created it.
    pub version: u64,
}

impl Call {
    /// The call's comparisons. A read has none.
    #[must_use]
    pub fn compares(&self) -> &[(Bytes, Option<Bytes>)] {
        match self {
            Call::Read(_) => &[],
            Call::Write { compares, .. } => compares,
        }
    }

    /// All keys that the call compares, reads or writes. A key may appear more than once.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let written = matches!(self, Call::Write { .. }).then(|| self.steps(false));
        let steps = self.steps(true).chain(written.into_iter().flatten());
        self.compares().iter().map(|(key, _)| key).chain(steps.map(Doing::key))
    }

    /// The steps of the branch that runs if the comparisons hold (`succeeded`) or fail. A read has one get per key in
    /// both cases.
    pub fn steps(&self, succeeded: bool) -> impl Iterator<Item = Doing<'_>> {
        let (read, written): (&[Bytes], &[Step]) = match self {
            Call::Read(keys) => (keys, &[]),
            Call::Write { then, .. } if succeeded => (&[], then),
            Call::Write { otherwise, .. } => (&[], otherwise),
        };
        read.iter().map(Doing::Get).chain(written.iter().map(|step| match step {
            Step::Put(key, value) => Doing::Put(key, value),
            Step::Delete(key) => Doing::Delete(key),
            Step::Get(key) => Doing::Get(key),
        }))
    }
}

/// A borrowed [`Step`]. Each key of a read is represented as a get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doing<'a> {
    /// Sets a key to a value.
    Put(&'a Bytes, &'a Bytes),
    /// Deletes a key.
    Delete(&'a Bytes),
    /// Reads a key.
    Get(&'a Bytes),
}

impl<'a> Doing<'a> {
    /// The step's key.
    #[must_use]
    pub fn key(self) -> &'a Bytes {
        match self {
            Doing::Put(key, _) | Doing::Delete(key) | Doing::Get(key) => key,
        }
    }
}

/// Displays a slice with a separator between its items.
struct Joined<'a, T>(&'a [T], &'a str);

impl<T: fmt::Display> fmt::Display for Joined<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (nth, item) in self.0.iter().enumerate() {
            write!(f, "{}{item}", if nth == 0 { "" } else { self.1 })?;
        }
        Ok(())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Put(key, value) => write!(f, "put {key:?}={value:?}"),
            Step::Delete(key) => write!(f, "delete {key:?}"),
            Step::Get(key) => write!(f, "get {key:?}"),
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Call::Read(keys) => {
                f.write_str("read")?;
                keys.iter().try_for_each(|key| write!(f, " {key:?}"))
            }
            Call::Write { compares, then, otherwise } => {
                for (nth, (key, value)) in compares.iter().enumerate() {
                    f.write_str(if nth == 0 { "if " } else { " and " })?;
                    match value {
                        Some(value) => write!(f, "{key:?}={value:?}")?,
                        None => write!(f, "no {key:?}")?,
                    }
                }
                if !compares.is_empty() {
                    f.write_str(" then ")?;
                }
                write!(f, "{}", Joined(then, ", "))?;
                if !otherwise.is_empty() {
                    write!(f, " else {}", Joined(otherwise, ", "))?;
                }
                Ok(())
            }
        }
    }
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Found { value, create_revision, mod_revision, version } = self;
        write!(f, "{value:?} (created at {create_revision}, put at {mod_revision}, version {version})")
    }
}

impl fmt::Display for Return {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.succeeded { "succeeded" } else { "failed" })?;
        if let Some(revision) = self.revision {
            write!(f, " at {revision}")?;
        }
        for (key, found) in &self.found {
            match found {
                Some(found) => write!(f, ", {key:?}={found}")?,
                None => write!(f, ", no {key:?}")?,
            }
        }
        Ok(())
    }
}

/// Formats the operation on one line, for the description of a violation.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.returned {
            Some((at, answer)) => write!(f, "[{}..{at}] {}: {answer}", self.invoked, self.call),
            None => write!(f, "[{}..] {}: unknown", self.invoked, self.call),
        }
    }
}
