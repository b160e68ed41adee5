//! Differential test: sends the same requests to etcd and dkv, and compares the responses.
//!
//! A [case](requests) is a sequence of about a hundred requests to an empty store. Both [servers](servers)
//! run for the whole test. Each case first deletes all keys and counts revisions from that point, so a
//! failing case can be rerun and shrunk. `PROPTEST_CASES` and `PROPTEST_RNG_SEED` select other cases. The
//! test needs `etcd` (Debian: `etcd-server`) and was written against 3.4.
//!
//! Not compared:
//!
//! - Reads of earlier revisions, existing leases, and transactions nested more than once. dkv has none of
//!   them.
//! - The order of ties in a sorted response of more than twelve keys. etcd leaves it undefined.
//! - Unknown sort and compare targets. dkv rejects them, while etcd 3.4 guesses or exits.

mod requests;
pub(crate) mod servers;

use std::cell::RefCell;
use std::process::{Command, Stdio};

use dkv::api::messages::{DeleteRangeRequest, PutRequest, RangeRequest, Request};
use proptest::test_runner::{Config, TestCaseError, TestError, TestRunner};

use self::requests::case;
pub(crate) use self::servers::call;
use self::servers::{Answer, Server};
use crate::cases::config;
use crate::ports::skip;

/// Cases of a run in which nobody asked for a number.
const CASES: u32 = 120;

/// Both servers.
struct Pair {
    etcd: Server,
    dkv: Server,
}

impl Pair {
    /// Nothing if etcd is not installed.
    fn start() -> Option<Pair> {
        let version = Command::new("etcd").arg("--version").stdout(Stdio::null()).status();
        if version.is_err() {
            skip("the comparison with etcd needs `etcd`");
            return None;
        }
        Some(Pair { etcd: Server::etcd(), dkv: Server::dkv() })
    }

    /// What etcd and dkv answer.
    async fn ask(&mut self, request: &Request) -> (Answer, Answer) {
        tokio::join!(self.etcd.ask(request), self.dkv.ask(request))
    }

    /// Puts the requests of a case to both.
    async fn compare(&mut self, requests: &[Request]) -> Result<(), String> {
        tokio::join!(self.etcd.begin_anew(), self.dkv.begin_anew());
        for (number, request) in requests.iter().enumerate() {
            let (etcd, dkv) = self.ask(request).await;
            if etcd != dkv {
                return Err(format!(
                    "request {number} differs\n\n{request:?}\n\netcd: {etcd:?}\n\ndkv:  {dkv:?}"
                ));
            }
        }
        Ok(())
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be built")
}

#[test]
fn clients_cannot_tell_dkv_from_etcd() {
    let runtime = runtime();
    let _context = runtime.enter();
    let Some(pair) = Pair::start() else { return };
    let pair = RefCell::new(pair);
    let answered = RefCell::new(0);
    let config = Config { max_shrink_iters: 5_000, ..config(CASES) };
    let seed = config.rng_seed;
    let run = TestRunner::new(config).run(&case(), |requests| {
        runtime.block_on(pair.borrow_mut().compare(&requests)).map_err(TestCaseError::fail)?;
        *answered.borrow_mut() += requests.len();
        Ok(())
    });
    match run {
        Ok(()) => println!("{} requests, seed {seed}", answered.borrow()),
        Err(TestError::Fail(difference, requests)) => {
            let lines: Vec<_> = requests.iter().map(|request| format!("{request:?}\n")).collect();
            panic!("{difference}\n\nthe last of these, seed {seed}:\n{}", lines.concat())
        }
        Err(aborted) => panic!("no cases: {aborted}"),
    }
}

/// What random cases would waste time on, and the beginning of it all.
#[test]
fn a_new_store_and_large_requests_are_as_in_etcd() {
    let runtime = runtime();
    let _context = runtime.enter();
    let Some(mut pair) = Pair::start() else { return };
    let all = RangeRequest { key: vec![0], range_end: vec![0], ..RangeRequest::default() };
    let put =
        |bytes| PutRequest { key: b"large".to_vec(), value: vec![b'v'; bytes], ..PutRequest::default() };
    let requests = [
        Request::Range(all.clone()),
        Request::DeleteRange(DeleteRangeRequest { key: b"a".to_vec(), ..DeleteRangeRequest::default() }),
        Request::Range(all),
        Request::Put(put(1_500_000)),
        Request::Put(put(1_600_000)),
        Request::Put(PutRequest { prev_kv: true, ..put(1) }),
    ];
    for request in requests {
        let (etcd, dkv) = runtime.block_on(pair.ask(&request));
        let kind = format!("{request:?}").chars().take(40).collect::<String>();
        assert!(etcd == dkv, "{kind}…\netcd: {:.400}\ndkv: {:.400}", format!("{etcd:?}"), format!("{dkv:?}"));
    }
}
