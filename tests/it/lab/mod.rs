//! Tests of `src/lab`: the commands that test and measure dkv.

mod bench;
mod demo;
mod region_tools;
mod sim_command;
mod torture;
