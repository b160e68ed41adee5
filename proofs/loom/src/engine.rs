//! Selects the scheduler: loom, shuttle or the operating system. No other file here depends on the choice.

/// What an engine explores and can detect.
pub(crate) struct Bounds {
    /// The engine and its bounds, for the first line of the report.
    pub(crate) description: &'static str,
    /// Whether the engine detects deadlocks. On real threads, a deadlock would hang the run.
    pub(crate) finds_deadlocks: bool,
}

/// The size of a case's workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Load {
    /// The number of clients.
    pub(crate) clients: usize,
    /// The number of operations per client.
    pub(crate) each: usize,
}

#[cfg(loom)]
mod chosen {
    use super::{Bounds, Load};

    pub(crate) use loom::thread;

    pub(crate) const BOUNDS: Bounds = Bounds {
        description: "loom: every interleaving with at most 4 preemptions, 2 for combined parts, \
                and 1 with a second member",
        finds_deadlocks: true,
    };

    /// Uses the case's own small load, because each additional client multiplies the interleavings.
    pub(crate) fn load(small: Load) -> Load {
        small
    }

    pub(crate) fn explore(preemptions: usize, body: impl Fn() + Send + Sync + 'static) {
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(preemptions);
        model.max_branches = 10_000;
        model.check(body);
    }
}

#[cfg(shuttle)]
mod chosen {
    use shuttle::scheduler::{PctScheduler, RandomScheduler};
    use shuttle::{Config, Runner};

    use super::{Bounds, Load};

    pub(crate) use shuttle::thread;

    pub(crate) const BOUNDS: Bounds = Bounds {
        description: "shuttle: 1,000 random schedules and 1,000 with at most 3 priority changes, 8 clients",
        finds_deadlocks: true,
    };

    pub(crate) fn load(_small: Load) -> Load {
        Load { clients: 8, each: 3 }
    }

    pub(crate) fn explore(_preemptions: usize, body: impl Fn() + Send + Sync + 'static) {
        // CI takes the seed from the commit, like the other random tests.
        let seed = std::env::var("PROPTEST_RNG_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(0);
        let body = std::sync::Arc::new(body);
        let again = std::sync::Arc::clone(&body);
        Runner::new(RandomScheduler::new_from_seed(seed, 1000), Config::default()).run(move || body());
        Runner::new(PctScheduler::new_from_seed(seed, 3, 1000), Config::default()).run(move || again());
    }
}

#[cfg(not(any(loom, shuttle)))]
mod chosen {
    use super::{Bounds, Load};

    pub(crate) use std::thread;

    pub(crate) const BOUNDS: Bounds =
        Bounds { description: "real threads: 1,000 runs, 8 clients", finds_deadlocks: false };

    pub(crate) fn load(_small: Load) -> Load {
        Load { clients: 8, each: 20 }
    }

    pub(crate) fn explore(_preemptions: usize, body: impl Fn() + Send + Sync + 'static) {
        (0..1000).for_each(|_| body());
    }
}

pub(crate) use chosen::{BOUNDS, explore, load, thread};
