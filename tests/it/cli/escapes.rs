//! Control characters in outside text reach neither a log nor a terminal.

use std::fs;
use std::process::Stdio;

use serde_json::Value;

use crate::kit::programs::{has, program};
use crate::kit::{Dkv, dkv_path, eventually, free_address, succeed};

const TEXT: &str = "é\nforged\u{1b}[2J\u{9b}\u{202e}\u{2028}";
const ESCAPED: &str = r"é\nforged\u001b[2J\u009b\u202e\u2028";

#[track_caller]
fn assert_escaped(output: &[u8]) {
    let output = String::from_utf8_lossy(output);
    let is_raw = output.contains("\nforged") || output.contains(['\u{1b}', '\u{9b}', '\u{202e}', '\u{2028}']);
    assert!(output.contains(ESCAPED) && !is_raw, "{output:?}");
}

#[test]
fn names_paths_and_errors_are_escaped() {
    let dkv = Dkv::new("escaped-names");
    let flags = format!("--name '{TEXT}' --initial-advertise-peer-urls {}", free_address());
    for format in ["text", "json"] {
        let member = dkv.serve(format, &flags, &[("DKV_LOG_FORMAT", format)]);
        dkv.request(&member, "put k v");
        assert_escaped(dkv.request(&member, "member list").as_bytes());
        let json = dkv.request(&member, "member list --json");
        assert_escaped(json.as_bytes());
        assert_eq!(
            serde_json::from_str::<Value>(&json).expect("the text is JSON")["members"][0]["name"],
            TEXT
        );
        let added = dkv.request(&member, &format!("member add b {} --learner", free_address()));
        assert!(added.contains(&format!("--initial-cluster '{ESCAPED}=")));
        assert_escaped(&dkv.run(&format!("member remove 'x{TEXT}' --endpoints {}", member.address)).stderr);
        let log = dkv.path(&format!("{format}.log"));
        assert_escaped(&eventually("a log line", || fs::read(&log).ok().filter(|log| !log.is_empty())));
    }
    fs::write(dkv.path(TEXT), "").expect("there is space");
    assert_escaped(&dkv.run(&format!("doctor '{TEXT}'")).stdout);
}

#[test]
fn keys_and_values_are_exact_in_a_pipe_and_escaped_on_a_terminal() {
    let dkv = Dkv::new("escaped-values");
    let member = dkv.serve("a", &format!("--initial-advertise-peer-urls {}", free_address()), &[]);
    dkv.request(&member, &format!("put '{TEXT}' 'one\ntwo\u{7}'"));
    assert_eq!(dkv.request(&member, "get é --prefix"), format!("{TEXT}\none\ntwo\u{7}\n"));
    if !has("script") {
        return;
    }
    let get = format!("'{}' get é --prefix --endpoints {}", dkv_path(), member.address);
    let shown = succeed(program("script").args(["-qec", &get, "/dev/null"]).stdin(Stdio::null()));
    assert_eq!(Vec::from_iter(shown.lines()), [ESCAPED, "one", r"two\u0007"]);
}
