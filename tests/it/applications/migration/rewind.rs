//! `dkv snapshot restore --revision`, with dkv's backups and etcd's snapshots.

use std::fs;
use std::path::Path;

use super::{Server, dkv, fails, has_temporary_store, restore, scratch, succeeds};
use crate::kit::{eventually, parse};

/// The bytes of the store in a restored directory.
fn stored_bytes(data_dir: &Path) -> Vec<u8> {
    let mut files = fs::read_dir(data_dir).expect("the directory exists").flatten();
    let snapshot = files.find(|file| file.file_name().to_string_lossy().starts_with("snap"));
    fs::read(snapshot.expect("the directory has a snapshot").path()).expect("the file is readable")
}

fn undoes_a_delete(mut source: Server) {
    let directory = source.directory;
    let [lasting, ended] = [3000, 4000].map(|ttl| source.grant(ttl));
    source.fill("app/");
    source.run("put app/00 changed");
    source.run("compaction 3");
    source.run(&format!("put leased 1 --lease {lasting}"));
    source.run(&format!("put brief 1 --lease {ended}"));
    source.run("put plain 1");
    let good = source.revision();
    source.run("del app/ --prefix");
    source.run("put leased 2");
    source.run(&format!("put plain 2 --lease {lasting}"));
    source.run(&format!("lease revoke {ended}"));
    source.run("put later 1");
    source.enable_auth();
    let latest = source.revision();
    source.run("snapshot save source.db");

    let rewind = |flags: &str, name: &str| {
        dkv(
            directory,
            &format!("snapshot restore source.db {flags} --data-dir {name} --initial-cluster-token new"),
        )
    };
    for revision in [0, 2, latest + 1] {
        let output =
            rewind(&format!("--revision {revision}"), "refused").output().expect("the program starts");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(&format!("from 3 to {latest}")), "{error}");
    }
    assert!(!directory.join("refused").exists());

    let mut cluster_ids = Vec::new();
    for (revision, bump) in [(3, 0), (good, 0), (good, 50), (latest, 0)] {
        let flags = format!("--revision {revision} --bump-revision {bump}");
        let name = format!("at-{revision}-{bump}");
        let output = rewind(&flags, &name).output().expect("the program starts");
        let [report, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(output.status.success(), "{errors}");
        assert_eq!(report.contains("were left out: 1."), revision == good, "{report}");
        assert_eq!(
            errors.contains(&format!("left out \"brief\", because its lease {ended}")),
            revision == good
        );
        succeeds(rewind(&flags, &format!("{name}-twin")));
        assert!(
            stored_bytes(&directory.join(&name)) == stored_bytes(&directory.join(format!("{name}-twin")))
        );

        let [restored, twin] =
            [&name, &format!("{name}-twin")].map(|name| Server::dkv(directory, name, &source.credentials));
        assert_eq!(restored.cluster_id(), twin.cluster_id());
        assert!(!cluster_ids.contains(&restored.cluster_id()));
        cluster_ids.push(restored.cluster_id());
        let mut expected = source.keys(revision);
        let lease_id = |hex: &str| i64::from_str_radix(hex, 16).expect("the value is a number");
        expected.retain(|kv| kv["lease"] != lease_id(&ended));
        assert_eq!((restored.revision(), &restored.keys(0)), (latest + bump.max(1), &expected));
        fails(restored.etcdctl(&format!("get key --rev {latest}")), "has been compacted");
        fails(restored.etcdctl("--user root:wrong get key"), "authentication failed");
        assert_eq!(restored.leases(), [lasting.as_str()]);
        restored.run(&format!("lease revoke {lasting}"));
        expected.retain(|kv| kv["lease"].is_null());
        assert_eq!(restored.keys(0), expected);
    }

    fails(rewind("--revision 3 --shards 2", "sharded"), "has 1 leases");
    source.run(&format!("lease revoke {lasting}"));
    source.run("snapshot save source.db");
    succeeds(rewind("--revision 3 --shards 2", "sharded"));
    assert_eq!(Server::dkv(directory, "sharded", &source.credentials).keys(0), source.keys(3));
    assert!(!has_temporary_store(directory));
}

#[test]
#[ignore = "gate"]
fn an_earlier_revision_of_a_backup_undoes_a_delete() {
    let Some(scratch) = scratch("rewind-dkv") else { return };
    undoes_a_delete(Server::new_dkv(scratch.path(), "source"));
}

#[test]
#[ignore = "gate"]
fn an_earlier_revision_of_an_etcd_snapshot_undoes_a_delete() {
    let Some(scratch) = scratch("rewind-etcd") else { return };
    undoes_a_delete(Server::etcd(scratch.path(), "source"));
}

#[test]
#[ignore = "gate"]
fn a_rewound_cluster_keeps_its_settings_and_converges_with_a_linked_one() {
    let Some(scratch) = scratch("rewind-links") else { return };
    let directory = scratch.path();
    let [east, west] = ["east", "west"].map(|name| Server::new_dkv(directory, name));
    let link_and_converge = |east: &Server| {
        east.run_dkv(&format!("geo link west http://{} --prefix both/", west.address));
        west.run_dkv(&format!("geo link east http://{} --prefix both/", east.address));
        eventually("equal keys", || (east.contents() == west.contents()).then_some(()).ok_or(String::new()));
    };
    east.run("put both/a 1");
    east.run("put both/b 1");
    link_and_converge(&east);
    let good = east.revision();
    east.run("put both/a 2");
    east.run("put both/c 2");
    link_and_converge(&east);
    east.run_dkv("config set dead-after 17m");
    let settings = east.run_dkv("config get");
    east.run("snapshot save east.backup");
    drop(east);

    let report = succeeds(restore(directory, &format!("east.backup --revision {good}"), "rewound"));
    assert!(report.contains("the prefix \"both/\" has lost its stamps"), "{report}");
    let level = |file: &str| {
        parse(&succeeds(dkv(directory, &format!("snapshot verify {file} --json"))))["level"].clone()
    };
    let rewound = Server::dkv(directory, "rewound", "");
    rewound.run("snapshot save rewound.backup");
    assert_eq!((rewound.run_dkv("config get"), level("rewound.backup")), (settings, level("east.backup")));
    assert!(!rewound.run_dkv("geo status").contains("both/"));
    assert_eq!(rewound.run("get both/ --prefix"), "both/a\n1\nboth/b\n1\n");
    link_and_converge(&rewound);
    assert_eq!(rewound.run("get both/ --prefix"), "both/a\n2\nboth/b\n1\nboth/c\n2\n");
}
