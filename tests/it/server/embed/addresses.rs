//! Equivalent spellings of an address compare equal, and a member refuses to start with an unusable peer URL.

use crate::kit::{Member, Scratch, free_port};

#[test]
fn invalid_peer_urls_are_explained() {
    let scratch = Scratch::new("peer-urls");
    let port = free_port();
    for (flag, expected) in [
        (format!("--initial-cluster=a=localhost:{port},b=http://127.0.0.1:0{port}/"), "cannot both be at"),
        (format!("--initial-cluster=a=[::1]:{port},b=[0:0::0001]:{port}"), "cannot both be at"),
        (format!("--initial-cluster=a=127.0.0.1:{port},a=127.0.0.2:{port}"), "its one peer address"),
        ("--listen-peer-urls=unix://peers:0".to_owned(), "only clients can use Unix sockets"),
        (format!("--listen-peer-urls=https://127.0.0.1:{port}"), "needs --peer-cert-file"),
    ] {
        let (status, output) =
            Member::try_start(scratch.path(), free_port(), &["--name=a", &flag]).err().expect(&flag);
        assert!(status.code() == Some(2) && output.contains(expected), "{flag}: {output}");
    }
}

#[test]
fn a_member_is_added_once_and_joins_under_another_spelling() {
    let scratch = Scratch::new("spellings");
    let a = free_port();
    let b = free_port();
    let start = |name: &str, flags: [&str; 2]| {
        let started =
            Member::try_start(&scratch.join(name), free_port(), &["--name", name, flags[0], flags[1]]);
        started.unwrap_or_else(|(_, output)| panic!("{output}"))
    };
    let cluster = format!("--initial-cluster=a=127.0.0.1:{a}");
    let first = start("a", [&cluster, &format!("--initial-advertise-peer-urls=http://127.0.0.1:0{a}/")]);
    first.put("key", "value");
    let (is_added, output) = first.run(&["member", "add", "b", &format!("LOCALHOST:{a}")]);
    assert!(!is_added && output.contains("already"), "{output}");
    let (is_added, output) = first.run(&["member", "add", "b", &format!("127.0.0.1:0{b}")]);
    assert!(is_added, "{output}");
    let second = start("b", [&format!("{cluster},b=127.0.0.1:{b}"), "--initial-cluster-state=existing"]);
    assert_eq!(second.request(&["get", "key"]), "key\nvalue\n");
}

#[test]
fn a_clash_among_the_addresses_of_one_member_is_named() {
    let scratch = Scratch::new("own-addresses");
    let port = free_port();
    let peers = format!("--initial-advertise-peer-urls=127.0.0.1:{}", free_port());
    for (kind, host, purpose) in [
        ("peer", "localhost", "peers"),
        ("metrics", "127.0.0.1", "metrics"),
        ("client-http", "127.0.0.1", "HTTP clients"),
    ] {
        let flag = format!("--listen-{kind}-urls={host}:{port}");
        let (_, log) = Member::try_start(scratch.path(), port, &[&peers, &flag]).err().expect(&flag);
        assert!(
            log.contains("own addresses overlap") && log.contains(&format!("{port} for {purpose}")),
            "{log}"
        );
    }
}
