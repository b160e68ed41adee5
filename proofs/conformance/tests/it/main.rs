//! Tests conformance on small configurations, the detection of injected bugs, and the evaluator.

mod evaluation;
mod members;
mod mistakes;
mod names;
mod simulation;
mod stores;
mod worlds;

use dkv_proofs::Theory;
use dkv_proofs::spec::Spec;

fn spec() -> Spec {
    Theory::Protocol.read().expect("the spec is well formed")
}
