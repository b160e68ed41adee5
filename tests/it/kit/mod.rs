//! The shared code of the integration tests. A test imports from here, and never from another test.
//!
//! | a test needs | it uses |
//! |---|---|
//! | a command | [`dkv`], and [`succeed`], [`run`] or [`output`] for its result; [`Dkv`] for a series in one directory |
//! | a `dkv serve` process | [`Member`] |
//! | several of them | [`Cluster`], or [`Up`] for `dkv up` |
//! | to wait | [`eventually`] |
//! | to let a fixed time pass | [`delay()`] |
//! | to repeat a request after a fault that it has injected | [`despite`] |
//! | an HTTP request | [`http()`] |
//! | a directory or a port | [`Scratch`], [`free_port`] |
//! | another process | [`Guard`], or [`Process`] to keep its output |
//!
//! The public modules serve tests of one kind.
//!
//! Other packages compile parts of the kit, and each part must import nothing outside itself:
//!
//! | package | files |
//! |---|---|
//! | `proofs` | `programs`, `wait` |
//! | `models` | `browser`, `cases`, `guard`, `http`, `programs`, `turns`, `wait` |
//! | `tests/mutants` | `cases`, `documents` |
//! | `tests/bench/slow` | `http`, with its own `wait::TIMEOUT` |

pub(crate) mod backups;
pub(crate) mod browser;
pub(crate) mod cases;
mod cluster;
mod command;
pub(crate) mod connection;
mod delay;
pub(crate) mod documents;
pub(crate) mod engines;
pub(crate) mod etcd;
pub(crate) mod etcd_link;
mod faults;
pub(crate) mod gateway;
pub(crate) mod generated;
pub(crate) mod grpc;
mod guard;
mod http;
pub(crate) mod http2;
pub(crate) mod in_process;
pub(crate) mod log_files;
pub(crate) mod machines;
mod member;
pub(crate) mod page;
pub(crate) mod peers;
pub(crate) mod porcupine;
mod ports;
mod process;
pub(crate) mod programs;
pub(crate) mod random_commands;
mod readiness;
pub(crate) mod relay;
pub(crate) mod releases;
pub(crate) mod requests;
mod scratch;
pub(crate) mod sequential_store;
mod small_disk;
mod turns;
mod up;
mod wait;
mod wait_async;

pub(crate) use self::cluster::{
    Cluster, LONG_ELECTION, Running, initial_cluster, move_leader, single_member, start_steady,
};
pub(crate) use self::command::{
    Dkv, dkv, dkv_line, dkv_path, isolated, make_certificates, output, output_with_input, parse,
    path_with_dkv, peak_bytes, printed, run, run_in, succeed, succeed_in,
};
pub(crate) use self::delay::{Purpose, delay, delay_async};
pub(crate) use self::faults::{Fault, despite, despite_async};
pub(crate) use self::guard::{Guard, await_line};
pub(crate) use self::http::{JSON, connect, get, http, send_http, try_http};
pub(crate) use self::member::{Member, serve_command};
pub(crate) use self::ports::{
    LAST_BLOCKED_PORT, bind_when_free, cluster_ports, free_address, free_port, port_of,
};
pub(crate) use self::process::Process;
pub(crate) use self::readiness::{await_cluster, await_latest_level, await_ready};
pub(crate) use self::scratch::{Scratch, change_file, copy_files, read_files};
pub(crate) use self::small_disk::SmallDisk;
pub(crate) use self::turns::take_turn;
pub(crate) use self::up::Up;
pub(crate) use self::wait::{OFTEN, SELDOM, TIMEOUT, eventually, poll, wait_while};
pub(crate) use self::wait_async::eventually_async;
