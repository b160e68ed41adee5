//! The kinds of fault, and the runs that each one suits.

use std::fmt;

/// A kind of fault. The comments are the help text of `--faults`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Kind {
    /// Kill a member and restart it
    Kill,
    /// Kill all members at once
    PowerCut,
    /// Pause a member with SIGSTOP
    Pause,
    /// Isolate a member in one direction or in both
    Isolate,
    /// Partition the members into two groups
    Split,
    /// Delay and reorder packets
    Slow,
    /// Drop and duplicate packets, and reset connections
    Lossy,
    /// Hold the packets of some links and deliver them later
    Hold,
    /// Kill, pause or isolate one leader after another
    HuntLeaders,
    /// Kill and restart members that have just voted, on a slow network
    RestlessVotes,
    /// Stop and restart each member in turn
    RollingRestart,
    /// Fill a member's disk
    FullDisk,
    /// Add a new member and remove another one
    ReplaceMember,
    /// Stop a member's log, apply, snapshot or flush thread, as a hung disk does
    Stall,
    /// Corrupt the snapshots that a lagging member needs
    DamageSnapshot,
    /// Keep members from writing and receiving snapshots
    BlockSnapshot,
    /// Swap the peer addresses of two members
    CrossAddresses,
    /// Kill a lagging member or its leader while it catches up; by default only with an engine on disk
    InterruptCopy,
    /// Kill every voter for good, one after another; needs --spares
    LoseVoters,
    /// Cut one direction of one link for longer than --dead-after; needs --spares
    CutLink,
    /// Take the links of a member down and up for longer than --dead-after; needs --spares
    Flap,
    /// Transfer the leadership, and sometimes isolate the old leader; by default only with --read-lease, --regions or --links
    Transfer,
    /// Cut a whole region off; needs --regions or --links
    CutRegion,
    /// Cut the link between two clusters; needs --links
    CutPair,
    /// Delete a member's replicas, or its whole disk and replace it at its address; needs --shards and three members
    Wipe,
    /// Make the log of every member slow
    SlowDisks,
    /// Limit the rate of all links, and send more than they carry; needs --peer-transport tcp
    ThinLinks,
    /// Send a burst of large writes to every member
    Burst,
    /// Let open connections swallow their bytes without closing; only if named; needs --peer-transport tcp
    BlackHole,
    /// Let the dials from or to a member fail; only if named
    OneWayDials,
    /// Drop the large packets of a member, and pass its small ones; only if named
    LargePackets,
    /// Give two followers uneven shares of the leader's link under large writes, and swap them; only if named
    UnevenShares,
    /// Isolate or stall one member or all for so long that their verdicts must show it; by default from one minute on
    LongOutage,
    /// Upgrade a member or roll it back. `--upgrade-from` selects this.
    #[value(skip)]
    SwitchRelease,
    /// Hit a store or the command while dkv copies etcd. `--takeover-from` selects this and the following ones.
    #[value(skip)]
    DisturbStart,
    /// Kill or pause members of etcd.
    #[value(skip)]
    DisturbEtcd,
    /// Abort the takeover and start it again.
    #[value(skip)]
    Abort,
    /// Compact revisions in etcd that dkv lacks.
    #[value(skip)]
    Outrun,
    /// Hit a store or the command during the switch, abort it, or give it too little time.
    #[value(skip)]
    DisturbFinish,
}

impl Kind {
    /// Whether this fault triggers a known bug of release 0.1.0 (`tests/bugs-found.md`).
    pub(super) fn breaks_first_release(self) -> bool {
        matches!(self, Kind::Stall | Kind::DamageSnapshot | Kind::BlockSnapshot | Kind::CrossAddresses)
    }

    /// Whether this fault makes the cluster slow, and requires it to serve meanwhile.
    pub(super) fn is_overload(self) -> bool {
        matches!(self, Kind::SlowDisks | Kind::ThinLinks | Kind::Burst)
    }

    /// Whether this fault lets some packets through, and requires a majority to commit meanwhile.
    pub(crate) fn is_partial_failure(self) -> bool {
        matches!(self, Kind::BlackHole | Kind::OneWayDials | Kind::LargePackets | Kind::UnevenShares)
    }

    /// Whether this fault cannot be injected between members that use QUIC.
    pub(crate) fn needs_tcp(self) -> bool {
        matches!(self, Kind::ThinLinks | Kind::BlackHole)
    }

    /// Whether this fault needs a cluster whose keys are all in one group.
    pub(crate) fn needs_one_group(self) -> bool {
        use Kind::{BlockSnapshot, DamageSnapshot, FullDisk, InterruptCopy, ReplaceMember};
        matches!(self, FullDisk | ReplaceMember | DamageSnapshot | BlockSnapshot | InterruptCopy)
            || self.is_overload()
    }

    /// Whether this fault can be injected into a cluster with spares, or into one without. With spares, a fault must not
    /// keep a living member silent for long, because the cluster would rightly evict it.
    pub(crate) fn suits(self, has_spares: bool) -> bool {
        match self {
            Kind::LoseVoters | Kind::CutLink | Kind::Flap => has_spares,
            Kind::Kill | Kind::PowerCut | Kind::Pause | Kind::Slow | Kind::Lossy | Kind::RollingRestart => {
                true
            }
            _ => !has_spares,
        }
    }

    /// Whether this fault can be injected during a takeover. The others take too long for its phases, or need a setup or a
    /// load of their own.
    pub(crate) fn suits_takeover(self) -> bool {
        use Kind::{Hold, Isolate, Kill, Lossy, Pause, PowerCut, RollingRestart, Slow, Split, Transfer};
        matches!(
            self,
            Kill | PowerCut | Pause | Isolate | Split | Slow | Lossy | Hold | RollingRestart | Transfer
        ) || self == Kind::LongOutage
    }

    /// Explains why this fault does not suit a run with or without `--regions` and `--links`.
    pub(crate) fn region_conflict(self, has_regions: bool, has_links: bool) -> Option<&'static str> {
        let is_unsuited_to_links = self.needs_one_group()
            || self.is_partial_failure()
            || matches!(self, Kind::Stall | Kind::CrossAddresses);
        match self {
            Kind::CutRegion if !has_regions && !has_links => Some("needs --regions or --links"),
            Kind::CutPair if !has_links => Some("needs --links"),
            Kind::ReplaceMember if has_regions => Some("cannot be used with --regions"),
            _ => (has_links && is_unsuited_to_links).then_some("cannot be used with --links"),
        }
    }

    /// The name on the command line.
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Kill => "kill",
            Kind::PowerCut => "power-cut",
            Kind::Pause => "pause",
            Kind::Isolate => "isolate",
            Kind::Split => "split",
            Kind::Slow => "slow",
            Kind::Lossy => "lossy",
            Kind::Hold => "hold",
            Kind::HuntLeaders => "hunt-leaders",
            Kind::RestlessVotes => "restless-votes",
            Kind::RollingRestart => "rolling-restart",
            Kind::FullDisk => "full-disk",
            Kind::ReplaceMember => "replace-member",
            Kind::Stall => "stall",
            Kind::DamageSnapshot => "damage-snapshot",
            Kind::BlockSnapshot => "block-snapshot",
            Kind::CrossAddresses => "cross-addresses",
            Kind::InterruptCopy => "interrupt-copy",
            Kind::LoseVoters => "lose-voters",
            Kind::CutLink => "cut-link",
            Kind::Flap => "flap",
            Kind::Transfer => "transfer",
            Kind::CutRegion => "cut-region",
            Kind::CutPair => "cut-pair",
            Kind::Wipe => "wipe",
            Kind::SlowDisks => "slow-disks",
            Kind::ThinLinks => "thin-links",
            Kind::Burst => "burst",
            Kind::BlackHole => "black-hole",
            Kind::OneWayDials => "one-way-dials",
            Kind::LargePackets => "large-packets",
            Kind::UnevenShares => "uneven-shares",
            Kind::LongOutage => "long-outage",
            Kind::SwitchRelease => "switch-release",
            Kind::DisturbStart => "disturb-start",
            Kind::DisturbEtcd => "disturb-etcd",
            Kind::Abort => "abort",
            Kind::Outrun => "outrun",
            Kind::DisturbFinish => "disturb-finish",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
