//! Checks the files of `docs/deploy` with the programs that read them, and the shell completions.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use yaml_rust2::{Yaml, YamlLoader};

use crate::kit::documents::read;
use crate::kit::programs::{has, installed};
use crate::kit::{Process, Scratch, dkv_path, eventually, free_port, isolated, run};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn documents(name: &str) -> Vec<Value> {
    parse_yaml(&read(&format!("docs/deploy/{name}")))
}

pub(super) fn parse_yaml(text: &str) -> Vec<Value> {
    YamlLoader::load_from_str(text).expect("the text is YAML").iter().map(to_json).collect()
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

pub(super) fn text(value: &Value) -> &str {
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
    let unit = read("docs/deploy/dkv.service").replace("/usr/local/bin/dkv", dkv_path());
    assert_eq!(complaints(&unit), "");
    // With either setting, systemd deletes at each stop what the member wrote to /tmp.
    assert!(!unit.contains("PrivateTmp=") && !unit.contains("DynamicUser="));
    assert_ne!(complaints(&unit.replace("Type=notify", "Type=notified")), "");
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
    let names = (0..3).map(|pod| format!("dkv-{pod}={}", address(pod)));
    run(isolated(dkv_path(), scratch.path()).arg("cert").args(names)).expect("dkv creates the certificates");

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
        Process::start(&format!("dkv-{pod}"), isolated(dkv_path(), scratch.path()).args(arguments))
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
    assert!(checked.contains(" 12 rules found"), "alerts_test.yaml expects 12 rules: {checked}");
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
        let completed = run(isolated("bash", root()).args(["-c", script, dkv_path()]).args(typed.split(' ')));
        assert_eq!(completed.as_deref(), Ok(expected));
    }
    for shell in ["zsh", "fish", "elvish", "powershell"] {
        let script =
            run(isolated(dkv_path(), root()).args(["completions", shell])).expect("the shell is known");
        assert!(script.contains("listen-client-urls"), "{shell}");
    }
}
