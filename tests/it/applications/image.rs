//! Checks the Dockerfile's images without a container engine. It lays out the image `etcd` in a directory, and runs it.
//! `.ci/check-release` runs the real images.

use std::fs;
use std::process::Command;

use crate::kit::documents::read;
use crate::kit::programs::has_all;
use crate::kit::{
    Process, Scratch, dkv_path, eventually, free_address, isolated, output, parse, printed, succeed,
};

/// The arguments of each such instruction in a target of the Dockerfile.
fn instructions(target: &str, keyword: &str) -> Vec<String> {
    let file = read("docs/deploy/Dockerfile").replace("\\\n", "");
    let stage = file.split("\nFROM ").find(|stage| stage.contains(&format!(" AS {target}\n")));
    let lines = stage.expect("the target exists").lines();
    lines.filter_map(|line| line.strip_prefix(keyword)).map(|rest| rest.trim().to_owned()).collect()
}

/// The files of the target `etcd`, under a directory in place of `/`.
struct Image(Scratch);

impl Image {
    /// The programs of the tests take the place of the build and of Debian's packages.
    fn lay_out() -> Image {
        let root = Scratch::new("image");
        fs::create_dir_all(root.join("usr/local/bin")).expect("there is space");
        let shell = |script: &str| succeed(isolated("sh", root.path()).args(["-c", script, dkv_path()]));
        for copy in instructions("etcd", "COPY") {
            let Some((source, target)) = copy.split_once(" /usr/local/bin/") else { continue };
            let (_, name) = source.rsplit_once('/').expect("the source is in a folder");
            // A child copies the program. A file that this process writes could be busy in another test's fork.
            let source = if name == "dkv" { "$0".to_owned() } else { format!("$(command -v {name})") };
            shell(&format!("cp \"{source}\" usr/local/bin/{target}"));
        }
        shell(&format!("mkdir -p .{}", instructions("etcd", "WORKDIR")[0]));
        Image(root)
    }

    /// A command line with the image's variables and working directory.
    fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let program = self.0.join("usr/local/bin").join(words.next().expect("the line has a program"));
        assert!(!program.is_symlink(), "a copy of {program:?} would not work outside the image");
        let directory = self.0.join(format!(".{}", instructions("etcd", "WORKDIR")[0]));
        let variables = instructions("etcd", "ENV").join(" ");
        let mut command = isolated(program, &directory);
        command.args(words).envs(variables.split(' ').filter_map(|variable| variable.split_once('=')));
        command
    }
}

#[test]
fn the_default_image_is_unprivileged_and_the_other_is_called_like_etcds() {
    let file = read("docs/deploy/Dockerfile");
    assert!(
        file.lines().rfind(|line| line.starts_with("FROM ")).is_some_and(|line| line.ends_with(" AS dkv"))
    );
    assert_eq!(instructions("dkv", "USER"), ["10001:10001"]);
    assert_eq!(instructions("etcd", "CMD"), [r#"["/usr/local/bin/etcd"]"#]);
    assert_eq!(instructions("etcd", "WORKDIR"), ["/var/lib/etcd"]);
    for keyword in ["USER", "ENTRYPOINT", "VOLUME"] {
        assert!(instructions("etcd", keyword).is_empty(), "{keyword}");
    }
}

#[test]
fn a_release_is_built_with_the_rust_version_of_the_crate() {
    let image = concat!("image: rust:", env!("CARGO_PKG_RUST_VERSION"), "-");
    assert!(read(".github/workflows/release.yml").contains(image));
}

#[test]
fn a_release_gets_manual_pages_for_nested_commands_too() {
    let scratch = Scratch::new("manual-pages");
    let write =
        |to: &str| output(isolated(dkv_path(), scratch.path()).args(["completions", "--man-pages", to]));
    assert!(write("man/man1").status.success());
    let page = fs::read_to_string(scratch.join("man/man1/dkv-snapshot-restore.1")).expect("the page exists");
    assert!(page.contains(r"\-\-data\-dir"), "{page}");
    assert_eq!(write("man/man1/dkv.1").status.code(), Some(1));
}

#[test]
#[ignore = "gate"]
fn the_image_for_distributions_logs_json_and_restores_its_snapshot_with_etcds_tools() {
    if !has_all(&["etcdctl", "etcdutl"]) {
        return;
    }
    let image = Image::lay_out();
    let client = free_address();
    let peer = free_address();
    let start = |settings: &str| {
        let file = format!(
            "listen-client-urls: http://{client}\nadvertise-client-urls: http://{client}\n\
             listen-peer-urls: http://{peer}\ninitial-advertise-peer-urls: http://{peer}\n{settings}\n"
        );
        fs::write(image.0.join("var/lib/etcd/config"), file).expect("there is space");
        let mut member = Process::start("etcd", &mut image.command("etcd --config-file=config"));
        let log = eventually("the ready line", || {
            member.assert_running();
            Some(member.errors()).filter(|log| log.contains("ready to serve client requests"))
        });
        assert!(!log.contains("ignoring"), "{log}");
        (member, log)
    };
    let ask = |line: &str| image.command(&format!("{line} --endpoints={client}"));

    let (member, log) = start("data-dir: first");
    assert!(log.lines().all(|line| parse(line)["msg"].is_string()), "{log}");
    succeed(&mut ask("etcdctl put key kept"));
    for line in ["etcdctl get key", "dkv get key"] {
        let found = output(&mut ask(line));
        assert!(printed(&found).contains("kept") && found.stderr.is_empty(), "{found:?}");
    }
    succeed(&mut ask("dkv snapshot save own.db"));
    succeed(&mut image.command("dkv snapshot verify own.db"));
    succeed(&mut ask("etcdctl snapshot save etcd.db"));
    drop(member);

    let members =
        format!("--initial-cluster default=http://{peer} --initial-advertise-peer-urls http://{peer}");
    succeed(&mut image.command(&format!("etcdutl --data-dir second snapshot restore etcd.db {members}")));
    let (_member, log) = start("data-dir: second\nlog-format: console");
    assert!(!log.starts_with('{'), "{log}");
    assert_eq!(succeed(&mut ask("etcdctl get key")), "key\nkept\n");
}
