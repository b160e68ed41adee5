//! `dkv up --regions` and `dkv bench regions`. A delay gives lower bounds, which hold on a machine of any speed.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::directory::Scratch;
use crate::programs::kill;
use crate::server::{cluster_ports, succeed};

fn dkv(line: &str) -> Command {
    let mut dkv = Command::new(env!("CARGO_BIN_EXE_dkv"));
    dkv.args(line.split(' '));
    dkv
}

fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(50));
    }
}

/// A command that is killed when it is dropped.
struct Running(Child);

impl Running {
    /// Sends both outputs to the file `output` in `data`.
    fn start(line: &str, data: &Path) -> Running {
        fs::create_dir_all(data).expect("the directory is writable");
        let output = File::create(data.join("output")).expect("the directory is writable");
        let errors = output.try_clone().expect("a descriptor is free");
        Running(dkv(line).arg("--data").arg(data).stdout(output).stderr(errors).spawn().expect("it starts"))
    }

    fn exit_code(&mut self) -> Option<i32> {
        eventually("the exit", || self.0.try_wait().expect("it is a child")).code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

fn output(data: &Path) -> String {
    fs::read_to_string(data.join("output")).expect("the command was started")
}

fn assert_refused(line: &str, data: &Path, code: i32, message: &str) {
    assert_eq!(Running::start(line, data).exit_code(), Some(code), "{line}: {}", output(data));
    assert!(output(data).contains(message), "{line}: {}", output(data));
}

#[test]
#[ignore = "slow"]
fn regions_replicate_stop_and_restart() {
    let scratch = Scratch::new("up-regions");
    let line = &format!("up --regions eu,us-east --rtt us-east-eu=30 --nodes 1 --ports {}", cluster_ports());
    for run in ["first", "second"] {
        let mut up = Running::start(line, &scratch.0);
        let text = eventually("the instructions", || {
            assert!(matches!(up.0.try_wait(), Ok(None)), "{}", output(&scratch.0));
            Some(output(&scratch.0)).filter(|text| text.contains("Ctrl-C"))
        });
        assert!(text.contains("eu-us-east 30 ms"), "{text}");
        let [eu, us] = ["eu", "us-east"].map(|region| {
            let row = text.lines().find_map(|line| line.strip_prefix(&format!("  {region} ")));
            row.and_then(|row| row.split(' ').find(|word| word.starts_with("127.0.0.1:")))
                .expect("it has an endpoint")
        });
        let has = |at, key: &str| {
            dkv(&format!("get {key} --endpoints {at}"))
                .output()
                .is_ok_and(|get| get.stdout.ends_with(b"value\n"))
        };
        assert_eq!(has(us, "/global/first/eu"), run == "second");
        for (name, here, there) in [("eu", eu, us), ("us", us, eu)] {
            let [local, global] = ["local", "global"].map(|scope| format!("/{scope}/{run}/{name}"));
            for key in [&local, &global] {
                succeed(&mut dkv(&format!("put {key} value --endpoints {here}")));
            }
            eventually(&global, || has(there, &global).then_some(()));
            assert!(has(here, &local) && !has(there, &local));
        }
        succeed(kill().arg(up.0.id().to_string()));
        assert_eq!(up.exit_code(), Some(0));
        assert!(TcpStream::connect(eu).is_err() && TcpStream::connect(us).is_err());
    }
    assert_refused("up --regions eu,ap", &scratch.0, 1, "holds the regions eu,us-east");
}

#[test]
fn invalid_flags_are_refused_before_anything_starts() {
    let scratch = Scratch::new("region-flags");
    for (line, message) in [
        ("up --regions eu", "2 to 5 different names"),
        ("up --regions eu,eu", "2 to 5 different names"),
        ("up --regions eu,../us", "is not a region name"),
        ("up --regions eu,us --rtt eu-ap=5", "exactly one pair"),
        ("up --regions a,a-b,b-c,c --rtt a-b-c=5", "exactly one pair"),
        ("up --regions eu,us --rtt eu-us=5,us-eu=6", "repeats a pair"),
        ("up --regions eu,us --shards 2", "cannot be used with"),
        ("up --regions eu,us --tls", "cannot be used with"),
        ("up --rtt eu-us=5", "--regions"),
        ("up --prefix /a/", "--regions"),
        ("bench regions --rtt eu-us=501", "0 to 500 milliseconds"),
        ("bench regions lag --svg plots", "--svg draws latencies"),
    ] {
        assert_refused(line, &scratch.0, 2, message);
        assert_eq!(fs::read_dir(&scratch.0).expect("it exists").count(), 1, "{line}");
    }
}

#[test]
#[ignore = "slow"]
fn the_benchmark_sees_the_delays() {
    let scratch = Scratch::new("bench-regions");
    let mut bench = dkv("bench regions 1+1+1 lag partition --rtt eu-us=20,us-ap=30,eu-ap=40 --json");
    bench.args("--samples 1 --rate 30 --seconds 1 --partition-seconds 1".split(' '));
    let text = succeed(bench.arg("--data").arg(scratch.0.join("data")).arg("--svg").arg(&scratch.0));
    let report: Value = serde_json::from_str(&text).expect("it is JSON");
    crate::release::assert_keys_remain("bench-regions", &report);
    let at_least = |value: &Value, bound| assert!(value.as_f64() >= Some(bound), "{value} < {bound}: {text}");
    for row in (0..4).map(|row| &report["latency"][row]) {
        for region in (0..3).map(|region| &row["regions"][region]) {
            at_least(&region["put_ms"], 20.0);
            at_least(&region["get_ms"], if row["lease"] == true { 0.0 } else { 20.0 });
        }
    }
    assert_eq!(report["targets"][0]["limit_ms"], 24.0);
    for link in (0..6).map(|link| &report["lag"]["links"][link]) {
        assert_eq!(link["count"], 10);
        at_least(&link["p50_ms"], 10.0);
    }
    assert_eq!(report["partition"]["keys"], 30);
    let plot = fs::read_to_string(scratch.0.join("regions-get.svg")).expect("it was drawn");
    assert!(plot.contains(">1+1+1, learners, lease<"), "{plot}");
    fs::remove_dir(scratch.0.join("data")).expect("no data is left");
}
