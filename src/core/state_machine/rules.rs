//! Bundles the rules of the state machine's parts, so that a checker can replace those of any part.

use core::fmt::Debug;
use core::hash::Hash;
use core::marker::PhantomData;

use crate::core::{auth, geo, machine, shard, takeover};

/// The rules of each part. Implementations have zero size.
pub trait Rules: Copy + Debug + Default + Ord + Hash {
    /// The rules of history, leases and feature levels.
    type Machine: machine::Rules;
    /// The rules of authorization.
    type Auth: auth::Rules;
    /// The rules of links between clusters.
    type Geo: geo::Rules;
    /// The rules of sharding.
    type Shard: shard::Rules;
    /// The rules of a takeover from etcd.
    type Takeover: takeover::Rules;
}

/// The [`Rules`] that consist of these five.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RuleSet<
    M = machine::Shipped,
    A = auth::Shipped,
    G = geo::Shipped,
    S = shard::Shipped,
    T = takeover::Shipped,
>(PhantomData<(M, A, G, S, T)>);

/// The production rules.
pub type Shipped = RuleSet;

impl<M: machine::Rules, A: auth::Rules, G: geo::Rules, S: shard::Rules, T: takeover::Rules> Rules
    for RuleSet<M, A, G, S, T>
{
    type Machine = M;
    type Auth = A;
    type Geo = G;
    type Shard = S;
    type Takeover = T;
}
