//! What a seed decides before a run begins: its features, and the settings of its groups.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;
use core::time::Duration;

use crate::core::host::{Keep, Retention, Thresholds, Timeouts};
use crate::core::machine::Sizes;
use crate::core::raft::{Limits, NodeId};
use crate::core::random::Random;
use crate::sim::servers::{Release, Settings};

pub(super) const TIMEOUTS: Timeouts = Timeouts {
    heartbeat: Duration::from_millis(100),
    election: Duration::from_millis(400),
    patience: Duration::from_millis(2000),
};

/// The quota of a member, unless a fault or a drill has lowered it.
pub(super) const QUOTA_BYTES: u64 = 1 << 30;

pub(super) const REGIONS_MAX: u64 = 3;

/// The longest fault phase, in turns.
pub(super) const TURNS_PER_ROUND: u64 = 1000;

/// More steps than this while the clocks stand still are a livelock.
pub(super) const DRAIN_STEPS_MAX: u64 = 100_000;

/// The longest recovery phase, in heartbeat intervals.
pub(super) const RECOVERY_HEARTBEATS_MAX: u64 = 1200;

macro_rules! features {
    ($($feature:ident $name:literal $permille:literal $summary:literal)*) => {
        /// Something that a run may have, beside writes, reads and faults.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Feature {
            $(#[doc = $summary] $feature),*
        }

        impl Feature {
            /// All features. A seed draws them in this order, and skips those that exclude an earlier one.
            pub const ALL: &[Feature] = &[$(Feature::$feature),*];

            /// Its name in reports and flags.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Feature::$feature => $name),* }
            }

            fn permille(self) -> u64 {
                match self { $(Feature::$feature => $permille),* }
            }
        }
    };
}

features! {
    Shards "shards" 70 "A meta group and up to four data groups, with transactions across groups and moves of slots."
    Links "links" 70 "Three linked clusters."
    Level1 "level-1" 170 "All members hold the cluster at feature level 1."
    Disk "disk" 500 "Some or all members have an engine on disk, and may convert it at a start."
    Users "users" 400 "Users, roles and permissions change while clients use them."
    Leases "leases" 700 "Clients grant, renew and revoke leases, and attach keys to them."
    Watches "watches" 700 "Clients watch, stall and resume."
    Locks "locks" 400 "Clients compete for a lock, and one observes its holder."
    LeaseReads "lease-reads" 330 "The cluster has regions, a preferred region and lease reads."
    Membership "membership" 750 "An operator adds, promotes, updates and removes members."
    Repairs "repairs" 330 "The cluster replaces dead members by spares."
    Upgrades "upgrades" 400 "Members are upgraded from level 1, and rolled back."
    Quotas "quotas" 250 "An operator sets and removes quotas on prefixes."
}

impl Feature {
    /// Whether dkv supports both features in one cluster.
    #[must_use]
    pub fn combines_with(self, other: Feature) -> bool {
        use Feature::*;
        match (self.min(other), self.max(other)) {
            (Shards, Links | Level1 | Leases | Locks | LeaseReads | Upgrades | Quotas) | (Links, Level1) => {
                false
            }
            (Level1, other) => matches!(other, Level1 | Disk | Membership),
            _ => true,
        }
    }

    /// All pairs of different features that dkv supports, each in ascending order.
    pub fn pairs() -> impl Iterator<Item = (Feature, Feature)> {
        let pairs = Feature::ALL.iter().flat_map(|a| Feature::ALL.iter().map(move |b| (*a, *b)));
        pairs.filter(|(a, b)| a < b && a.combines_with(*b))
    }
}

/// Features that combine. The text form is their names with commas between them, or `none`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Features(pub(super) BTreeSet<Feature>);

impl Features {
    /// Whether the feature is one of them.
    #[must_use]
    pub fn has(&self, feature: Feature) -> bool {
        self.0.contains(&feature)
    }

    /// Adds a feature, or returns the one that excludes it.
    fn add(&mut self, feature: Feature) -> Result<(), Feature> {
        if let Some(other) = self.0.iter().find(|other| !other.combines_with(feature)) {
            return Err(*other);
        }
        self.0.insert(feature);
        Ok(())
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.0.iter().map(|feature| feature.name()).collect();
        f.write_str(&if names.is_empty() { "none".into() } else { names.join(",") })
    }
}

impl FromStr for Features {
    type Err = InvalidPlan;

    fn from_str(text: &str) -> Result<Features, InvalidPlan> {
        let mut features = Features::default();
        for name in text.split(',').map(str::trim).filter(|_| text != "none") {
            let feature = Feature::ALL.iter().find(|feature| feature.name() == name);
            let feature = *feature.ok_or_else(|| InvalidPlan::UnknownFeature(name.into()))?;
            features.add(feature).map_err(|other| InvalidPlan::Exclusive(other, feature))?;
        }
        Ok(features)
    }
}

/// Turns of the fault phases. Those of round n, counted from 0, begin at 1000 n. The text form is `3,10-12`, or `none`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Turns(Vec<(u64, u64)>);

impl Turns {
    /// Those of the first `rounds` rounds.
    #[must_use]
    pub fn within(&self, rounds: u64) -> Turns {
        self.before(rounds.saturating_mul(TURNS_PER_ROUND))
    }

    /// Those before this one.
    pub(crate) fn before(&self, end: u64) -> Turns {
        let spans = self.0.iter().filter(|(first, _)| *first < end);
        Turns(spans.map(|(first, last)| (*first, (*last).min(end - 1))).collect())
    }

    pub(crate) fn contains(&self, turn: u64) -> bool {
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&turn))
    }
}

impl FromIterator<u64> for Turns {
    fn from_iter<I: IntoIterator<Item = u64>>(turns: I) -> Turns {
        let mut spans: Vec<(u64, u64)> = Vec::new();
        for turn in turns {
            match spans.last_mut() {
                Some((_, last)) if last.checked_add(1) == Some(turn) => *last = turn,
                _ => spans.push((turn, turn)),
            }
        }
        Turns(spans)
    }
}

impl fmt::Display for Turns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("none");
        }
        self.0.iter().enumerate().try_for_each(|(at, (first, last))| {
            let comma = if at == 0 { "" } else { "," };
            if first == last { write!(f, "{comma}{first}") } else { write!(f, "{comma}{first}-{last}") }
        })
    }
}

impl FromStr for Turns {
    type Err = InvalidPlan;

    fn from_str(text: &str) -> Result<Turns, InvalidPlan> {
        let span = |span: &str| {
            let (first, last) = span.split_once('-').unwrap_or((span, span));
            let span = first.trim().parse().ok().zip(last.trim().parse().ok());
            span.filter(|(first, last)| first <= last).ok_or(InvalidPlan::Turns)
        };
        text.split(',').filter(|_| text != "none").map(span).collect::<Result<_, _>>().map(Turns)
    }
}

/// Why a text is not a valid list of features or turns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InvalidPlan {
    /// No feature has this name.
    UnknownFeature(String),
    /// These features do not combine.
    Exclusive(Feature, Feature),
    /// The text is not a list of turns.
    Turns,
}

impl fmt::Display for InvalidPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InvalidPlan::UnknownFeature(name) => {
                let names: Vec<&str> = Feature::ALL.iter().map(|feature| feature.name()).collect();
                write!(f, "unknown feature {name:?}; expected none, or some of {}", names.join(", "))
            }
            InvalidPlan::Exclusive(a, b) => write!(f, "dkv does not support {} with {}", a.name(), b.name()),
            InvalidPlan::Turns => f.write_str("expected none, or turns and ascending ranges, as in 3,10-12"),
        }
    }
}

impl core::error::Error for InvalidPlan {}

/// Everything that determines a run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// The source of all random choices.
    pub seed: u64,
    /// What the run has.
    pub features: Features,
    /// The turns that run, if not all.
    pub turns: Option<Turns>,
}

/// What a stream of random numbers is for. Leaving out one feature or turn changes no other stream.
#[derive(Clone, Copy)]
pub(super) enum Stream {
    Features,
    Sizes,
    Settings,
    Round,
    Turn,
    Recovery,
    Layer,
    Drill,
    Verdicts,
    Outage,
}

/// Derives a seed from another one and a number.
pub(super) fn mix(seed: u64, number: u64) -> u64 {
    Random::new(Random::new(seed).next_u64() ^ number).next_u64()
}

/// Draws the production value of a limit, or one of the tiny ones. A short run reaches only a tiny limit.
pub(super) fn tiny<T: Copy>(random: &mut Random, production: T, values: &[T]) -> T {
    let value = *random.pick(values);
    if random.chance(400) { production } else { value }
}

impl Plan {
    /// The plan of a seed.
    #[must_use]
    pub fn of_seed(seed: u64) -> Plan {
        Plan::draw(seed, None)
    }

    /// The plan of a seed that has this feature in any case.
    #[must_use]
    pub fn preset(seed: u64, feature: Feature) -> Plan {
        Plan::draw(seed, Some(feature))
    }

    fn draw(seed: u64, first: Option<Feature>) -> Plan {
        let mut plan = Plan { seed, features: Features(first.into_iter().collect()), turns: None };
        let mut random = Random::new(plan.stream(Stream::Features, 0));
        for feature in Feature::ALL.iter().filter(|feature| random.chance(feature.permille())) {
            _ = plan.features.add(*feature);
        }
        plan
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.has(feature)
    }

    pub(super) fn runs_turn(&self, turn: u64) -> bool {
        self.turns.as_ref().is_none_or(|turns| turns.contains(turn))
    }

    /// The seed of one stream.
    pub(super) fn stream(&self, stream: Stream, number: u64) -> u64 {
        mix(mix(self.seed, stream as u64), number)
    }

    /// The size limits of all state machines. The limits on watchers, prefixes and links admit what a run needs.
    pub(super) fn sizes(&self) -> Sizes {
        let random = &mut Random::new(self.stream(Stream::Sizes, 0));
        let all = Sizes::PRODUCTION;
        Sizes {
            steps_before_seek: tiny(random, all.steps_before_seek, &[0, 1, 2]),
            changes_per_pass: tiny(random, all.changes_per_pass, &[1, 2, 5]),
            pass_bytes: tiny(random, all.pass_bytes, &[1, 200]),
            streams_per_advance: tiny(random, all.streams_per_advance, &[1, 2]),
            watchers_max: tiny(random, all.watchers_max, &[4]),
            watched_key_bytes_max: tiny(random, all.watched_key_bytes_max, &[32]),
            fed_watchers_max: tiny(random, all.fed_watchers_max, &[4]),
            turns_max: tiny(random, all.turns_max, &[1]),
            changes_per_query: tiny(random, all.changes_per_query, &[1, 3, 10]),
            event_bytes: tiny(random, all.event_bytes, &[1, 100]),
            locks_max: tiny(random, all.locks_max, &[2, 4]),
            visits_per_page: tiny(random, all.visits_per_page, &[3, 12, 12]),
            page_bytes: tiny(random, all.page_bytes, &[40, 200]),
            keys_per_step: tiny(random, all.keys_per_step, &[1, 2, 2]),
            batch_bytes: tiny(random, all.batch_bytes, &[0, 16]),
            replaced_bytes_per_merge: tiny(random, all.replaced_bytes_per_merge, &[1, 4, 12]),
            gaps_max: tiny(random, all.gaps_max, &[1, 2]),
            listed_conflicts_max: tiny(random, all.listed_conflicts_max, &[0, 1]),
            prefixes_max: tiny(random, all.prefixes_max, &[2]),
            links_max: tiny(random, all.links_max, &[2]),
            accounts_bytes_max: tiny(random, all.accounts_bytes_max, &[300, 400]),
            apart_bytes_min: tiny(random, all.apart_bytes_min, &[1, 1, 3]),
            unconverted_bytes_max: tiny(random, all.unconverted_bytes_max, &[0, 8]),
            rules_max: tiny(random, all.rules_max, &[2, 3]),
            quotas_per_page: tiny(random, all.quotas_per_page, &[1, 2]),
            counted_keys_per_step: tiny(random, all.counted_keys_per_step, &[1, 2]),
            counted_bytes_per_step: tiny(random, all.counted_bytes_per_step, &[1, 8]),
            ..all
        }
    }

    /// The settings of a group. Every value is drawn whatever the features, so that a shrunk plan keeps the others.
    pub(super) fn settings(&self, number: u16) -> Settings {
        let random = &mut Random::new(self.stream(Stream::Settings, number.into()));
        let has_groups = self.has(Feature::Shards) || self.has(Feature::Links);
        let members = *random.pick(if has_groups { &[1, 2, 3, 3, 3] } else { &[1, 2, 3, 3, 3, 3, 4, 5] });
        let mut settings = Settings { timeouts: TIMEOUTS, sizes: self.sizes(), ..Settings::new(members) };
        draw_limits(random, &mut settings);
        settings.is_data_group = self.has(Feature::Shards) && number > 0;
        settings.release = if self.has(Feature::Level1) { Release::Held } else { Release::Latest };

        let mut release = || *random.pick(&[Release::Old, Release::Old, Release::Held, Release::Latest]);
        let default_release = release();
        let initial_releases = (0..members).map(|_| release()).collect();
        if random.chance(700) && self.has(Feature::Upgrades) {
            settings.release = default_release;
            settings.initial_releases = initial_releases;
            // No member is rolled back to level 2, so only an initial member can hold the cluster there.
            if let Some(first @ Release::Latest) = settings.initial_releases.first_mut() {
                *first = Release::Second;
            }
        }

        // Half or all of the members are on disk. The range covers the members that are added later.
        let permille = *random.pick(&[500, 1000]);
        let on_disk = (1..=2 * members + 8).map(NodeId).filter(|_| random.chance(permille));
        settings.on_disk = on_disk.filter(|_| self.has(Feature::Disk)).collect();
        // Most members that are added offer themselves as spares.
        let first_spare = NodeId(members + random.between(1, 2));
        let waits_for_release = random.chance(200);
        let has_repairs = self.has(Feature::Repairs) && !settings.is_data_group;
        settings.first_spare = has_repairs.then_some(first_spare);
        settings.is_sharded = self.has(Feature::Shards) || (has_repairs && waits_for_release);
        settings.regions =
            *random.pick(&[2, REGIONS_MAX, REGIONS_MAX]) * u64::from(self.has(Feature::LeaseReads));
        // Moves and locks have other commands at level 2. The meta group decides that for all groups.
        if random.chance(250) && self.has(Feature::Shards) && !settings.is_data_group {
            settings.release = Release::Second;
        }
        // The events of repairs and of several groups count on all voters.
        if random.chance(300) && members >= 3 && !has_groups && !has_repairs {
            settings.late_member = Some(NodeId(members));
            // Mostly the others can raise the level before it comes.
            if random.chance(800)
                && let Some((_, others)) = settings.initial_releases.split_last_mut()
            {
                others.fill(Release::Latest);
            }
        }
        settings
    }
}

/// Draws the size limits of a group outside its state machine.
fn draw_limits(random: &mut Random, settings: &mut Settings) {
    let limits = settings.limits;
    let thresholds = settings.thresholds;
    settings.limits = Limits {
        append_entries_max: tiny(random, limits.append_entries_max, &[1, 3, 20]),
        append_bytes_max: tiny(random, limits.append_bytes_max, &[100, 2000]),
        inflight_appends_max: tiny(random, limits.inflight_appends_max, &[1, 4]),
        inflight_bytes_max: tiny(random, limits.inflight_bytes_max, &[100, 2000]),
        unapplied_entries_max: tiny(random, limits.unapplied_entries_max, &[12, 40]),
        waiting_reads_max: tiny(random, limits.waiting_reads_max, &[2, 4]),
        remembered_forwards_max: *random.pick(&[1, 2, 8, 4096]),
        chunk_bytes_max: *random.pick(&[200, 1000, 1 << 20]),
        ..limits
    };
    settings.thresholds = Thresholds {
        expired_per_entry: tiny(random, thresholds.expired_per_entry, &[1, 2]),
        size_step_bytes: tiny(random, thresholds.size_step_bytes, &[500]),
        shrunk_bytes: tiny(random, thresholds.shrunk_bytes, &[1000]),
        kept_bytes: tiny(random, thresholds.kept_bytes, &[1]),
        no_ops_per_batch: tiny(random, thresholds.no_ops_per_batch, &[1, 2]),
        announcement_pause_max: tiny(random, thresholds.announcement_pause_max, &[1, 2]),
        withheld_log_bytes: tiny(random, thresholds.withheld_log_bytes, &[1]),
        withheld_log_bytes_on_disk: tiny(random, thresholds.withheld_log_bytes_on_disk, &[1]),
        ..thresholds
    };
    settings.commit_delay = Duration::from_millis(*random.pick(&[1, 1, 30]));
    settings.snapshots.every_entries = *random.pick(&[0, 2, 5, 20]);
    settings.snapshots.keep_entries = *random.pick(&[0, 0, 3, 100]);
    settings.snapshots.by_size = random.chance(200);
    settings.snapshots.log_bytes = *random.pick(&[0, 0, 0, 500]);
    settings.ids_per_generation = *random.pick(&[2, 16, settings.ids_per_generation]);
    settings.forwards_max =
        *random.pick(&[2, settings.forwards_max, settings.forwards_max, settings.forwards_max]);
    settings.flush_bytes = tiny(random, settings.flush_bytes, &[1, 400, 3000]);
    settings.rows_per_piece = tiny(random, settings.rows_per_piece, &[2, 5, 20]);
    settings.kept_rows_max = tiny(random, settings.kept_rows_max, &[4, 30]);
    let period = Keep::Period(Duration::from_millis(700));
    settings.retention = Retention {
        bytes: *random.pick(&[None, Some((2_000, 1 << 20)), Some((1 << 20, 4_000))]),
        keep: *random.pick(&[None, Some(Keep::Revisions(2)), Some(Keep::Revisions(10)), Some(period)]),
    };
    settings.is_recorded = random.chance(100);
    // A stream of its own leaves the later draws of a seed as they are.
    settings.archive_bytes = *Random::new(random.clone().next_u64()).pick(&[0, 300, 1 << 30, 1 << 30]);
    let random = &mut Random::new(mix(random.clone().next_u64(), 1));
    settings.thresholds.small_write_bytes = tiny(random, thresholds.small_write_bytes, &[20, 60]);
    settings.thresholds.window_bytes_min = tiny(random, thresholds.window_bytes_min, &[1, 400]);
    settings.thresholds.backlog_bytes = tiny(random, thresholds.backlog_bytes, &[1500, 5000]);
    settings.thresholds.log_bytes = tiny(random, thresholds.log_bytes, &[3000, 30_000]);
    settings.writes_per_segment = Some(*random.pick(&[1, 3, 6]));
    settings.works_per_batch = *random.pick(&[1, 2, 16]);
    settings.thresholds.held_writes = tiny(random, thresholds.held_writes, &[8]);
    settings.set_quota(QUOTA_BYTES);
}

/// Draws those limits again that follow from a member's flags.
pub(super) fn redraw_flags(random: &mut Random, settings: &mut Settings) {
    let mut drawn = Settings::new(settings.members);
    draw_limits(random, &mut drawn);
    settings.snapshots = drawn.snapshots;
    settings.retention = drawn.retention;
    settings.archive_bytes = drawn.archive_bytes;
    settings.flush_bytes = drawn.flush_bytes;
    settings.kept_rows_max = drawn.kept_rows_max;
    settings.thresholds = drawn.thresholds;
}
