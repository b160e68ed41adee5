//! A configuration file starts a member, or the error names the line and the cause.

use std::fs;

use serde_json::Value;

use crate::kit::{Dkv, Member, Scratch, free_address, serve_command};

#[test]
fn harmless_settings_get_a_notice_in_the_log_format_of_etcd() {
    let dkv = Dkv::new("harmless-settings");
    let text = "Logger: zap # “a”\u{a0}\n\u{feff}enable-v2: true\nexperimental-snapshot-catch-up-entries: 9\n\
                feature-gates: FastLeaseKeepAlive=true,PriorityRequest=false\nexperimental-later: a\u{a0}b\n\
                self-signed-cert-validity: 0\ninitial-cluster-token: \"\\\"\u{a0}\"\nlog-level: INFO";
    fs::write(dkv.path("file"), text).expect("there is space");
    let member =
        dkv.serve("a", &format!("--config-file file --initial-advertise-peer-urls {}", free_address()), &[]);
    dkv.await_log("a", "serves clients on");
    drop(member);
    let mut notices = 0;
    for line in fs::read_to_string(dkv.path("a.log")).expect("the file exists").lines() {
        let object: Value = serde_json::from_str(line).expect(line);
        let [level, ts, msg] = ["level", "ts", "msg"].map(|key| object[key].as_str().expect(line));
        assert!(object["time"] == ts && object["message"] == msg, "{line}");
        notices += usize::from(level == "warn" && msg.starts_with("ignoring file, line"));
    }
    assert_eq!(notices, 5);
}

#[test]
fn an_error_has_its_line_and_its_cause() {
    let scratch = Scratch::new("file-errors");
    let clients = free_address();
    let peers = free_address();
    for (text, cause) in [
        ("name\u{a0}= 'a'", "column 5 has a no-break space"),
        ("name\u{a0}: a", "column 5 has a no-break space"),
        ("name:\u{a0}a", "column 6 has a no-break space"),
        ("data-dir: a\u{a0}# b", "no-break space"),
        ("data-dir: a\u{200b}", "invisible character"),
        ("data–dir: a", "typographic dash"),
        ("name: “a”", "typographic quote"),
        ("name = ''", "cannot be empty"),
        ("log-level = 'loud'", "possible values"),
        ("initial-cluster = ''", "is not NAME=ADDRESS"),
        ("initial-cluster = 'default=nowhere'", "is not an address"),
        ("listen-metrics-urls: [nowhere]", "is not an address"),
        ("election-timeout = 7", "five times"),
        ("cipher-suites: [AES]", "is unknown"),
        ("trusted-ca-file: ca", "--trusted-ca-file needs TLS"),
        ("cert-file: missing\nkey-file: other", "No such file"),
        ("join: a\ninitial-cluster: b", "cannot be used with"),
        ("log-outputs: [missing/log]", "cannot start the logger"),
        ("data-dir: file/below", "Not a directory"),
    ] {
        fs::write(scratch.join("file"), format!("# A comment\r\n{text}")).expect("there is space");
        let mut command = serve_command(scratch.path(), &clients, &peers);
        let (_, log) =
            Member::try_launch(command.arg("--config-file=file"), String::new()).err().expect(text);
        assert!(log.contains("file, line 2") && log.contains(cause), "{text}: {log}");
    }
}

#[test]
fn an_empty_file_gets_a_warning() {
    let dkv = Dkv::new("empty-settings");
    let _member = dkv.serve(
        "a",
        &format!("--config-file /dev/null --initial-advertise-peer-urls {}", free_address()),
        &[],
    );
    dkv.await_log("a", "/dev/null has no settings");
}
