//! What dkv does with each flag of etcd. The table also decides for `ETCD_*` variables and for keys of the file.
//!
//! A test compares it with `etcd --help`, `dkv serve --help` and `docs/reference/etcd-flags.md`.

use self::Treatment::{Ignored, OnlyAtRestart, Refused, Works};

/// etcd 3.6 dropped this prefix from many flags. Both spellings name the same flag.
pub(super) const EXPERIMENTAL: &str = "experimental-";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    /// `dkv serve` has the flag.
    Works,
    /// The member logs the reason once, and starts. No flag about security belongs here.
    Ignored(&'static str),
    /// Ignored at a restart, as in etcd. A new member does not start, because it would create a cluster of its own.
    OnlyAtRestart { advice: &'static str },
    /// The member does not start, unless the value is empty or asks for what dkv does anyway.
    Refused { unless: Option<&'static str>, advice: &'static str },
}

/// The names of flags, separated by spaces, and their treatment.
pub(super) const FLAGS: &[(&str, Treatment)] = &[
    (
        "name data-dir wal-dir config-file snapshot-count heartbeat-interval election-timeout quota-backend-bytes",
        Works,
    ),
    (
        "listen-peer-urls listen-client-urls listen-client-http-urls listen-metrics-urls advertise-client-urls \
         initial-advertise-peer-urls",
        Works,
    ),
    ("initial-cluster initial-cluster-state initial-cluster-token force-new-cluster", Works),
    (
        "max-txn-ops max-request-bytes max-concurrent-streams grpc-keepalive-interval grpc-keepalive-timeout",
        Works,
    ),
    ("auto-compaction-mode auto-compaction-retention experimental-watch-progress-notify-interval", Works),
    (
        "cert-file key-file trusted-ca-file client-cert-auth client-cert-file client-key-file client-crl-file \
         client-cert-allowed-hostname auto-tls",
        Works,
    ),
    (
        "peer-cert-file peer-key-file peer-trusted-ca-file peer-client-cert-auth peer-client-cert-file \
         peer-client-key-file peer-crl-file peer-cert-allowed-cn peer-cert-allowed-hostname peer-auto-tls",
        Works,
    ),
    ("self-signed-cert-validity cipher-suites tls-min-version tls-max-version", Works),
    ("auth-token auth-token-ttl enable-grpc-gateway cors host-whitelist", Works),
    (
        "experimental-initial-corrupt-check experimental-corrupt-check-time \
         experimental-compact-hash-check-enabled experimental-compact-hash-check-time feature-gates",
        Works,
    ),
    ("log-level log-format log-outputs logger experimental-warning-unary-request-duration", Works),
    (
        "max-snapshots max-wals",
        Ignored("dkv deletes snapshots and log segments when it no longer needs them"),
    ),
    (
        "experimental-snapshot-catchup-entries",
        Ignored("dkv decides how many entries it keeps for slow followers"),
    ),
    (
        "experimental-backend-bbolt-freelist-type backend-batch-interval backend-batch-limit \
         experimental-txn-mode-write-with-shared-buffer experimental-bootstrap-defrag-threshold-megabytes \
         experimental-stop-grpc-service-on-defrag experimental-memory-mlock",
        Ignored("it tunes bbolt, which dkv does not use"),
    ),
    (
        "experimental-compaction-batch-limit experimental-compaction-sleep-interval",
        Ignored("dkv paces compaction by itself"),
    ),
    ("unsafe-no-fsync", Ignored("dkv always syncs its log")),
    ("pre-vote", Ignored("pre-vote is always on")),
    ("strict-reconfig-check", Ignored("dkv always checks membership changes")),
    ("experimental-max-learners", Ignored("the number of learners is not configurable")),
    (
        "initial-election-tick-advance raft-read-timeout raft-write-timeout",
        Ignored("only --heartbeat-interval and --election-timeout set the timing between members"),
    ),
    ("grpc-keepalive-min-time", Ignored("dkv answers pings at any interval")),
    (
        "socket-reuse-port socket-reuse-address",
        Ignored("dkv always sets SO_REUSEADDR, and never shares a port"),
    ),
    (
        "experimental-enable-lease-checkpoint experimental-enable-lease-checkpoint-persist",
        Ignored("the treatment of leases after a leader change is not configurable"),
    ),
    (
        "experimental-downgrade-check-time",
        Ignored("dkv has no downgrades; --max-level keeps a rollback possible"),
    ),
    (
        "experimental-set-member-localaddr",
        Ignored("the system chooses the source address of peer connections"),
    ),
    ("metrics", Ignored("dkv always exports all its metrics")),
    ("disable-log-sampling", Ignored("dkv does not sample its log")),
    ("debug log-package-levels log-output", Ignored("use --log-level and --log-outputs")),
    (
        "enable-log-rotation log-rotation-config-json",
        Ignored("dkv does not rotate log files; use journald, or logrotate with copytruncate"),
    ),
    (
        "experimental-warning-apply-duration",
        Ignored("use --warning-unary-request-duration to find slow requests"),
    ),
    (
        "experimental-enable-distributed-tracing experimental-distributed-tracing-address \
         experimental-distributed-tracing-service-name experimental-distributed-tracing-instance-id \
         experimental-distributed-tracing-sampling-rate",
        Works,
    ),
    ("enable-pprof", Ignored("dkv exports no profiles")),
    (
        "v2-deprecation proxy-failure-wait proxy-refresh-interval proxy-dial-timeout proxy-write-timeout \
         proxy-read-timeout",
        Ignored("dkv has no v2 API and no v2 proxy"),
    ),
    ("enable-v2 experimental-enable-v2v3", Ignored("dkv has no v2 API, so clients must use v3")),
    (
        "cluster-active-size cluster-remove-delay cluster-sync-interval max-result-buffer max-retry-attempts \
         peer-heartbeat-interval peer-election-timeout retry-interval force snapshot v vv",
        Ignored("etcd ignores it too"),
    ),
    (
        "discovery-fallback discovery-proxy discovery-srv-name discovery-dial-timeout discovery-request-timeout \
         discovery-keepalive-time discovery-keepalive-timeout discovery-cert discovery-key discovery-cacert \
         discovery-user discovery-password discovery-insecure-transport discovery-insecure-skip-tls-verify",
        Ignored("dkv uses no discovery service"),
    ),
    (
        "discovery discovery-srv discovery-token discovery-endpoints",
        OnlyAtRestart { advice: "list the members in --initial-cluster, or use --join" },
    ),
    (
        "proxy",
        Refused { unless: Some("off"), advice: "connect the clients to the members, or use a TCP proxy" },
    ),
    (
        "bcrypt-cost",
        Refused { unless: Some("10"), advice: "dkv hashes passwords with argon2, at a fixed cost" },
    ),
    (
        "experimental-peer-skip-client-san-verification",
        Refused {
            unless: Some("true"),
            advice: "dkv does not compare a peer's certificate with its source address; use \
                     --peer-cert-allowed-hostname",
        },
    ),
    ("client-cert-allowed-cn", Refused { unless: None, advice: "use --client-cert-allowed-hostname" }),
    (
        "ca-file peer-ca-file",
        Refused { unless: None, advice: "use --trusted-ca-file and --peer-trusted-ca-file" },
    ),
];

/// The feature gates of etcd 3.6 and 3.7, and the flag that each one stands for.
pub(super) const GATES: &[(&str, &str)] = &[
    ("InitialCorruptCheck", "initial-corrupt-check"),
    ("CompactHashCheck", "compact-hash-check-enabled"),
    ("LeaseCheckpoint", "enable-lease-checkpoint"),
    ("LeaseCheckpointPersist", "enable-lease-checkpoint-persist"),
    ("SetMemberLocalAddr", "set-member-localaddr"),
    ("StopGRPCServiceOnDefrag", "stop-grpc-service-on-defrag"),
    ("TxnModeWriteWithSharedBuffer", "txn-mode-write-with-shared-buffer"),
];

/// A flag's name without [`EXPERIMENTAL`].
pub(super) fn stable(name: &str) -> &str {
    name.strip_prefix(EXPERIMENTAL).unwrap_or(name)
}

/// The treatment of a flag, if etcd has it.
pub(super) fn treatment(name: &str) -> Option<Treatment> {
    let has = |names: &str| names.split(' ').any(|known| known == name || stable(known) == name);
    FLAGS.iter().find(|(names, _)| has(names)).map(|(_, treatment)| *treatment)
}
