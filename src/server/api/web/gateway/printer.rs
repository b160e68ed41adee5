//! Prints gRPC messages as JSON while their bytes arrive.
//!
//! A reply can have 2 GiB, and prost-reflect's serializer needs a whole message in memory. This printer follows the
//! same descriptors, and buffers at most one number or string.
//!
//! It reads only this server's replies. They omit default values, keep the elements of a list together, and have no
//! maps, packed lists or fixed-width numbers.

use std::mem;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::decode_varint;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde_json::Value;
use tonic::Status;

use crate::server::api::grpc::reply::PREFIX_BYTES;

pub(super) struct Printer {
    root: MessageDescriptor,
    /// Whether each message becomes a line of the form `{"result":…}`.
    is_stream: bool,
    /// Input that cannot be printed until more arrives.
    pending: Vec<u8>,
    /// The unfinished messages, outermost first.
    open: Vec<Object>,
    /// The unprinted length of the current `bytes` field.
    unprinted_bytes: Option<usize>,
    /// The encoded length of the latest message.
    pub(super) message_bytes: usize,
}

struct Object {
    descriptor: MessageDescriptor,
    /// The encoded length of the fields that have not begun.
    remaining: usize,
    last_field: Option<FieldDescriptor>,
}

impl Printer {
    pub(super) fn new(root: MessageDescriptor, is_stream: bool) -> Printer {
        Printer {
            root,
            is_stream,
            pending: Vec::new(),
            open: Vec::new(),
            unprinted_bytes: None,
            message_bytes: 0,
        }
    }

    /// Whether the output is a stream whose last line is complete.
    fn is_between_results(&self) -> bool {
        self.is_stream && self.open.is_empty()
    }

    /// Returns the JSON for the next piece of a gRPC body.
    pub(super) fn print(&mut self, piece: &[u8]) -> Result<String, Status> {
        let mut input = mem::take(&mut self.pending);
        input.extend_from_slice(piece);
        let mut rest = input.as_slice();
        let mut out = String::new();
        while let Some(used) = self.step(rest, &mut out)? {
            rest = &rest[used..];
        }
        self.pending = rest.to_vec();
        out.shrink_to_fit();
        Ok(out)
    }

    /// Prints one token. Returns how much input it used, or `None` if it needs more.
    fn step(&mut self, input: &[u8], out: &mut String) -> Result<Option<usize>, Status> {
        if let Some(unprinted) = self.unprinted_bytes {
            return Ok(self.continue_bytes(unprinted, input, out));
        }
        if let Some(object) = self.open.pop_if(|object| object.remaining == 0) {
            object.end_list(out);
            out.push_str(if self.is_between_results() { "}}\n" } else { "}" });
            return Ok(Some(0));
        }
        if !self.open.is_empty() {
            return self.begin_field(input, out);
        }
        let Some(&[_, length @ ..]) = input.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        if self.is_stream {
            out.push_str("{\"result\":");
        }
        self.message_bytes = u32::from_be_bytes(length) as usize;
        self.begin_object(self.root.clone(), self.message_bytes, out);
        Ok(Some(PREFIX_BYTES))
    }

    fn begin_object(&mut self, descriptor: MessageDescriptor, remaining: usize, out: &mut String) {
        out.push('{');
        self.open.push(Object { descriptor, remaining, last_field: None });
    }

    fn begin_field(&mut self, input: &[u8], out: &mut String) -> Result<Option<usize>, Status> {
        let unexpected = || Status::internal("the reply does not match its descriptor");
        let mut rest = input;
        let Ok(key) = decode_varint(&mut rest) else { return Ok(None) };
        let Ok(number) = decode_varint(&mut rest) else { return Ok(None) };
        let object = self.open.last_mut().ok_or_else(unexpected)?;
        let field = object.descriptor.get_field((key >> 3) as u32).ok_or_else(unexpected)?;
        let kind = field.kind();
        let head = input.len() - rest.len();
        let length =
            if matches!(kind, Kind::Message(_) | Kind::Bytes | Kind::String) { number as usize } else { 0 };
        if kind == Kind::String && rest.len() < length {
            return Ok(None);
        }
        object.remaining = object.remaining.checked_sub(head + length).ok_or_else(unexpected)?;
        object.print_name(field, out);
        match kind {
            Kind::Message(descriptor) => self.begin_object(descriptor, length, out),
            Kind::Bytes => {
                out.push('"');
                self.unprinted_bytes = Some(length);
            }
            Kind::String => {
                out.push_str(&Value::from(String::from_utf8_lossy(&rest[..length])).to_string());
                return Ok(Some(head + length));
            }
            kind => out.push_str(&scalar(&kind, number).ok_or_else(unexpected)?),
        }
        Ok(Some(head))
    }

    fn continue_bytes(&mut self, unprinted: usize, input: &[u8], out: &mut String) -> Option<usize> {
        if let Some(last) = input.get(..unprinted) {
            STANDARD.encode_string(last, out);
            out.push('"');
            self.unprinted_bytes = None;
            return Some(unprinted);
        }
        // Groups of three bytes need no padding.
        let used = input.len() / 3 * 3;
        STANDARD.encode_string(&input[..used], out);
        self.unprinted_bytes = Some(unprinted - used);
        (used > 0).then_some(used)
    }
}

impl Object {
    /// Prints what precedes a value. For a further element of a list, that is only a comma.
    fn print_name(&mut self, field: FieldDescriptor, out: &mut String) {
        if field.is_list() && self.last_field.as_ref() == Some(&field) {
            return out.push(',');
        }
        self.end_list(out);
        let separator = if self.last_field.is_some() { "," } else { "" };
        out.extend([separator, "\"", field.name(), if field.is_list() { "\":[" } else { "\":" }]);
        self.last_field = Some(field);
    }

    fn end_list(&self, out: &mut String) {
        if self.last_field.as_ref().is_some_and(FieldDescriptor::is_list) {
            out.push(']');
        }
    }
}

fn scalar(kind: &Kind, number: u64) -> Option<String> {
    Some(match kind {
        Kind::Bool => (number != 0).to_string(),
        Kind::Uint32 => number.to_string(),
        Kind::Uint64 => format!("\"{number}\""),
        Kind::Int64 => format!("\"{}\"", number.cast_signed()),
        Kind::Enum(values) => match values.get_value(number as i32) {
            Some(value) => format!("\"{}\"", value.name()),
            None => (number as i32).to_string(),
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions, Value as Field};

    use super::*;
    use crate::server::proto::DESCRIPTORS;

    /// A message with a value in every field, down to a depth.
    fn filled(descriptor: &MessageDescriptor, depth: u32) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields().filter(|_| depth > 0) {
            let value = match field.kind() {
                Kind::Message(nested) => Field::Message(filled(&nested, depth - 1)),
                Kind::Bytes => Field::Bytes(vec![0xfb; 130 + field.number() as usize].into()),
                Kind::String => Field::String("a \"größe\"\n\\".to_owned()),
                Kind::Bool => Field::Bool(true),
                Kind::Uint32 => Field::U32(u32::MAX),
                Kind::Uint64 => Field::U64(u64::MAX),
                Kind::Int64 => Field::I64(-1),
                Kind::Enum(_) => Field::EnumNumber(1),
                kind => panic!("the printer does not support {kind:?}"),
            };
            message.set_field(&field, if field.is_list() { Field::List(vec![value; 2]) } else { value });
        }
        message
    }

    #[test]
    fn every_reply_prints_as_prost_reflect_prints_it_wherever_it_is_cut() {
        let pool = DescriptorPool::decode(DESCRIPTORS).expect("the descriptors are valid");
        let options = SerializeOptions::new().use_proto_field_name(true);
        for method in pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
            for (depth, piece_bytes) in [(0, 1), (1, 2), (5, 1), (5, 7), (5, usize::MAX)] {
                let message = filled(&method.output(), depth);
                let expected = message.serialize_with_options(serde_json::value::Serializer, &options);
                let expected = serde_json::json!({ "result": expected.expect("it serializes") });
                let bytes = message.encode_to_vec();
                let body = [&[0][..], &(bytes.len() as u32).to_be_bytes(), &bytes].concat().repeat(2);
                let mut printer = Printer::new(method.output(), true);
                let json: String =
                    body.chunks(piece_bytes).map(|piece| printer.print(piece).expect("it prints")).collect();
                let lines: Vec<Value> =
                    json.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
                assert_eq!(lines, [expected.clone(), expected], "{}", method.full_name());
            }
        }
    }
}
