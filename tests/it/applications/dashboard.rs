//! Checks the queries of `docs/deploy/grafana.json` against the metrics of running members.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};

use crate::kit::documents::read;
use crate::kit::programs::installed;
use crate::kit::{Dkv, await_cluster, eventually, free_port, initial_cluster, isolated, parse, run};

/// The labels that Prometheus adds to every series.
const TARGET: &str = r#"job="dkv",instance="a""#;

/// The series that the leader of two members exports, as Prometheus stores them.
fn scrape(dkv: &Dkv, flags: &str) -> Vec<String> {
    let flags = format!("{} {flags}", initial_cluster(&[("a", free_port()), ("b", free_port())]));
    let members = ["a", "b"].map(|name| dkv.serve(name, &flags, &[]));
    await_cluster(&members);
    dkv.request(&members[0], "put key value");
    let lines = eventually("a leader", || {
        let mut bodies = members.iter().map(|member| Vec::from_iter(member.get("/metrics").lines()));
        bodies.find(|lines| lines.iter().any(|line| line.starts_with("dkv_peer_answers{")))
    });
    let samples = lines.iter().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
    let series = samples.map(|(series, _value)| series).chain(["up"]);
    let stored = series.map(|series| match series.split_once('{') {
        Some((name, labels)) => format!("{name}{{{TARGET},{labels}"),
        None => format!("{series}{{{TARGET}}}"),
    });
    stored.collect()
}

/// Each query of the panels with the variables filled in, and its legend.
fn queries(dashboard: &Value) -> Vec<(String, &str)> {
    let panels = dashboard["panels"].as_array().expect("the value is a list");
    let targets = panels.iter().flat_map(|panel| {
        assert_eq!(panel["datasource"]["uid"], "${datasource}", "{panel}");
        panel["targets"].as_array().expect("the value is a list")
    });
    let queries = targets.map(|target| {
        let query = target["expr"].as_str().expect("the value is a string");
        let query = query.replace("$job", "dkv").replace("$__rate_interval", "5m");
        (query, target["legendFormat"].as_str().unwrap_or_default())
    });
    queries.collect()
}

/// The texts between each `open` and the next `close`.
fn enclosed<'a>(text: &'a str, open: &'a str, close: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(open).skip(1).filter_map(move |rest| Some(rest.split_once(close)?.0))
}

/// The names of the labels in a series or a selector.
fn labels(series: &str) -> impl Iterator<Item = &str> {
    let pairs = enclosed(series, "{", "}").flat_map(|pairs| pairs.split(','));
    pairs.filter_map(|pair| Some(pair.split_once(['=', '!'])?.0))
}

/// The metrics and labels that a query or its legend names, and that no series has. Every selector has braces, because
/// it selects the job.
fn unknown_names<'a>(query: &'a str, legend: &'a str, series: &[String]) -> Vec<&'a str> {
    let mut unknown = Vec::new();
    for selector in query.split_inclusive('}').filter(|part| part.ends_with('}')) {
        let (before, _) = selector.split_once('{').expect("the braces match");
        let metric = before.rsplit([' ', '(']).next().unwrap_or_default();
        let start = format!("{metric}{{");
        let found = series.iter().filter(|series| series.starts_with(&start));
        let known: BTreeSet<_> = found.flat_map(|series| labels(series)).collect();
        if known.is_empty() {
            unknown.push(metric);
            continue;
        }
        let grouped = enclosed(query, "by (", ")").flat_map(|list| list.split(", "));
        let named = labels(selector).chain(grouped).chain(enclosed(legend, "{{", "}}"));
        unknown.extend(named.filter(|label| !known.contains(label)));
    }
    unknown
}

/// Evaluates the queries on these series, which all rise steadily. Fails if one is malformed or has no result.
fn evaluate(dkv: &Dkv, queries: &[(String, &str)], series: &[String]) -> Option<Result<String, String>> {
    let promtool = installed("promtool")?.join("bin/promtool");
    let inputs = series.iter().map(|series| json!({ "series": series, "values": "1+1x5" }));
    let checks = queries.iter().map(|(query, _)| {
        let expected = json!([{ "labels": "{}", "value": 1 }]);
        json!({ "expr": format!("count({query}) > bool 0"), "eval_time": "5m", "exp_samples": expected })
    });
    let test = json!({ "interval": "1m", "input_series": Vec::from_iter(inputs), "promql_expr_test": Vec::from_iter(checks) });
    fs::write(dkv.path("queries.json"), json!({ "tests": [test] }).to_string())
        .expect("the directory is writable");
    Some(run(isolated(promtool, &dkv.path("")).args(["test", "rules", "queries.json"])))
}

#[test]
#[ignore = "gate"]
fn every_query_has_a_result_with_and_without_shards() {
    let dashboard = parse(&read("docs/deploy/grafana.json"));
    let queries = queries(&dashboard);
    assert_eq!(dashboard["templating"]["list"][1]["query"], "label_values(dkv_build_info, job)");
    assert!(queries.iter().any(|(query, _)| query.contains("dkv_build_info{")));
    for (name, flags) in [("dashboard", ""), ("dashboard-shards", "--shards 2")] {
        let dkv = Dkv::new(name);
        let series = scrape(&dkv, flags);
        for (query, legend) in &queries {
            assert!(query.contains("{job=\"dkv\""), "{query}");
            assert_eq!(unknown_names(query, legend, &series), [""; 0], "{name}: {query}");
        }
        if let Some(Err(errors)) = evaluate(&dkv, &queries, &series) {
            panic!("{name}: {errors}");
        }
    }
}

#[test]
fn the_checks_find_wrong_names_values_and_syntax() {
    let dkv = Dkv::new("dashboard-checks");
    let series = [r#"calls{job="dkv",code="OK"}"#.to_owned()];
    let query = r#"sum by (job, zone) (calls{job="dkv",kind!="OK"}) / sum(cals{job="dkv"})"#;
    assert_eq!(unknown_names(query, "{{code}} {{host}}", &series), ["kind", "zone", "host", "cals"]);
    for (query, is_right) in
        [(r#"calls{code="OK"}"#, true), (r#"calls{code="Ok"}"#, false), ("rate(calls)", false)]
    {
        let Some(outcome) = evaluate(&dkv, &[(query.to_owned(), "")], &series) else { return };
        assert_eq!(outcome.is_ok(), is_right, "{query}: {outcome:?}");
    }
}
