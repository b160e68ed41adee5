//! The state behind a member's verdict. `monitor` observes the member, and the API adds what only it knows.

use std::fmt;
use std::sync::{Mutex, MutexGuard};
use std::time::{Instant, SystemTime};

use tokio::sync::watch;

use crate::core::health::{Monitor, Observations};
use crate::server::proto::dkv::Verdict;

pub(crate) type Observer = Box<dyn Fn(&mut Observations) + Send>;

#[derive(Default)]
pub(crate) struct Health {
    state: Mutex<HealthState>,
    /// The verdict that anyone may read. It changes only when its [summary](Verdict::summary) does.
    pub(crate) public: watch::Sender<Verdict>,
}

#[derive(Default)]
pub(crate) struct HealthState {
    /// It begins with the first observation.
    pub(crate) history: Option<History>,
    pub(crate) observer: Option<Observer>,
    pub(crate) peer_address: String,
}

pub(crate) struct History {
    pub(crate) monitor: Monitor,
    /// The monitor's time 0, by both clocks.
    pub(crate) start: Instant,
    pub(crate) start_time: SystemTime,
}

impl Health {
    /// The holder may observe. So the times of the monitor never go back.
    pub(crate) fn lock(&self) -> MutexGuard<'_, HealthState> {
        self.state.lock().expect("no holder panics")
    }

    pub(crate) fn set_observer(&self, observer: Observer) {
        self.lock().observer = Some(observer);
    }
}

impl fmt::Debug for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Health").finish_non_exhaustive()
    }
}
