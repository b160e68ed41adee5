//! The HTTP routes and the metadata of a member, as its source lists them. So a new one is included.

use std::fs;

use prost_reflect::MethodDescriptor;

use crate::kit::cases::root;
use crate::kit::generated::methods;

fn source(name: &str) -> String {
    let text = fs::read_to_string(root().join("src/server").join(name));
    let text = text.unwrap_or_else(|error| panic!("{name}: {error}"));
    text.split("#[cfg(test)]").next().unwrap_or_default().to_owned()
}

/// What lies between each `start` and the next quotation mark, if it consists of the characters of a path.
fn literals(text: &str, start: &str) -> Vec<String> {
    let is_plain =
        |text: &&str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte));
    let found = text.split(start).skip(1).filter_map(|rest| rest.split('"').next());
    found.filter(is_plain).map(str::to_owned).collect()
}

/// The paths of the gateway without their version, each with its method.
pub(super) fn gateway() -> Vec<(String, MethodDescriptor)> {
    let mut routes = Vec::new();
    // A row reads `("kv/deleterange", method::kv::DELETE_RANGE),`.
    for line in source("api/web/gateway/routes.rs").lines() {
        let Some((start, constant)) = line.split_once("\", method::") else { continue };
        let path = start.trim_start().trim_start_matches("(\"");
        let wanted = constant.trim_end_matches("),").replace('_', "");
        let is_wanted = |method: &MethodDescriptor| {
            format!("{}::{}", method.parent_service().name(), method.name()).eq_ignore_ascii_case(&wanted)
        };
        let method = methods().into_iter().find(is_wanted);
        routes.push((path.to_owned(), method.unwrap_or_else(|| panic!("no method is called {constant}"))));
    }
    assert!(routes.len() >= 50, "the table of the gateway's routes has another form");
    routes
}

/// The paths of the probes, the metrics and the status page.
pub(super) fn pages() -> Vec<String> {
    let probes = source("api/web/probes.rs");
    let all = [source("api/web/mod.rs"), source("api/web/page/mod.rs"), probes.clone()].concat();
    let mut paths = Vec::from_iter(literals(&all, "\"/").iter().map(|path| format!("/{path}")));
    paths.extend(literals(&probes, "=> \"").iter().map(|check| format!("/readyz/{check}")));
    paths.sort();
    paths.dedup();
    for known in ["/", "/events", "/livez", "/metrics", "/readyz/non_learner", "/shards"] {
        assert!(paths.iter().any(|path| path == known), "{known} is not among {paths:?}");
    }
    paths
}

/// The names of the metadata that etcd and dkv define.
pub(super) fn metadata() -> Vec<String> {
    let names = literals(&source("proto/metadata.rs"), "= \"");
    assert!(names.iter().any(|name| name == "dkv-shard"), "the list of metadata has another form");
    names
}
