//! A Kubernetes control plane moves from etcd to dkv through etcd's snapshot, and back through an export.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::super::cluster::Cluster;
use super::super::control_plane::{Api, ControlPlane, revision};
use super::super::objects::{CONFIG_MAPS, a_deployment_gets_its_pods, create};
use super::succeeds;
use crate::kit::programs::{has_all, installed};
use crate::kit::{eventually, parse};

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The objects of every resource that the API server offers, by their uid.
pub(super) fn objects(api: &Api) -> BTreeMap<String, Value> {
    let get = |path: &str| api.get(path).unwrap_or_else(|error| panic!("{path}: {error}"));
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

/// Stops the store after a snapshot, and calls `replace` to start another. Each new member must have the same keys.
fn switch(cluster: &mut Cluster, file: &str, replace: fn(&mut Cluster, &str)) {
    let stored = parse(&succeeds(cluster.etcdctl_at(0, "get / --from-key -w json")));
    succeeds(cluster.etcdctl_at(0, &format!("snapshot save {file}")));
    replace(cluster, file);
    for member in 0..3 {
        let get = format!("get / --from-key -w json --rev {}", stored["header"]["revision"]);
        assert!(
            parse(&succeeds(cluster.etcdctl_at(member, &get)))["kvs"] == stored["kvs"],
            "member {member} differs"
        );
    }
}

/// Every object is unchanged, which includes its `resourceVersion`.
pub(super) fn assert_kept(api: &Api, before: &BTreeMap<String, Value>) {
    let after = objects(api);
    for (uid, object) in before {
        assert!(revision(object) > 0, "{object}");
        assert_eq!(after.get(uid), Some(object));
    }
}

fn config_map(api: &Api, name: &str) -> Value {
    create(api, CONFIG_MAPS, &json!({ "metadata": { "name": name, "labels": { "test": "" } } }))
}

/// Adds a ConfigMap. One watch from the first of `created` must deliver all later ones, whichever store wrote them.
fn assert_watch_continues(api: &Api, created: &mut Vec<Value>, name: &str) {
    let mut watch = api.watch(&format!("{CONFIG_MAPS}?labelSelector=test"), revision(&created[0]));
    created.push(config_map(api, name));
    let events = eventually("the events", || {
        Some(watch.events()).filter(|events| events.len() >= created.len() - 1).ok_or(String::new())
    });
    assert_eq!(Vec::from_iter(events.iter().map(|event| event["object"].clone())), created[1..]);
}

#[test]
#[ignore = "nightly"]
fn a_control_plane_moves_to_dkv_and_back_and_keeps_its_resource_versions() {
    let Some(tools) = installed("kubernetes").filter(|_| has_all(&["curl", "etcd", "etcdctl", "etcdutl"]))
    else {
        return;
    };
    let bin = tools.join("bin");
    let mut cluster = Cluster::start_etcd("migration");
    // Without compactions, the revisions that the test reads stay readable.
    let flags = ["--etcd-compaction-interval=0"];
    let (api, server) = ControlPlane::start_api_server(&bin, &cluster, &flags);
    let controllers = ControlPlane::start_controllers(&bin, &cluster);
    a_deployment_gets_its_pods(&api, "before");
    drop(controllers);
    let mut created = Vec::from(["first", "second"].map(|name| config_map(&api, name)));
    let on_etcd = objects(&api);
    assert!(on_etcd.len() > 150, "only {} objects", on_etcd.len());
    drop(server);

    switch(&mut cluster, "etcd.db", Cluster::restore);
    let (api, server) = ControlPlane::start_api_server(&bin, &cluster, &flags);
    assert_kept(&api, &on_etcd);
    assert_watch_continues(&api, &mut created, "third");
    let controllers = ControlPlane::start_controllers(&bin, &cluster);
    a_deployment_gets_its_pods(&api, "after");
    drop(controllers);
    let on_dkv = objects(&api);
    assert!(on_dkv.len() > on_etcd.len());
    drop(server);

    switch(&mut cluster, "dkv.backup", Cluster::return_to_etcd);
    let (api, _server) = ControlPlane::start_api_server(&bin, &cluster, &flags);
    assert_kept(&api, &on_dkv);
    assert_watch_continues(&api, &mut created, "fourth");
    let _controllers = ControlPlane::start_controllers(&bin, &cluster);
    a_deployment_gets_its_pods(&api, "back");
}
