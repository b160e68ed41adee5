//! A Kubernetes control plane runs on etcd, stops, and continues on dkv from etcd's snapshot.
//!
//! The test starts two control planes, so it runs only if `KUBERNETES_MIGRATION` is set, as in `.ci/nightly`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::super::cluster::Cluster;
use super::super::control_plane::{Api, ControlPlane, revision};
use super::super::kubernetes::{CONFIG_MAPS, a_deployment_gets_its_pods, create};
use super::super::{has_program, installed};
use super::{eventually, parse, succeeds};

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The objects of every resource that the API server offers, by their uid.
fn objects(api: &Api) -> BTreeMap<String, Value> {
    let get = |path: &str| eventually(path, || api.get(path));
    let groups = get("/apis");
    let paths = items(&groups["groups"])
        .map(|group| format!("/apis/{}", text(&group["preferredVersion"]["groupVersion"])));
    let mut objects = BTreeMap::new();
    for path in paths.chain(["/api/v1".to_owned()]) {
        for resource in items(&get(&path)["resources"]) {
            // Events expire, and the API server renews its own Lease.
            let name = text(&resource["name"]);
            if items(&resource["verbs"]).any(|verb| verb == "watch") && !["events", "leases"].contains(&name)
            {
                let list = get(&format!("{path}/{name}"));
                objects.extend(
                    items(&list["items"])
                        .map(|object| (text(&object["metadata"]["uid"]).to_owned(), object.clone())),
                );
            }
        }
    }
    objects
}

#[test]
fn a_control_plane_continues_from_the_snapshot_of_etcd() {
    if std::env::var_os("KUBERNETES_MIGRATION").is_none() {
        eprintln!("skipped: set KUBERNETES_MIGRATION=1 to run this nightly test");
        return;
    }
    let Some(tools) =
        installed("kubernetes").filter(|_| ["curl", "etcd", "etcdctl"].into_iter().all(has_program))
    else {
        return;
    };
    let (bin, mut cluster) = (tools.join("bin"), Cluster::start_etcd("migration"));
    // Without compactions, the revisions that the test reads stay readable.
    let flags = ["--etcd-compaction-interval=0"];
    let (api, server) = ControlPlane::start_api_server(&bin, &cluster, &flags);
    let controllers = ControlPlane::start_controllers(&bin, &cluster);
    a_deployment_gets_its_pods(&api, "before");
    drop(controllers);
    let config_map = |api, name| {
        create(api, CONFIG_MAPS, &json!({ "metadata": { "name": name, "labels": { "test": "" } } }))
    };
    let [first, second] = ["first", "second"].map(|name| config_map(&api, name));
    let before = objects(&api);
    assert!(before.len() > 150, "only {} objects", before.len());
    drop(server);

    let stored = parse(&succeeds(cluster.etcdctl_at(0, "get / --from-key -w json")));
    succeeds(cluster.etcdctl_at(0, "snapshot save etcd.db"));
    cluster.restore("etcd.db");
    for member in 0..3 {
        let get = format!("get / --from-key -w json --rev {}", stored["header"]["revision"]);
        assert!(
            parse(&succeeds(cluster.etcdctl_at(member, &get)))["kvs"] == stored["kvs"],
            "member {member} differs"
        );
    }

    let (api, _server) = ControlPlane::start_api_server(&bin, &cluster, &flags);
    let after = objects(&api);
    for (uid, object) in &before {
        assert_eq!(after.get(uid), Some(object));
    }
    // One watch delivers a change that etcd made and one that dkv made.
    let mut watch = api.watch(&format!("{CONFIG_MAPS}?labelSelector=test"), revision(&first));
    let third = config_map(&api, "third");
    let events = eventually("two events", || {
        Some(watch.events()).filter(|events| events.len() >= 2).ok_or(String::new())
    });
    assert_eq!(Vec::from_iter(events.iter().map(|event| &event["object"])), [&second, &third]);
    let _controllers = ControlPlane::start_controllers(&bin, &cluster);
    a_deployment_gets_its_pods(&api, "after");
}
