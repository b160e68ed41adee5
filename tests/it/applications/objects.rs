//! Creates and reads objects of Kubernetes.

use serde_json::{Value, json};

use super::control_plane::{Api, revision};
use crate::kit::eventually;

pub(super) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

pub(super) const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

pub(super) const PODS: &str = "/api/v1/namespaces/default/pods";

/// An object's name and revision.
pub(super) type Version = (String, u64);

pub(super) fn version(object: &Value) -> Version {
    (object["metadata"]["name"].as_str().expect("an object has a name").to_owned(), revision(object))
}

pub(super) fn versions(list: &Value) -> Vec<Version> {
    list["items"].as_array().expect("a list has items").iter().map(version).collect()
}

pub(super) fn create(api: &Api, collection: &str, object: &Value) -> Value {
    api.create(collection, object).unwrap_or_else(|error| panic!("{collection}: {error}"))
}

/// No kubelet runs, so the Pods stay pending and no image is pulled.
pub(super) fn a_deployment_gets_its_pods(api: &Api, name: &str) {
    let deployment = json!({
        "metadata": { "name": name },
        "spec": {
            "replicas": 3,
            "selector": { "matchLabels": { "app": name } },
            "template": {
                "metadata": { "labels": { "app": name } },
                "spec": { "containers": [{ "name": "main", "image": "unused" }] },
            },
        },
    });
    create(api, DEPLOYMENTS, &deployment);
    eventually("three Pods", || {
        let pods = versions(&api.get(&format!("{PODS}?labelSelector=app={name}"))?);
        let status = &api.get(&format!("{DEPLOYMENTS}/{name}"))?["status"];
        if pods.len() == 3 && status["replicas"] == 3 { Ok(()) } else { Err(format!("{pods:?}, {status}")) }
    });
}
