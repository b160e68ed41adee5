//! Tests of the connections between members.

mod bursts;
mod cables;
mod conformance;
mod faulty_network;
mod peer_port;
mod progress;
