//! Describes a value in one short line, for people.

use prost::Message;
use serde_json::Value;

use super::table::size;
use crate::cli::output::escape;

/// How many characters of a text are shown.
const CHARACTERS_MAX: usize = 60;

/// Kubernetes puts this before an object in protobuf, and that before an encrypted one.
const PROTOBUF: &[u8] = b"k8s\0";
const ENCRYPTED: &[u8] = b"k8s:enc:";

#[derive(Message)]
struct Envelope {
    #[prost(message, tag = "1")]
    r#type: Option<Type>,
    #[prost(bytes, tag = "2")]
    object: Vec<u8>,
}

#[derive(Message)]
struct Type {
    #[prost(string, tag = "2")]
    kind: String,
}

/// Every kind of object begins with its metadata.
#[derive(Message)]
struct Object {
    #[prost(message, tag = "1")]
    metadata: Option<Metadata>,
}

#[derive(Message)]
struct Metadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    namespace: String,
}

/// The kind and name of an object, or else the start of a text, or else the size.
pub(in crate::cli) fn preview(value: &[u8]) -> String {
    let size = size(value.len() as u64);
    if let Some(object) = binary_object(value) {
        return object;
    }
    let Some(text) = str::from_utf8(value).ok().filter(|text| !text.contains('\0')) else {
        return format!("(binary, {size})");
    };
    let json: Option<Value> = text.trim_start().starts_with(['{', '[']).then(|| text.parse().ok()).flatten();
    match json.as_ref().and_then(json_object) {
        Some(object) => format!("{object} (JSON, {size})"),
        // The line feeds of JSON are only layout.
        None if json.is_some() => shortened(&Vec::from_iter(text.lines().map(str::trim)).join(" "), &size),
        None => shortened(text, &size),
    }
}

/// Describes an object of Kubernetes that is not text.
pub(in crate::cli) fn binary_object(value: &[u8]) -> Option<String> {
    let size = size(value.len() as u64);
    if value.starts_with(ENCRYPTED) {
        return Some(format!("(encrypted Kubernetes object, {size})"));
    }
    let Envelope { r#type, object } = Envelope::decode(value.strip_prefix(PROTOBUF)?).ok()?;
    let Metadata { name, namespace } =
        Object::decode(&object[..]).ok().and_then(|it| it.metadata).unwrap_or_default();
    Some(format!("{} (Kubernetes protobuf, {size})", title(&r#type?.kind, &namespace, &name)))
}

fn json_object(json: &Value) -> Option<String> {
    let metadata = &json["metadata"];
    let name = metadata["name"].as_str().or(json["name"].as_str())?;
    Some(title(json["kind"].as_str()?, metadata["namespace"].as_str().unwrap_or_default(), name))
}

fn title(kind: &str, namespace: &str, name: &str) -> String {
    let slash = if namespace.is_empty() { "" } else { "/" };
    // These are Kubernetes' own limits.
    escape::line(format!("{kind:.63} {namespace:.63}{slash}{name:.253}").trim_end())
}

fn shortened(text: &str, size: &str) -> String {
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{}… ({size})", escape::line(&text[..end])),
        None => escape::line(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_takes_one_line_without_controls() {
        for (value, expected) in [
            (
                &b"k8s\0\n\t\n\x02v1\x12\x03Pod\x12\r\n\x0b\n\x03web\x1a\x04shop"[..],
                "Pod shop/web (Kubernetes protobuf, 30 B)",
            ),
            (b"k8s:enc:aescbc:v1:key:\xff", "(encrypted Kubernetes object, 23 B)"),
            (b"k8s\0\xff", "(binary, 5 B)"),
            (br#"{"kind":"Tab\u001b","metadata":{"name":"a"}}"#, "Tab\\u001b a (JSON, 44 B)"),
            (b"{\r\n  \"a\": 1\r\n}\r\n", "{ \"a\": 1 }"),
            (b"one\ntwo", "one\\ntwo"),
        ] {
            assert_eq!(preview(value), expected);
        }
        assert_eq!(preview("ü".repeat(61).as_bytes()), "ü".repeat(60) + "… (122 B)");
    }
}
