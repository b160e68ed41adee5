//! Keeps the watchers of a member within the permissions of their streams.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::marker::PhantomData;

use super::AuthError;
use super::accounts::Summary;
use super::permits::{Need, permits};
use super::rights::Caller;
use super::rules::{Rules, Shipped};
use crate::core::kv::{EngineError, KeyRange};
use crate::core::machine::watch::{Create, Message, Rejection, StreamId, Watchers};
use crate::core::machine::{self, Halt, Refusal, Tables};

/// The callers of the streams of [`Watchers`]. Watchers must be created and advanced through it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WatchGuard<R = Shipped> {
    callers: BTreeMap<StreamId, Caller>,
    /// The version of the accounts that allows all running watchers.
    reviewed: u64,
    rules: PhantomData<R>,
}

impl<R: Rules> WatchGuard<R> {
    /// Notes who has opened a stream.
    pub fn open(&mut self, stream: StreamId, caller: Caller) {
        self.callers.insert(stream, caller);
    }

    /// Forgets a stream.
    pub fn close(&mut self, stream: StreamId) {
        self.callers.remove(&stream);
    }

    /// Why the caller of a stream may not watch these keys, if it may not. An unknown stream counts as anonymous.
    fn denial(&self, stream: StreamId, keys: &KeyRange, view: &impl Tables) -> Option<AuthError> {
        match permits::<R>(view, self.callers.get(&stream).unwrap_or(&Caller::Anonymous), Need::Read(keys)) {
            Ok(()) => None,
            Err(Halt::Refused(Refusal::Auth(error))) => Some(error),
            // The accounts cannot be read. In doubt, no event is sent.
            Err(_) => Some(AuthError::PermissionDenied),
        }
    }

    /// As [`Watchers::create`], or rejects the watcher.
    pub fn create(
        &self,
        watchers: &mut Watchers<impl machine::Rules>,
        stream: StreamId,
        create: Create,
        view: &impl Tables,
        out: &mut Vec<Message>,
    ) -> Result<(), EngineError> {
        match self.denial(stream, &create.selector.keys, view) {
            Some(error) => watchers.reject(stream, Rejection::Denied(error), view, out),
            None => watchers.create(stream, create, view, view.position().revision, out)?,
        }
        Ok(())
    }

    /// Whether the accounts have changed since the last [`advance`](WatchGuard::advance).
    pub fn is_review_due(&self, view: &impl Tables) -> bool {
        Summary::of(view).is_ok_and(|summary| summary.version != self.reviewed)
    }

    /// As [`Watchers::advance`], after ending the watchers that `view` does not allow.
    pub fn advance(
        &mut self,
        watchers: &mut Watchers<impl machine::Rules>,
        view: &impl Tables,
        out: &mut Vec<Message>,
    ) -> Result<bool, EngineError> {
        let version = Summary::of(view)?.version;
        // Permissions change only with the version. The review comes first, so no event is sent from a view that has
        // revoked the permission for it.
        if core::mem::replace(&mut self.reviewed, version) != version && R::reviews_watchers() {
            watchers.end_denied(|stream, keys| self.denial(stream, keys, view), out);
        }
        watchers.advance(view, out)
    }
}
