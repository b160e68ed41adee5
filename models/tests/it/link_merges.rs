//! The pure replication between clusters, under operations that the simulation leaves out: restores and changing
//! topologies.

use dkv::cluster::random::Random;
use dkv::codec::{from_bytes, to_bytes};
use dkv::geo::{Command, LINKS_MAX, PREFIX_BYTES_MAX, Peer, Refusal, Reply};
use dkv::machine::{Level, Sizes, Table, Tables};
use dkv::sim::links::{PREFIX, Region, Run, SmallBatches, Writes, check_convergence, unlink, write};

struct Regions {
    all: [Region; 3],
    writes: Writes,
    random: Random,
    seed: u64,
}

impl Regions {
    fn new(seed: u64) -> Regions {
        Regions::at_level(Level::HISTORY, seed)
    }

    fn at_level(level: Level, seed: u64) -> Regions {
        let mut sizes = Sizes::PRODUCTION;
        sizes.keys_per_step = 2;
        sizes.replaced_bytes_per_merge = 4;
        Regions {
            all: [(); 3].map(|()| Region::at_level(level, sizes)),
            writes: Writes::new(),
            random: Random::new(seed),
            seed,
        }
    }

    fn execute(&mut self, at: usize, command: &Command) -> Option<Reply> {
        let reply = self.all[at].execute::<SmallBatches>(command, &mut self.writes);
        let checked = self.all[at].check(&self.writes, false).and(reply);
        checked.unwrap_or_else(|anomaly| panic!("seed {}, region {at}: {anomaly:?}", self.seed))
    }

    fn link(&mut self, a: usize, b: usize) {
        for at in [a, b] {
            let identify = Command::Identify(self.random.next_u64());
            self.execute(at, &identify);
        }
        self.execute(a, &self.all[b].link(b));
        self.execute(b, &self.all[a].link(a));
    }

    /// Merges one batch, or tidies if both are the same region. Returns whether there was work.
    fn work(&mut self, from: usize, to: usize) -> bool {
        let command = if from == to {
            self.all[to].state().is_tidy_due::<SmallBatches>().then(|| Command::Tidy(self.random.next_u64()))
        } else {
            let batch = self.all[to].news::<SmallBatches>(&self.all[from]);
            batch.map(|batch| Command::Merge(from_bytes(&to_bytes(&batch)).expect("a batch decodes")))
        };
        command.map(|command| self.execute(to, &command)).is_some()
    }

    fn settle(&mut self) {
        let ends = (0..200).any(|_| (0..9).filter(|pair| self.work(pair / 3, pair % 3)).count() == 0);
        assert!(ends, "seed {}: the merges never end", self.seed);
    }
}

#[test]
fn regions_converge_after_restores_and_changes_of_links() {
    for seed in 0..150 {
        let mut regions = Regions::new(seed);
        regions.link(0, 1);
        let mut backups = regions.all.clone();
        for step in 0..300 {
            let [a, b] = [(); 2].map(|()| regions.random.below(3) as usize);
            let key = format!("/{}", regions.random.below(5));
            let clock = regions.random.below(1 << 40);
            match regions.random.below(100) {
                0..8 => drop(regions.execute(a, &write(&key, Some(&step.to_string()), clock))),
                8..16 => drop(regions.execute(a, &write(&key, None, clock))),
                16..22 if a != b => regions.link(a, b),
                22..25 => drop(regions.execute(a, &unlink(b))),
                25..28 => backups[a] = regions.all[a].clone(),
                29..33 => regions.all[a].restart(),
                28 => regions.all[a] = backups[b].restored(),
                _ => _ = regions.work(a, b),
            }
            for command in regions.all[a].revisits::<SmallBatches>() {
                regions.execute(a, &command);
            }
        }
        regions.link(0, 1);
        regions.link(1, 2);
        regions.settle();
        assert_eq!(check_convergence(&regions.all.each_ref(), &regions.writes, false), Ok(()), "seed {seed}");
    }
}

/// Any cluster may start from any copy or backup that was ever made of it, while links come and go.
#[test]
fn regions_with_epochs_lose_no_write_to_old_copies() {
    for seed in 0..150 {
        let mut regions = Regions::at_level(Level::EPOCHS, seed);
        let mut copies = regions.all.clone().map(|region| vec![region]);
        regions.link(0, 1);
        for step in 0..300 {
            let [a, b] = [(); 2].map(|()| regions.random.below(3) as usize);
            let key = format!("/{}", regions.random.below(12));
            // The clocks jump back and forth, and never repeat a microsecond.
            let clock = regions.random.below(8) * 1000 + step + 1;
            let is_stamped = regions.all[a].state().space(PREFIX.as_bytes()).is_some();
            match regions.random.below(100) {
                0..10 => drop(regions.execute(a, &write(&key, Some(&step.to_string()), clock))),
                10..14 if is_stamped => drop(regions.execute(a, &write(&key, None, clock))),
                14..22 if a != b => regions.link(a, b),
                22..24 => drop(regions.execute(a, &unlink(b))),
                24..29 => copies[a].push(regions.all[a].clone()),
                29..32 => regions.all[a].restart(),
                32..36 => {
                    regions.all[a] = regions.random.pick(&copies[a]).clone();
                    regions.all[a].restart();
                }
                36 => regions.all[a] = regions.random.pick(&copies[b]).restored(),
                _ => _ = regions.work(a, b),
            }
        }
        regions.link(0, 1);
        regions.link(1, 2);
        regions.settle();
        assert_eq!(check_convergence(&regions.all.each_ref(), &regions.writes, false), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_cursor_behind_collected_tombstones_gets_a_merge_of_whole_states() {
    let mut regions = Regions::new(1);
    regions.link(0, 1);
    regions.link(0, 2);
    regions.execute(0, &write("/a", Some("1"), 5));
    regions.settle();
    regions.execute(0, &unlink(2));
    regions.execute(0, &write("/a", None, 6));
    regions.settle();
    assert_eq!((regions.all[0].state().spaces[0].tombstones, regions.all[2].values().len()), (0, 1));
    regions.link(0, 2);
    regions.settle();
    assert_eq!(
        (regions.all[2].state().spaces[0].links[0].state_merges, regions.all[2].values().len()),
        (2, 0)
    );
}

#[test]
fn a_tombstone_that_a_collection_had_to_keep_is_collected_later() {
    let mut regions = Regions::new(1);
    let tombstones = |regions: &Regions| regions.all.each_ref().map(|it| it.state().spaces[0].tombstones);
    regions.link(0, 1);
    regions.link(1, 2);
    (0..5).for_each(|key| drop(regions.execute(2, &write(&format!("/old{key}"), Some("1"), 4))));
    regions.settle();
    (0..5).for_each(|key| drop(regions.execute(0, &write(&format!("/{key}"), Some("1"), 5))));
    // The value comes in an incomplete batch, so no frontier but its writer's covers it.
    regions.work(0, 1);
    while regions.work(1, 2) {}
    regions.execute(2, &write("/0", None, 6));
    while regions.work(2, 1) | regions.work(1, 2) | regions.work(2, 2) {}
    assert_eq!(regions.all[2].revisits::<SmallBatches>(), [], "the tombstone is still needed");
    regions.settle();
    assert_eq!(tombstones(&regions), [0, 0, 1]);

    let values = regions.all[2].values();
    let commands = regions.all[2].revisits::<SmallBatches>();
    for command in commands.iter().chain(&commands) {
        assert_eq!(regions.execute(2, command), Some(Reply::Merged(Vec::new())));
    }
    regions.settle();
    assert_eq!(tombstones(&regions), [0; 3]);
    assert!(regions.all.iter().all(|region| region.values() == values));
}

#[test]
fn a_forgotten_prefix_keeps_its_keys_and_no_rows() {
    let mut regions = Regions::new(1);
    regions.link(0, 1);
    (0..5).for_each(|key| drop(regions.execute(0, &write(&format!("/{key}"), Some("1"), 5))));
    let forget = Command::Forget(PREFIX.into());
    assert_eq!(regions.execute(0, &forget), Some(Reply::Refused(Refusal::StillLinked)));
    regions.execute(0, &unlink(1));
    assert_eq!(regions.execute(0, &forget), Some(Reply::Done));
    regions.settle();
    let region = &regions.all[0];
    let rows =
        [Table::Stamps, Table::Feed].map(|table| region.machine().engine().rows(table, "".into()).count());
    assert_eq!((region.values().len(), rows, region.state().spaces.len()), (5, [0, 0], 0));
}

#[test]
fn a_refused_link_changes_nothing() {
    let mut regions = Regions::new(1);
    regions.link(0, 1);
    let link = |name: &str, id, prefix: &str| Command::Link {
        peer: Peer::new(name.to_owned(), id, Vec::new()),
        prefixes: vec!["x".into(), prefix.into()],
    };
    (1..LINKS_MAX as u64).for_each(|id| drop(regions.execute(0, &link(&id.to_string(), id, "/"))));
    let before = regions.all[0].state();
    for (command, refusal) in [
        (link("own", before.id, "/"), Refusal::Itself),
        (link("1", 99, "y"), Refusal::NameTaken("/".into())),
        (link("twin", 1, "/"), Refusal::LinkedAs("1".to_owned())),
        (link("1", 1, "/a"), Refusal::Overlaps("/".into())),
        (link("1", 1, &"y".repeat(PREFIX_BYTES_MAX + 1)), Refusal::TooLarge),
        (link("ninth", 99, "/"), Refusal::TooLarge),
    ] {
        assert_eq!(regions.execute(0, &command), Some(Reply::Refused(refusal)));
        assert_eq!(regions.all[0].state(), before);
    }
}

#[test]
#[ignore = "gate"]
fn the_simulation_is_deterministic_and_reaches_its_situations() {
    let reports: Vec<_> = (0..4).map(|seed| Run::new(seed, false).run()).collect();
    reports.iter().for_each(|report| assert_eq!(report.violations, []));
    assert_eq!(reports[3], Run::new(3, false).run());
    for name in ["cuts_of_regions", "conflicts", "collected_tombstones", "refused_commands", "unlinks"] {
        assert!(reports.iter().any(|report| report.counts.get(name) > Some(&0)), "no seed has {name}");
    }
}

#[test]
fn below_level_4_a_cluster_on_an_old_copy_is_refused_until_it_forgets_its_stamps() {
    let mut regions = Regions::new(1);
    regions.link(0, 1);
    regions.settle();
    let copy = regions.all[0].clone();
    regions.execute(0, &write("/lost", Some("1"), 100));
    regions.settle();
    let [_, other, _] = regions.all.clone();
    // The checks of `Regions` do not hold for a cluster that has lost writes.
    let execute = |region: &mut Region, command: &Command| {
        region.execute::<SmallBatches>(command, &mut Writes::new()).ok().flatten()
    };
    let mut old = copy;
    let mut other = other;
    old.restart();
    ["/x", "/y"].into_iter().for_each(|key| drop(execute(&mut old, &write(key, Some("2"), 200))));
    let merge = |target: &mut Region, source: &Region| {
        target.news::<SmallBatches>(source).and_then(|batch| execute(target, &Command::Merge(batch)))
    };
    assert_eq!(merge(&mut other, &old), Some(Reply::Refused(Refusal::RolledBack)));
    assert_eq!(merge(&mut old, &other), Some(Reply::Refused(Refusal::RolledBack)));
    for command in
        [unlink(1), Command::Forget(PREFIX.into()), Command::Tidy(0), other.link(1), Command::Tidy(0)]
    {
        execute(&mut old, &command);
    }
    (0..9).for_each(|_| drop((merge(&mut other, &old), merge(&mut old, &other))));
    assert_eq!((old.values().len(), old.values()), (3, other.values()));
}

#[test]
fn a_merge_replaces_a_bounded_amount_of_values() {
    let mut regions = Regions::new(1);
    regions.link(0, 1);
    for value in [Some("large"), None] {
        regions.settle();
        ["/a", "/b"].into_iter().for_each(|key| drop(regions.execute(0, &write(key, value, 5))));
    }
    let left = [(); 2].map(|()| regions.work(0, 1).then(|| regions.all[1].values().len()));
    assert_eq!(left, [Some(1), Some(0)]);
}

/// If a member that lags ended a feed that another member has begun, the target would skip a key.
#[test]
fn an_older_view_does_not_continue_a_feed() {
    let mut regions = Regions::new(1);
    regions.link(0, 1);
    regions.settle();
    ["/a", "/b", "/c"].into_iter().for_each(|key| drop(regions.execute(0, &write(key, Some("old"), 5))));
    let lagging = regions.all[0].clone();
    regions.execute(0, &write("/a", Some("new"), 6));
    assert!(regions.work(0, 1));
    assert_eq!(regions.all[1].values().len(), 2, "the first batch has the keys before the rewritten one");
    assert_eq!(regions.all[1].news::<SmallBatches>(&lagging), None);
    regions.settle();
    assert_eq!(regions.all[1].values(), regions.all[0].values());
}
