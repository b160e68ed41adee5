//! Runs the Kubernetes control plane on three members. It starts slowly, so one test has all the checks.

use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Instant;

use serde_json::{Value, json};

use super::cluster::Cluster;
use super::control_plane::{Api, ControlPlane, EVENT_TTL, Watch, revision};
use super::objects::{CONFIG_MAPS, Version, a_deployment_gets_its_pods, create, version, versions};
use crate::kit::programs::{has, installed};
use crate::kit::{Process, TIMEOUT, eventually, run};

const EVENTS: &str = "/api/v1/namespaces/default/events";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

#[test]
#[ignore = "gate"]
fn kubernetes_runs_on_three_members() {
    let Some(tools) = installed("kubernetes").filter(|_| has("curl") && has("etcdctl")) else {
        return;
    };
    let mut cluster = Cluster::start("kubernetes");
    let mut control_plane = ControlPlane::start(&tools.join("bin"), &cluster);
    let api = &control_plane.api;

    let first_page = pages_show_one_revision(api);
    the_cache_serves_consistent_lists(api);
    an_event_expires(api);
    a_deployment_gets_its_pods(api, "before");
    no_event_is_lost_when_members_are_killed(api, &mut cluster);
    a_deployment_gets_its_pods(api, "after");
    old_revisions_are_compacted(api, &cluster, &first_page);

    eventually("the API server", || api.get_text("/readyz"));
    control_plane.processes.iter_mut().for_each(Process::assert_running);
}

/// A ConfigMap or a Secret that the label selector `group` selects.
fn labelled(group: &str, number: usize) -> Value {
    json!({ "metadata": { "name": format!("{group}-{number:05}"), "labels": { group: "" } } })
}

/// These have their own namespace, because a list with a selector has no count of the remaining objects.
const PAGED: &str = "/api/v1/namespaces/paged/configmaps";

fn next_page(api: &Api, page: &Value) -> Option<Result<Value, String>> {
    let token = page["metadata"]["continue"].as_str()?;
    Some(api.get(&format!("{PAGED}?limit=5&continue={token}")))
}

/// Objects are deleted and created between the pages of a list. Returns the first page.
fn pages_show_one_revision(api: &Api) -> Value {
    create(api, "/api/v1/namespaces", &json!({ "metadata": { "name": "paged" } }));
    let mut created = 0;
    let mut add = || {
        created += 1;
        version(&create(api, PAGED, &labelled("paged", created)))
    };
    // A controller creates this one in every namespace.
    let root_ca = eventually("the controllers", || api.get(&format!("{PAGED}/kube-root-ca.crt")));
    let mut current = vec![version(&root_ca)];
    current.extend((0..12).map(|_| add()));
    // On a busy machine, a compaction can expire the continue token. The list then starts again.
    eventually("a complete list", || {
        let expected = current.clone();
        let first = api.get(&format!("{PAGED}?limit=5"))?;
        let mut page = first.clone();
        let mut listed = Vec::new();
        loop {
            assert_eq!(revision(&page), revision(&first));
            listed.extend(versions(&page));
            let remaining = page["metadata"]["remainingItemCount"].as_u64().unwrap_or(0);
            assert_eq!(listed.len() + remaining as usize, expected.len(), "{page}");

            let (last, _) = current.pop().expect("there are objects");
            api.delete(&format!("{PAGED}/{last}")).expect("the object is deleted");
            current.push(add());
            let Some(next) = next_page(api, &page) else { break };
            page = next?;
        }
        assert_eq!(listed, expected);
        assert_eq!(versions(&api.get(PAGED)?), current);
        Ok(first)
    })
}

/// After a write to another resource, the cache needs a progress notification to know that it is current.
fn the_cache_serves_consistent_lists(api: &Api) {
    let secret = version(&create(api, SECRETS, &labelled("cached", 0)));
    let labels = r#"{fallback="false",group="",resource="secrets",success="true"}"#;
    let series = format!("apiserver_watch_cache_consistent_read_total{labels}");
    let reads_from_cache = || {
        let metrics = api.get_text("/metrics")?;
        Ok::<_, String>(metrics.lines().find_map(|line| line.strip_prefix(&series)).map(str::to_owned))
    };
    let mut attempts = 0;
    eventually("a consistent list from the cache", || {
        attempts += 1;
        let before = reads_from_cache()?;
        let written = revision(&create(api, CONFIG_MAPS, &labelled("cached", attempts)));
        let list = api.get(SECRETS)?;
        assert!(revision(&list) >= written && versions(&list) == [secret.clone()], "{list}");
        if reads_from_cache()? == before { Err("the list bypassed the cache".to_owned()) } else { Ok(()) }
    });
}

fn an_event_expires(api: &Api) {
    let before_create = Instant::now();
    let event = json!({ "metadata": { "name": "brief" }, "involvedObject": { "namespace": "default" } });
    let created = create(api, EVENTS, &event);
    let mut watch = api.watch(&format!("{EVENTS}?fieldSelector=metadata.name=brief"), revision(&created));
    let change = eventually("the expiry", || watch.events().pop().ok_or("no change".to_owned()));
    assert_eq!(change["type"], "DELETED", "{change}");
    assert!(before_create.elapsed() >= EVENT_TTL, "the event expired early");
    assert!(api.get(&format!("{EVENTS}/brief")).is_err_and(|error| error.contains("NotFound")));
}

/// Creates ConfigMaps and Secrets in turn, and reports after each pair whether both were acknowledged.
/// Stops when the receiver is gone. Returns the acknowledged ConfigMaps and Secrets.
fn write(api: &Api, progress: &Sender<bool>) -> [Vec<Version>; 2] {
    let mut acknowledged = [Vec::new(), Vec::new()];
    for number in 0.. {
        let results =
            [CONFIG_MAPS, SECRETS].map(|collection| api.create(collection, &labelled("load", number)));
        for (versions, result) in acknowledged.iter_mut().zip(&results) {
            versions.extend(result.iter().map(version));
        }
        if progress.send(results.iter().all(Result::is_ok)).is_err() {
            break;
        }
    }
    acknowledged
}

/// Kills and restarts the leader and then each other member, so that every watch loses its connection.
fn kill_members_during_writes(api: &Api, cluster: &mut Cluster, watch: &mut Watch) -> [Vec<Version>; 2] {
    thread::scope(|scope| {
        let (sender, progress) = channel();
        let writer = scope.spawn(move || write(api, &sender));
        let mut wait_for_writes = || {
            progress.try_iter().for_each(drop);
            let deadline = Instant::now() + TIMEOUT;
            let mut remaining = 5;
            while remaining > 0 {
                assert!(Instant::now() < deadline, "writes do not succeed");
                remaining -= u32::from(progress.recv().expect("the writer runs"));
                // This resumes the watch if it has ended, before its revision is compacted.
                watch.events();
            }
        };
        wait_for_writes();
        let leader = cluster.leader();
        for member in [leader, (leader + 1) % 3, (leader + 2) % 3] {
            cluster.kill(member);
            wait_for_writes();
            cluster.restart(member);
            wait_for_writes();
        }
        drop(progress);
        writer.join().expect("the writer does not panic")
    })
}

fn no_event_is_lost_when_members_are_killed(api: &Api, cluster: &mut Cluster) {
    let query = format!("{CONFIG_MAPS}?labelSelector=load");
    let mut watch = api.watch(&query, revision(&api.get(&query).expect("the objects are listed")));
    let [config_maps, secrets] = kill_members_during_writes(api, cluster, &mut watch);

    // A create that was not acknowledged may have taken effect. The list says which ones did.
    let mut stored = versions(&api.get(&query).expect("the objects are listed"));
    stored.sort_by_key(|(_, revision)| *revision);
    assert!(config_maps.iter().all(|created| stored.contains(created)), "{config_maps:?}, {stored:?}");
    let watched = eventually("the last event", || {
        let events = watch.events();
        assert!(events.iter().all(|event| event["type"] == "ADDED"), "{events:?}");
        let watched: Vec<_> = events.iter().map(|event| version(&event["object"])).collect();
        if watched.last() == stored.last() { Ok(watched) } else { Err(format!("{watched:?}")) }
    });
    assert_eq!(watched, stored);

    // A list at version 0 comes from the watch cache, which would lack a Secret whose event was lost.
    eventually("all Secrets in the cache", || {
        let cached = versions(&api.get(&format!("{SECRETS}?resourceVersion=0"))?);
        let missing: Vec<_> = secrets.iter().filter(|secret| !cached.contains(secret)).collect();
        if missing.is_empty() { Ok(()) } else { Err(format!("the cache lacks {missing:?}")) }
    });
}

fn old_revisions_are_compacted(api: &Api, cluster: &Cluster, page: &Value) {
    for member in 0..3 {
        let get = format!("get key --rev {}", revision(page));
        eventually("the compaction", || match run(&mut cluster.etcdctl_at(member, &get)) {
            Err(error) if error.contains("required revision has been compacted") => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
    let next = next_page(api, page).expect("the page has a continue token");
    assert!(next.as_ref().is_err_and(|error| error.contains("Expired")), "{next:?}");
}
