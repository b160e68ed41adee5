//! Tests conformance on small configurations, the detection of injected bugs, and the evaluator.

mod bugs;
mod evaluation;
mod members;
mod names;
mod searches;
mod simulation;
mod stores;

use dkv_proofs::Theory;
use dkv_proofs::spec::Spec;

fn spec() -> Spec {
    Theory::Protocol.read().expect("the spec is well formed")
}
