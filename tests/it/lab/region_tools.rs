//! `dkv up --regions` and `dkv bench regions`. A delay gives lower bounds, which hold on a machine of any speed.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::Path;

use serde_json::Value;

use crate::kit::releases::assert_keys_remain;
use crate::kit::{Guard, Scratch, cluster_ports, dkv_line, eventually, succeed};

/// Starts a command, and sends both outputs to the file `output` in `data`.
fn start(line: &str, data: &Path) -> Guard {
    fs::create_dir_all(data).expect("the directory is writable");
    let output = File::create(data.join("output")).expect("the directory is writable");
    let errors = output.try_clone().expect("a descriptor is free");
    Guard::spawn(dkv_line(line).arg("--data").arg(data).stdout(output).stderr(errors))
}

fn output(data: &Path) -> String {
    fs::read_to_string(data.join("output")).expect("the command was started")
}

fn assert_refused(line: &str, data: &Path, code: i32, message: &str) {
    assert_eq!(start(line, data).wait().code(), Some(code), "{line}: {}", output(data));
    assert!(output(data).contains(message), "{line}: {}", output(data));
}

#[test]
#[ignore = "gate"]
fn regions_replicate_stop_and_restart() {
    let scratch = Scratch::new("up-regions");
    let line = &format!("up --regions eu,us-east --rtt us-east-eu=30 --nodes 1 --ports {}", cluster_ports());
    for run in ["first", "second"] {
        let mut up = start(line, scratch.path());
        let text = eventually("the instructions", || {
            assert!(up.status().is_none(), "{}", output(scratch.path()));
            Some(output(scratch.path())).filter(|text| text.contains("Ctrl-C"))
        });
        assert!(text.contains("eu-us-east 30 ms"), "{text}");
        let [eu, us] = ["eu", "us-east"].map(|region| {
            let row = text.lines().find_map(|line| line.strip_prefix(&format!("  {region} ")));
            row.and_then(|row| row.split(' ').find(|word| word.starts_with("127.0.0.1:")))
                .expect("the row has an endpoint")
        });
        let has = |at, key: &str| {
            dkv_line(&format!("get {key} --endpoints {at}"))
                .output()
                .is_ok_and(|get| get.stdout.ends_with(b"value\n"))
        };
        assert_eq!(has(us, "/global/first/eu"), run == "second");
        for (name, here, there) in [("eu", eu, us), ("us", us, eu)] {
            let [local, global] = ["local", "global"].map(|scope| format!("/{scope}/{run}/{name}"));
            for key in [&local, &global] {
                succeed(&mut dkv_line(&format!("put {key} value --endpoints {here}")));
            }
            eventually(&global, || has(there, &global));
            assert!(has(here, &local) && !has(there, &local));
        }
        up.signal("-TERM");
        assert_eq!(up.wait().code(), Some(0));
        assert!(TcpStream::connect(eu).is_err() && TcpStream::connect(us).is_err());
    }
    assert_refused("up --regions eu,ap", scratch.path(), 1, "holds the regions eu,us-east");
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
        assert_refused(line, scratch.path(), 2, message);
        assert_eq!(fs::read_dir(scratch.path()).expect("the directory exists").count(), 1, "{line}");
    }
}

#[test]
#[ignore = "gate"]
fn the_benchmark_sees_the_delays() {
    let scratch = Scratch::new("bench-regions");
    let mut bench = dkv_line("bench regions 1+1+1 lag partition --rtt eu-us=20,us-ap=30,eu-ap=40 --json");
    bench.args("--samples 1 --rate 30 --seconds 1 --partition-seconds 1".split(' '));
    let text = succeed(bench.arg("--data").arg(scratch.join("data")).arg("--svg").arg(scratch.path()));
    let report: Value = serde_json::from_str(&text).expect("the text is JSON");
    assert_keys_remain("bench-regions", &report);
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
    let plot = fs::read_to_string(scratch.join("regions-get.svg")).expect("the file exists");
    assert!(plot.contains(">1+1+1, learners, lease<"), "{plot}");
    fs::remove_dir(scratch.join("data")).expect("no data is left");
}
