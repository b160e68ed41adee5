//! What the parts of one call report about it, to the metrics and to the [observers](crate::server::api::observe).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tonic::{Code, Status};

use super::client_version::ClientVersion;
use super::counters::{Calls, Method};
use crate::core::machine::{Mode, RateLimit};
use crate::server::api::member::rates::Meter;
use crate::server::api::observe::{
    Described, Ending, Origin, Outcomes, Request, Subject, Waiting, is_members_fault,
};

static NO_SUBJECT: Subject = Subject::NONE;

#[derive(Default)]
pub(crate) struct Trace {
    calls: Arc<Calls>,
    pub(crate) method: Arc<Method>,
    origin: Origin,
    is_unary: bool,
    /// Whether the call can be a symptom. One that waits for a revision of the client's choice cannot.
    is_symptomatic: bool,
    subject: OnceLock<Subject>,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    /// How many of the received bytes have counted against a rate limit.
    paid_bytes: AtomicU64,
    /// Present if the replies count against a rate limit. A long stream replaces it, because limits change.
    meter: Mutex<Option<Meter>>,
    /// Whether a failure is up to the client from now on: the member has its reply, or it is over its rate limit.
    is_up_to_client: AtomicBool,
}

impl Trace {
    /// Counts the start of a call.
    pub(super) fn begin(
        calls: &Arc<Calls>,
        path: &str,
        version: ClientVersion,
        origin: Origin,
        is_unary: bool,
        is_symptomatic: bool,
    ) -> Trace {
        Trace {
            calls: Arc::clone(calls),
            method: calls.began(path, version),
            origin,
            is_unary,
            is_symptomatic,
            subject: Default::default(),
            received_bytes: Default::default(),
            sent_bytes: Default::default(),
            paid_bytes: Default::default(),
            meter: Default::default(),
            is_up_to_client: Default::default(),
        }
    }

    pub(super) fn is_audited(&self) -> bool {
        self.calls.observers.audit.is_some()
    }

    pub(super) fn count_received(&self, bytes: usize) {
        self.calls.received_bytes.add(bytes as u64);
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn count_sent(&self, bytes: usize) {
        self.calls.sent_bytes.add(bytes as u64);
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if let Some(meter) = &*self.meter.lock().expect("no holder panics") {
            meter.charge(bytes as u64);
        }
        if !self.is_unary {
            let traffic = Request { received_bytes: 0, sent_bytes: bytes as u64, ..self.request() };
            self.calls.observers.samples.count(&traffic, 0, None);
        }
    }

    pub(super) fn set_meter(&self, meter: Option<Meter>) {
        *self.meter.lock().expect("no holder panics") = meter;
    }

    /// The bytes that a stream has received since the last call of this.
    pub(super) fn take_unpaid_bytes(&self) -> u64 {
        let received = self.received_bytes.load(Ordering::Relaxed);
        received.saturating_sub(self.paid_bytes.swap(received, Ordering::Relaxed))
    }

    /// Notes the only request of a call.
    pub(super) fn describe(&self, message: &impl Described) {
        self.subject.get_or_init(|| message.subject(&self.method.path, self.is_audited()));
        if !self.is_unary {
            self.calls.observers.received(&self.request());
        }
    }

    /// Reports one of the many requests of a stream.
    pub(super) fn report(&self, message: &impl Described, bytes: usize) {
        let subject = &message.subject(&self.method.path, false);
        let observers = &self.calls.observers;
        let request = Request { subject, received_bytes: bytes as u64, sent_bytes: 0, ..self.request() };
        observers.received(&request);
        observers.audit.iter().filter(|_| subject.has_keys()).for_each(|audit| audit.write(&request, None));
    }

    /// Reports that a stream has denied a request, and goes on.
    pub(crate) fn report_denial(&self, status: &Status) {
        let code = status.code();
        let error = status.message();
        let ending = Ending { code, error, is_refused: false, duration: Duration::ZERO, revision: None };
        self.calls.observers.ended(&self.request(), &ending);
    }

    pub(super) fn report_excess(&self, limit: &RateLimit) {
        if limit.mode == Mode::Enforce {
            self.is_up_to_client.store(true, Ordering::Relaxed);
        }
        self.calls.observers.exceeded(&self.request(), limit);
    }

    pub(super) fn end(&self, ending: &Ending<'_>) {
        let request = self.request();
        self.method.ended(ending.code, request.subject.writes, ending.duration);
        self.calls.observers.ended(&request, ending);
        let Some(outcomes) = self.outcomes() else { return };
        if ending.code == Code::Ok {
            outcomes.succeeded.add(1);
        } else if !self.is_up_to_client.load(Ordering::Relaxed)
            && is_members_fault(ending, self.is_unary && self.subject.get().is_some())
        {
            outcomes.fail(ending.error);
        }
    }

    /// Counts the call as waiting for the member, until the result is dropped.
    pub(super) fn begin_wait(&self) -> Option<Waiting<'_>> {
        self.outcomes().map(Outcomes::begin_wait)
    }

    /// Notes that the member has the reply.
    pub(super) fn note_reply(&self) {
        self.is_up_to_client.store(true, Ordering::Relaxed);
    }

    fn outcomes(&self) -> Option<&Outcomes> {
        let access = self.method.access.filter(|_| self.is_symptomatic)?;
        Some(self.calls.outcomes(access, self.subject.get()))
    }

    pub(super) fn request(&self) -> Request<'_> {
        Request {
            path: &self.method.path,
            origin: &self.origin,
            subject: self.subject.get().unwrap_or(&NO_SUBJECT),
            is_unary: self.is_unary,
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
        }
    }
}
