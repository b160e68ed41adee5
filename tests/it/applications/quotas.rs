//! Floods an API server with ConfigMaps, under the quota of the manual's recipe.

use serde_json::json;

use super::cluster::Cluster;
use super::control_plane::ControlPlane;
use super::objects::{CONFIG_MAPS, a_deployment_gets_its_pods, create};
use crate::kit::programs::{has, installed};
use crate::kit::{dkv_path, eventually, isolated, parse, succeed};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";

/// This replaces the recipe's limit on keys, which would take minutes to reach.
const KEYS_MAX: usize = 40;

#[test]
#[ignore = "gate"]
fn a_flood_of_one_resource_stops_at_its_quota() {
    let Some(tools) = installed("kubernetes").filter(|_| has("curl") && has("etcdctl")) else { return };
    let cluster = Cluster::start("kubernetes-quota");
    let ControlPlane { api, mut processes } = ControlPlane::start(&tools.join("bin"), &cluster);
    let dkv = |line: &str| {
        let mut dkv = isolated(dkv_path(), cluster.directory());
        dkv.args(["--cacert=certs/ca.crt", "--cert=certs/client.crt", "--key=certs/client.key"]);
        succeed(dkv.args(["--endpoints", &cluster.endpoint(0)]).args(line.split(' ')))
    };
    dkv(&cluster.recipe("quota").join(" ").replace("20000", &KEYS_MAX.to_string()));

    let config_map = |name: &str| json!({ "metadata": { "name": name }, "data": { "a": "1" } });
    create(&api, CONFIG_MAPS, &config_map("first"));
    let mut attempts = 0;
    let mut is_flood_refused = || {
        attempts += 1;
        let outcome = api.create(CONFIG_MAPS, &config_map(&format!("flood-{attempts}")));
        let Err(error) = outcome else { return false };
        assert!(error.contains("quota exceeded") && error.contains("/registry/configmaps/"), "{error}");
        true
    };
    eventually("a refusal", &mut is_flood_refused);

    a_deployment_gets_its_pods(&api, "web");
    create(&api, LEASES, &json!({ "metadata": { "name": "node" } }));
    for round in 0..10 {
        eventually("a further refusal", &mut is_flood_refused);
        let path = format!("{LEASES}/node");
        let mut lease = api.get(&path).expect("the Lease exists");
        lease["spec"] = json!({ "holderIdentity": format!("holder-{round}") });
        api.update(&path, &lease).expect("the Lease is renewed");
    }
    let space = parse(&dkv("du /registry/configmaps/ --json"));
    assert_eq!([&space["total"]["keys"], &space["quotas"][0]["keys"]], [KEYS_MAX; 2]);
    assert_eq!(space["total"]["bytes"], space["quotas"][0]["bytes"]);

    api.delete(CONFIG_MAPS).expect("the quota allows a delete");
    create(&api, CONFIG_MAPS, &config_map("afterwards"));
    eventually("a ready API server", || api.get_text("/readyz"));
    processes.iter_mut().for_each(|process| process.assert_running());
}
