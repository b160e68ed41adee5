//! Takes the place of `spans` in a build without the feature `traces`. Its types have no values.

use std::io;

use http::HeaderMap;

use super::collector::Collector;
use super::request::{Ending, Request};

pub(crate) enum Spans {}

pub(crate) enum Span {}

impl Spans {
    pub(crate) fn start(_: Collector) -> io::Result<Spans> {
        Err(io::Error::other("this build of dkv lacks the feature `traces`"))
    }

    pub(crate) fn begin(&self, _: &str, _: &HeaderMap) -> Option<Span> {
        match *self {}
    }

    pub(super) fn stop(&self) {
        match *self {}
    }
}

impl Span {
    pub(crate) fn end(self, _: &Request<'_>, _: &Ending<'_>) {
        match self {}
    }
}
