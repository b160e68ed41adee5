//! Deletes a namespace's objects behind the back of a running API server, and brings them back with `dkv undo`.

use super::cluster::Cluster;
use super::control_plane::ControlPlane;
use crate::kit::programs::{has, installed};
use crate::kit::{dkv_path, eventually, isolated, parse, run, succeed};

#[test]
#[ignore = "gate"]
fn the_objects_of_a_namespace_come_back_without_a_restart() {
    let Some(tools) = installed("kubernetes").filter(|_| has("curl") && has("etcdctl")) else { return };
    let Some(client) = installed("kubectl") else { return };
    let cluster = Cluster::start("kubernetes-undo");
    let flags = ["--etcd-compaction-interval=1h"];
    let (_, mut server) = ControlPlane::start_api_server(&tools.join("bin"), &cluster, &flags);
    let kubectl = |line: &str| {
        let mut kubectl = isolated(client.join("bin/kubectl"), cluster.directory());
        kubectl.args(["--kubeconfig=kubeconfig.json", "--cache-dir=cache", "--namespace=shop"]);
        run(kubectl.args(line.split(' ')))
    };
    let create = |line: &str| kubectl(&format!("create {line}")).expect("the object is created");
    let dkv = |line: &str| {
        let mut dkv = isolated(dkv_path(), cluster.directory());
        dkv.args(["--cacert=certs/ca.crt", "--cert=certs/client.crt", "--key=certs/client.key"]);
        succeed(dkv.args(["--endpoints", &cluster.endpoint(0)]).args(line.split(' ')))
    };
    let objects = || {
        let columns = "jsonpath={range.items[*]}{.kind},{.metadata.name},{.metadata.uid},{.data};{end}";
        let listed = kubectl(&format!("get configmaps,secrets,deployments,services -o {columns}"));
        let listed = listed.expect("the objects are listed");
        Vec::from_iter(listed.split_terminator(';').map(str::to_owned))
    };

    for line in [
        "namespace shop",
        "configmap prices --from-literal=a=1",
        "configmap redone --from-literal=a=1",
        "secret generic token --from-literal=a=1",
        "deployment web --image=none",
        "service clusterip web --tcp=80",
    ] {
        create(line);
    }
    let before = objects();
    assert_eq!(before.len(), 5, "{before:?}");
    assert!(dkv("ls /registry/deployments/shop --long").contains("Deployment shop/web"));

    for key in dkv("get /registry/ --prefix --keys-only").lines().filter(|key| key.contains("/shop/")) {
        dkv(&format!("del {key}"));
    }
    eventually("an empty namespace", || objects().is_empty());
    create("configmap redone --from-literal=a=2");
    create("secret generic later --from-literal=a=2");
    let mut expected = objects();
    expected.extend(before.into_iter().filter(|object| !object.contains("redone")));
    expected.sort();

    let history = dkv("history /registry/ --prefix --deletes --json");
    let deletes = Vec::from_iter(history.lines().filter(|line| line.contains("/shop/")).map(parse));
    let mistake = format!("{}-{}", deletes[0]["revision"], deletes[deletes.len() - 1]["revision"]);
    let report = dkv(&format!("undo /registry/ --prefix --mistake {mistake} --only-missing --yes"));
    assert!(report.contains("/registry/secrets/shop/token"), "{report}");

    let mut after = objects();
    after.sort();
    assert_eq!(after, expected);
    kubectl("scale deployment web --replicas=2").expect("a restored object can be written");
    server.assert_running();
}
