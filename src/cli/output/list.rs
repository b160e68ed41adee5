//! Produces a long list piece by piece, as text or as one line of JSON.

use serde::Serialize;

use super::json;

pub(crate) struct List {
    is_json: bool,
    /// The output that has not been taken.
    output: Vec<u8>,
    /// The JSON that follows each open list, the innermost last.
    ends: Vec<String>,
    needs_comma: bool,
}

impl List {
    /// The items go into the one list of `object`, which must be empty. In text they follow `heading`.
    pub(crate) fn new(is_json: bool, object: &impl Serialize, heading: &str) -> List {
        let mut list = List { is_json, output: Vec::new(), ends: Vec::new(), needs_comma: false };
        list.open(object, heading);
        list
    }

    /// Adds an item that has a list of its own, as in [`List::new`]. Items go there until it is closed.
    pub(crate) fn open(&mut self, object: &impl Serialize, heading: &str) {
        if !self.is_json {
            return self.output.extend(heading.as_bytes());
        }
        let mut start = json::text(object);
        let inside = start.find("[]").map_or(start.len(), |at| at + 1);
        self.ends.push(start.split_off(inside));
        self.push_json(&start);
        self.needs_comma = false;
    }

    /// Closes the list of an item, if one is open.
    pub(crate) fn close_item(&mut self) {
        while self.ends.len() > 1 {
            self.output.extend(self.ends.pop().unwrap_or_default().as_bytes());
            self.needs_comma = true;
        }
    }

    /// Adds an item. The fields of `object` must be [in order](json::ordered).
    pub(crate) fn push(&mut self, object: &impl Serialize, text: impl FnOnce() -> Vec<u8>) {
        if self.is_json { self.push_json(&json::ordered(object)) } else { self.output.extend(text()) }
    }

    fn push_json(&mut self, json: &str) {
        if std::mem::replace(&mut self.needs_comma, true) {
            self.output.push(b',');
        }
        self.output.extend(json.as_bytes());
    }

    /// The output since the last call. The last piece ends the list.
    pub(crate) fn take(&mut self, is_last: bool) -> Vec<u8> {
        if is_last && self.is_json {
            self.output.extend(self.ends.drain(..).rev().flat_map(String::into_bytes));
            self.output.push(b'\n');
        }
        std::mem::take(&mut self.output)
    }
}
