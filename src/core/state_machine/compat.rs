//! The released `apply_entry` functions of `auth`, `geo` and `shard`, which dkv itself does not use.

use super::{RuleSet, Rules, StateMachine};
use crate::core::codec::kv::ApplyError;
use crate::core::codec::{from_bytes, to_bytes};
use crate::core::machine::{self, Machine, TableEngine};
use crate::core::raft::{Bytes, Entry};
use crate::core::{auth, geo, shard};

type Applied = Result<Option<machine::Response>, ApplyError>;

/// As [`StateMachine::apply`], with these rules for `auth`.
pub fn auth_apply_entry<R: auth::Rules, E: TableEngine + Clone, M: machine::Rules>(
    machine: &mut Machine<E, M>,
    entry: &Entry<Bytes>,
) -> Applied {
    apply::<E, RuleSet<M, R>>(machine, entry)
}

/// As [`StateMachine::apply`], with these rules for `geo`.
pub fn geo_apply_entry<R: geo::Rules, E: TableEngine + Clone, M: machine::Rules>(
    machine: &mut Machine<E, M>,
    entry: &Entry<Bytes>,
) -> Applied {
    apply::<E, RuleSet<M, auth::Shipped, R>>(machine, entry)
}

/// As [`StateMachine::apply`], with these rules for `shard`.
pub fn shard_apply_entry<R: shard::Rules, E: TableEngine + Clone, M: machine::Rules>(
    machine: &mut Machine<E, M>,
    entry: &Entry<Bytes>,
) -> Applied {
    apply::<E, RuleSet<M, auth::Shipped, geo::Shipped, R>>(machine, entry)
}

fn apply<E: TableEngine + Clone, R: Rules>(
    machine: &mut Machine<E, R::Machine>,
    entry: &Entry<Bytes>,
) -> Applied {
    let mut whole = StateMachine::<E, R> { machine: machine.clone() };
    let response = whole.apply(entry)?;
    *machine = whole.machine;
    Ok(response.map(|response| from_bytes(&to_bytes(&response)).expect("both responses have one encoding")))
}
