//! The exam workloads: frozen, seeded streams of operations that run through a cluster.
//!
//! `default` and `partition` use five replicas and string keys. `normal` and `fault` use three nodes and
//! integer keys. Every operation is replicated, committed and applied, and the faults are injected into the
//! [`Cluster`]. The random number generator is part of the format; see `docs/internals/formats.md`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use super::exams::{self, ExamError};
use super::{Cluster, Outcome};
use crate::core::codec::to_bytes;
use crate::core::kv::{Command, Delete, KeyRange, Op, Put, Store};
use crate::core::raft::{Bytes, NodeId};

/// The random number generator of the exams.
///
/// It is SplitMix64, except that its first multiplier ends in `E7B5` instead of `E5B9`. This deviation is
/// part of the frozen format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generator {
    state: u64,
}

impl Generator {
    /// Creates a generator from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Generator {
        Generator { state: seed }
    }

    /// Returns the next random number.
    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E7B5);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }
}

/// The cluster size and faults of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scenario {
    /// Five replicas, no faults.
    Default,
    /// Five replicas. Two followers are partitioned during the middle half of the operations.
    Partition,
    /// Three nodes, no faults.
    Normal,
    /// Three nodes. Node 1 is down during the third quarter of the operations.
    Fault,
}

impl Scenario {
    /// Returns the scenario with this name.
    ///
    /// # Errors
    /// No scenario has this name.
    pub fn from_name(name: &str) -> Result<Scenario, UnknownScenario> {
        match name {
            "default" => Ok(Scenario::Default),
            "partition" => Ok(Scenario::Partition),
            "normal" => Ok(Scenario::Normal),
            "fault" => Ok(Scenario::Fault),
            _ => Err(UnknownScenario { name: name.into() }),
        }
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(name: &str) -> Result<Scenario, String> {
        Scenario::from_name(name).map_err(|error| error.to_string())
    }
}

/// The error of [`Scenario::from_name`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnknownScenario {
    /// The name that was given.
    pub name: String,
}

impl fmt::Display for UnknownScenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown scenario {:?}: expected default, partition, normal or fault", self.name)
    }
}

impl core::error::Error for UnknownScenario {}

/// The parameters that determine a workload's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Workload {
    /// The generator's seed.
    pub seed: u64,
    /// The number of operations, at most [`OPS_MAX`].
    pub ops: u64,
    /// The size of the key space, at least 1.
    pub keys: u64,
    /// The cluster size and faults.
    pub scenario: Scenario,
}

/// The maximum number of operations. The three-node format stores the log length in 32 bits.
pub const OPS_MAX: u64 = u32::MAX as u64;

/// The error of [`Workload::run`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkloadError {
    /// The workload has too many operations, or no keys.
    Invalid(String),
    /// The cluster behaved incorrectly. This is a bug in dkv.
    Broken(String),
}

impl fmt::Display for WorkloadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WorkloadError::Invalid(reason) => f.write_str(reason),
            WorkloadError::Broken(reason) => write!(f, "the cluster behaved incorrectly: {reason}"),
        }
    }
}

impl core::error::Error for WorkloadError {}

impl Workload {
    /// Runs the workload and returns the final state in its [exam format](exams).
    ///
    /// # Errors
    /// The workload is invalid, or the cluster behaved incorrectly.
    pub fn run(&self) -> Result<Vec<u8>, WorkloadError> {
        if self.keys == 0 {
            return Err(WorkloadError::Invalid("keys must be at least 1".into()));
        }
        if self.ops > OPS_MAX {
            return Err(WorkloadError::Invalid(format!("ops must be at most {OPS_MAX}")));
        }
        let mut cluster = Cluster::<Store>::new(match self.scenario {
            Scenario::Default | Scenario::Partition => 5,
            Scenario::Normal | Scenario::Fault => 3,
        });
        let mut generator = Generator::new(self.seed);
        for i in 0..self.ops {
            self.inject(i, &mut cluster);
            let command = self.operation(&mut generator);
            let request = cluster.propose(Bytes::from(to_bytes(&command)));
            match cluster.take_outcome(request) {
                Some(Outcome::Applied { id, .. }) if id.index.0 == i + 1 => {}
                other => return Err(WorkloadError::Broken(format!("operation {i} ended as {other:?}"))),
            }
        }
        // A window that the run ended in, or that had no room, closes here.
        cluster.restart(DOWN);
        cluster.heal();
        cluster.check_convergence().map_err(|violation| WorkloadError::Broken(format!("{violation}")))?;
        if let Some(violation) = cluster.violation() {
            return Err(WorkloadError::Broken(format!("{violation}")));
        }
        self.answer(&cluster)
    }

    fn inject(&self, i: u64, cluster: &mut Cluster<Store>) {
        let quarter = self.ops / 4;
        let half = self.ops / 2;
        let three_quarters = self.ops * 3 / 4;
        match self.scenario {
            Scenario::Default | Scenario::Normal => {}
            Scenario::Partition => {
                if i == quarter {
                    cluster.partition(CUT_OFF);
                }
                if i == three_quarters {
                    cluster.heal();
                }
            }
            Scenario::Fault => {
                if i == half {
                    cluster.crash(DOWN);
                }
                if i == three_quarters {
                    cluster.restart(DOWN);
                    cluster.stabilize();
                }
            }
        }
    }

    /// The next operation; always draws three words.
    fn operation(&self, generator: &mut Generator) -> Command {
        let r1 = generator.next_u64();
        let r2 = generator.next_u64();
        let r3 = generator.next_u64();
        let (key, value) = match self.scenario {
            Scenario::Default | Scenario::Partition => {
                (Bytes::from(format!("k{}", r2 % self.keys).into_bytes()), r3 % 10_000)
            }
            Scenario::Normal | Scenario::Fault => {
                (exams::integer_key((r2 % self.keys).cast_signed()), r3 % 1000)
            }
        };
        match (r1 >> 62) & 3 {
            3 => Command::new(Op::Del(Delete::new(KeyRange::One(key)))),
            _ => Command::new(Op::Put(Put::new(key, &value.to_le_bytes()[..]))),
        }
    }

    fn answer(&self, cluster: &Cluster<Store>) -> Result<Vec<u8>, WorkloadError> {
        let broken = |error: ExamError| WorkloadError::Broken(error.to_string());
        match self.scenario {
            Scenario::Default | Scenario::Partition => {
                let mut snapshots = cluster.members().values().map(exams::try_string_snapshot);
                let first = snapshots.next().expect("the cluster has five members").map_err(broken)?;
                for (id, other) in snapshots.enumerate() {
                    if other.map_err(broken)? != first {
                        return Err(WorkloadError::Broken(format!(
                            "the snapshot of replica {} differs",
                            id + 1
                        )));
                    }
                }
                Ok(first)
            }
            Scenario::Normal | Scenario::Fault => {
                let mut bytes = Vec::new();
                for (id, member) in cluster.members() {
                    bytes.extend(exams::try_integer_snapshot(*id, member).map_err(broken)?);
                }
                Ok(bytes)
            }
        }
    }
}

/// Two followers of five.
const CUT_OFF: [NodeId; 2] = [NodeId(3), NodeId(4)];

/// A follower of three.
const DOWN: NodeId = NodeId(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generator_is_the_frozen_one() {
        assert_eq!(Generator::new(0).next_u64(), 0x8b57_dafc_a0ce_e644);
    }
}
