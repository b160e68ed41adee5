//! Checks the files of `docs/deploy` with the programs that read them, and the shell completions.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use yaml_rust2::{Yaml, YamlLoader};

use super::cluster::Cluster;
use super::control_plane::ControlPlane;
use crate::kit::documents::read;
use crate::kit::programs::{has, installed};
use crate::kit::{DKV, Process, Scratch, eventually, free_port, isolated, run};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn documents(name: &str) -> Vec<Value> {
    let documents = YamlLoader::load_from_str(&read(&format!("docs/deploy/{name}")));
    documents.expect("the file is YAML").iter().map(to_json).collect()
}

fn to_json(yaml: &Yaml) -> Value {
    match yaml {
        Yaml::String(text) => json!(text),
        Yaml::Integer(number) => json!(number),
        Yaml::Boolean(flag) => json!(flag),
        Yaml::Array(items) => items.iter().map(to_json).collect(),
        Yaml::Hash(fields) => fields
            .iter()
            .map(|(key, value)| (key.as_str().expect("a key is a string"), to_json(value)))
            .collect(),
        other => panic!("unexpected {other:?}"),
    }
}

fn text(value: &Value) -> &str {
    value.as_str().expect("the value is a string")
}

#[test]
fn systemd_accepts_the_unit() {
    if !has("systemd-analyze") {
        return;
    }
    let scratch = Scratch::new("deployment-unit");
    let complaints = |unit: &str| {
        fs::write(scratch.join("dkv.service"), unit).expect("the directory is writable");
        let output = isolated("systemd-analyze", scratch.path())
            .args(["verify", "./dkv.service"])
            .output()
            .expect("the program starts");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{errors}");
        // It also reports on the units of this machine.
        errors.lines().filter(|line| line.contains("dkv.service")).collect::<String>()
    };
    let unit = read("docs/deploy/dkv.service").replace("/usr/local/bin/dkv", DKV);
    assert_eq!(complaints(&unit), "");
    assert_ne!(complaints(&unit.replace("Type=notify", "Type=notified")), "");
}

#[test]
fn the_dockerfile_has_the_rust_version_of_the_crate() {
    assert!(read("docs/deploy/Dockerfile").contains(concat!(
        "FROM rust:",
        env!("CARGO_PKG_RUST_VERSION"),
        "-"
    )));
}

#[test]
#[ignore = "slow"]
fn kubernetes_creates_restricted_pods_under_the_disruption_budget() {
    let Some(tools) = installed("kubernetes").filter(|_| has("curl") && has("etcdctl")) else {
        return;
    };
    let cluster = Cluster::start("deployment");
    let control_plane = ControlPlane::start(&tools.join("bin"), &cluster);
    let api = &control_plane.api;
    let labels = json!({ "pod-security.kubernetes.io/enforce": "restricted" });
    let create = |path: &str, object: &Value| api.create(&format!("{path}?fieldValidation=Strict"), object);
    create("/api/v1/namespaces", &json!({ "metadata": { "name": "store", "labels": labels } }))
        .expect("the namespace is valid");
    for mut object in documents("kubernetes.yaml") {
        let version = text(&object["apiVersion"]);
        let kind = text(&object["kind"]).to_lowercase();
        let path =
            format!("/{}/{version}/namespaces/store/{kind}s", if version == "v1" { "api" } else { "apis" });
        create(&path, &object).expect("the object is valid");
        object["spec"]["misspelt"] = json!(true);
        assert!(create(&path, &object).is_err_and(|error| error.contains("unknown field")));
    }
    eventually("three pods under the budget", || {
        let pods = api.get("/api/v1/namespaces/store/pods")?["items"].as_array().map_or(0, Vec::len);
        let budget = &api.get("/apis/policy/v1/namespaces/store/poddisruptionbudgets/dkv")?["status"];
        if pods == 3 && budget["desiredHealthy"] == 2 {
            Ok(())
        } else {
            Err(format!("{pods} pods, {budget}"))
        }
    });
}

/// Each pod is a process with a loopback address of its own.
#[test]
fn members_with_the_pods_arguments_pass_the_probes_and_export_the_alerts_metrics() {
    if !has("curl") {
        return;
    }
    let scratch = Scratch::new("deployment-pods");
    let ports = [free_port(), free_port(), free_port()];
    let address = |pod: usize| format!("127.0.0.{}", pod + 1);
    let resolve = |words: String| {
        (0..3).fold(words, |words, pod| words.replace(&format!("dkv-{pod}.dkv"), &address(pod)))
    };
    let page = resolve(read("docs/deploy/README.md"));
    let names =
        page.lines().find_map(|line| line.strip_prefix("dkv cert ")).expect("the page has the command");
    run(isolated(DKV, scratch.path()).arg("cert").args(names.split(' ')))
        .expect("dkv creates the certificates");

    let set = documents("kubernetes.yaml").pop().expect("the StatefulSet is last");
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    let mut members = [0, 1, 2].map(|pod| {
        let arguments = container["args"].as_array().expect("the value is a list").iter().map(|argument| {
            let argument = resolve(text(argument).replace("$(POD)", &format!("dkv-{pod}")));
            let argument = argument
                .replace("0.0.0.0", &address(pod))
                .replace("/var/lib/dkv/", "")
                .replace("/etc/dkv", "certs");
            match (2379..).zip(ports).find(|(port, _)| argument.ends_with(&format!(":{port}"))) {
                Some((port, free)) => argument.replace(&format!(":{port}"), &format!(":{free}")),
                None => argument,
            }
        });
        Process::start(&format!("dkv-{pod}"), isolated(DKV, scratch.path()).args(arguments))
    });
    let get = |pod, path: &str| {
        let url = format!("http://{}:{}{path}", address(pod), ports[2]);
        run(isolated("curl", scratch.path()).args([
            "--disable",
            "-sS",
            "--fail-with-body",
            "--max-time",
            "30",
            &url,
        ]))
    };
    let mut metrics = String::new();
    for pod in 0..3 {
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            assert_eq!(container[probe]["httpGet"]["port"], "metrics");
            eventually(probe, || {
                members.iter_mut().for_each(Process::assert_running);
                get(pod, text(&container[probe]["httpGet"]["path"]))
            });
        }
        metrics += &get(pod, "/metrics").expect("the member serves its metrics");
    }
    for rule in documents("alerts.yaml")[0]["groups"][0]["rules"].as_array().expect("the value is a list") {
        let names: Vec<_> =
            text(&rule["expr"]).split([' ', '(']).filter_map(|word| Some(word.split_once('{')?.0)).collect();
        assert!(!names.is_empty(), "{rule}");
        for name in names.into_iter().filter(|name| *name != "up") {
            assert!(
                metrics.contains(&format!("# TYPE {} ", name.trim_end_matches("_bucket"))),
                "no metric {name}"
            );
        }
    }
}

#[test]
fn the_alerts_fire_only_for_a_failing_member() {
    let Some(tools) = installed("promtool") else { return };
    let promtool = |arguments| run(isolated(tools.join("bin/promtool"), root()).args(arguments));
    let checked = promtool(["check", "rules", "docs/deploy/alerts.yaml"]).expect("the rules are valid");
    assert!(checked.contains(" 19 rules found"), "alerts_test.yaml expects 19 rules: {checked}");
    promtool(["test", "rules", "tests/it/applications/alerts_test.yaml"]).expect("the alerts fire");
}

#[test]
fn bash_completes_commands_and_flags() {
    if !has("bash") {
        return;
    }
    let script = r#"source <("$0" completions bash); COMP_WORDS=(dkv "$@"); COMP_CWORD=$#
        _dkv dkv "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo -n "${COMPREPLY[@]}""#;
    for (typed, expected) in
        [("snap", "snapshot"), ("member pro", "promote"), ("serve --data-d", "--data-dir")]
    {
        let completed = run(isolated("bash", root()).args(["-c", script, DKV]).args(typed.split(' ')));
        assert_eq!(completed.as_deref(), Ok(expected));
    }
    for shell in ["zsh", "fish", "elvish", "powershell"] {
        let script = run(isolated(DKV, root()).args(["completions", shell])).expect("the shell is known");
        assert!(script.contains("listen-client-urls"), "{shell}");
    }
}
