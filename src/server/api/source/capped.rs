//! Decodes an answer of etcd within a bound on memory.
//!
//! An empty key or event takes two bytes on the wire and up to 170 in memory, so the size of an answer is no such bound.

use prost::bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, skip_field};
use prost::{DecodeError, Message};
use tonic::Status;

/// More events than fit into a fragment of etcd's watch, which has at most 10 MiB.
const ELEMENTS_MAX: usize = 1 << 20;

/// A message whose lists are at its top level. Their elements beyond the limit are skipped.
#[derive(Default)]
pub(crate) struct Capped<M> {
    message: M,
    elements: usize,
}

impl<M> Capped<M> {
    /// The error has the code with which tonic refuses an answer of too many bytes.
    pub(crate) fn whole(self) -> Result<M, Status> {
        if self.elements > ELEMENTS_MAX {
            return Err(Status::out_of_range(format!(
                "an answer has more than {ELEMENTS_MAX} keys or events"
            )));
        }
        Ok(self.message)
    }
}

impl<M: Message> Message for Capped<M> {
    fn encode_raw(&self, out: &mut impl BufMut) {
        self.message.encode_raw(out);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        bytes: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.elements += 1;
        if self.elements > ELEMENTS_MAX {
            return skip_field(wire_type, tag, bytes, context);
        }
        self.message.merge_field(tag, wire_type, bytes, context)
    }

    fn encoded_len(&self) -> usize {
        self.message.encoded_len()
    }

    fn clear(&mut self) {
        self.message.clear();
        self.elements = 0;
    }
}
