//! This member's contact with the etcd that its cluster [takes over from](crate::core::takeover).
//!
//! One task probes a member of etcd, and moves on to the next when that fails. All requests share its connection.
//!
//! | file | job |
//! |---|---|
//! | `etcd` | the calls to one member of etcd |
//! | `capped` | bounds the memory of a decoded answer |
//! | `forward` | runs a client's command there |

mod capped;
mod etcd;
mod forward;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::capped::Capped;
pub(crate) use self::etcd::{ANSWER_TIMEOUT, Etcd, explain, is_compacted, is_fenced};
use crate::core::takeover::{self, AccountsMark};
use crate::server::client::LinkAccess;
use crate::server::node::client::Client;
use crate::server::node::metrics::Counter;

/// How often etcd is asked for the state that has no events.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// For how long a probe vouches for the users and roles. This is the most that a change of them can go unnoticed.
const TRUST_MAX: Duration = Duration::from_secs(5);

/// The pause before a call to etcd is tried again.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The result of the latest probe.
#[derive(Clone)]
pub(crate) struct Contact {
    pub(crate) etcd: Arc<Etcd>,
    pub(crate) accounts: AccountsMark,
    asked_at: Instant,
}

impl Contact {
    async fn probe(etcd: Arc<Etcd>) -> Result<Contact, tonic::Status> {
        let asked_at = Instant::now();
        Ok(Contact { accounts: etcd.accounts().await?, etcd, asked_at })
    }
}

pub(crate) struct Source {
    pub(crate) access: LinkAccess,
    contact: watch::Sender<Option<Contact>>,
    /// Makes the next probe come early.
    doubt: Notify,
    /// Why no member of etcd answers.
    pub(crate) problem: Problem,
    /// The forwarded writes that etcd has refused for lack of space. Asking for its alarms would write to its log.
    pub(crate) writes_without_space: Counter,
}

impl Source {
    pub(crate) fn new(access: LinkAccess) -> Source {
        let problem = Problem::new("cannot reach etcd");
        Source {
            access,
            contact: watch::Sender::new(None),
            doubt: Notify::new(),
            problem,
            writes_without_space: Counter::default(),
        }
    }

    /// Probes etcd until this future is dropped.
    pub(crate) async fn keep_contact(&self, mut source: takeover::Source) {
        loop {
            let mut probed = self.connect(&source).await.inspect_err(|error| self.problem.set(error)).ok();
            if probed.is_none() {
                sleep(POLL_INTERVAL).await;
            }
            while let Some(contact) = probed {
                let etcd = Arc::clone(&contact.etcd);
                self.problem.clear();
                self.contact.send_replace(Some(contact));
                // Once this member of etcd has failed, the others come first.
                source.urls.sort_by_key(|url| *url == etcd.url);
                sleep(RETRY_PAUSE).await;
                _ = timeout(POLL_INTERVAL, self.doubt.notified()).await;
                probed = Contact::probe(etcd).await.ok();
            }
            self.contact.send_replace(None);
        }
    }

    /// Closes the connection, after [`keep_contact`](Source::keep_contact) was dropped.
    pub(crate) fn disconnect(&self) {
        self.contact.send_replace(None);
        self.problem.forget();
    }

    /// Connects to the first member of etcd that has a quorum. The error names the failure of each.
    pub(crate) async fn connect(&self, source: &takeover::Source) -> Result<Contact, String> {
        let mut errors = Vec::new();
        for url in &source.urls {
            let probe = async {
                Contact::probe(Arc::new(Etcd::connect(url, source.cluster, &self.access).await?)).await
            };
            match probe.await {
                Ok(contact) => return Ok(contact),
                Err(error) => errors.push(format!("{url}: {}", explain(&error))),
            }
        }
        Err(errors.join("; "))
    }

    /// Reports that a call has failed in a way that another member of etcd might not.
    pub(crate) fn doubt(&self) {
        self.doubt.notify_one();
    }

    pub(crate) fn contact(&self) -> Option<Contact> {
        self.contact.borrow().clone()
    }

    /// Waits for a contact that meets a condition.
    pub(crate) async fn contact_where(&self, holds: impl Fn(&Contact) -> bool) -> Contact {
        let mut contacts = self.contact.subscribe();
        let found = contacts.wait_for(|contact| contact.as_ref().is_some_and(&holds)).await;
        found.expect("`self` has the sender").clone().expect("the condition needs a contact")
    }

    /// Completes when this connection has been given up.
    pub(crate) async fn lost(&self, etcd: &Arc<Etcd>) {
        let is_other = |contact: &Contact| !Arc::ptr_eq(&contact.etcd, etcd);
        drop(self.contact.subscribe().wait_for(|contact| contact.as_ref().is_none_or(is_other)).await);
    }

    /// Waits until etcd answers, and this member's users and roles are recent enough to decide a request.
    pub(crate) async fn trusted(&self, client: &Client) -> Arc<Etcd> {
        loop {
            let contact = self.contact_where(|contact| contact.asked_at.elapsed() < TRUST_MAX).await;
            if client.accounts_mark().may_decide(contact.accounts) {
                return contact.etcd;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// A failure that may last. The log has its beginning and its end, and a status has its latest cause.
pub(crate) struct Problem {
    subject: &'static str,
    text: watch::Sender<Option<String>>,
}

impl Problem {
    pub(crate) fn new(subject: &'static str) -> Problem {
        Problem { subject, text: watch::Sender::new(None) }
    }

    pub(crate) fn set(&self, cause: &str) {
        let text = format!("{}: {cause}", self.subject);
        if self.text.send_replace(Some(text.clone())).is_none() {
            tracing::warn!("takeover: {text}");
        }
    }

    pub(crate) fn clear(&self) {
        if self.text.send_replace(None).is_some() {
            tracing::info!("takeover: recovered from \"{}\"", self.subject);
        }
    }

    /// Drops the problem because its work has ended.
    pub(crate) fn forget(&self) {
        self.text.send_replace(None);
    }

    pub(crate) fn get(&self) -> Option<String> {
        self.text.borrow().clone()
    }
}
