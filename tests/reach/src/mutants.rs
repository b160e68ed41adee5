//! `tests/reach/mutants`: draws the sample, keeps the results of earlier runs, and prints the report.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use crate::operators::{self, Mutant};
use crate::schemata::{self, Builder};
use crate::trial::{self, FOUND};
use crate::{Result, hash, source};

const USAGE: &str =
    "usage: tests/reach/mutants [--seed N] [--count N] [--jobs N] [--survivors] [--list] [ID...]";
const HARMLESS: &str = "tests/reach/harmless.txt";

#[derive(Default)]
struct Options {
    seed: u64,
    count: usize,
    jobs: usize,
    only_survivors: bool,
    only_list: bool,
    ids: Vec<String>,
}

fn parse(arguments: &[&str]) -> Option<Options> {
    let jobs = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let mut options = Options { count: 60, jobs, ..Options::default() };
    let mut arguments = arguments.iter();
    while let Some(&argument) = arguments.next() {
        match argument {
            "--seed" => options.seed = arguments.next()?.parse().ok()?,
            "--count" => options.count = arguments.next()?.parse::<NonZeroUsize>().ok()?.get(),
            "--jobs" => options.jobs = arguments.next()?.parse::<NonZeroUsize>().ok()?.get(),
            "--survivors" => options.only_survivors = true,
            "--list" => options.only_list = true,
            id if !id.starts_with('-') => options.ids.push(id.to_owned()),
            _ => return None,
        }
    }
    Some(options)
}

/// The reasons of the harmless mutants, by id.
fn read_harmless(all: &[Mutant<'_>]) -> Result<BTreeMap<String, String>> {
    let mut reasons = BTreeMap::new();
    let text = source::read(Path::new(HARMLESS))?;
    for line in text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty()) {
        let (id, reason) = line.trim().split_once(' ').ok_or(format!("{HARMLESS}: {line} has no reason"))?;
        if all.iter().all(|mutant| mutant.id != id) {
            eprintln!("warning: {HARMLESS} lists {id}, whose code has changed or is gone");
        }
        reasons.insert(id.to_owned(), reason.trim().to_owned());
    }
    Ok(reasons)
}

/// The latest result of each mutant, with the digest of the code that gave it.
fn read_results(path: &Path) -> Result<BTreeMap<String, (String, String)>> {
    let text = source::read(path)?;
    let records = text.lines().filter_map(|line| {
        let mut words = line.splitn(3, ' ').map(str::to_owned);
        Some((words.next()?, (words.next()?, words.next()?)))
    });
    Ok(records.collect())
}

fn verdict(result: &str) -> (&str, &str) {
    result.split_once(' ').unwrap_or((result, ""))
}

/// Returns whether every mutant of the sample is detected or harmless.
pub(crate) fn run(place: &Path, arguments: &[&str]) -> Result<bool> {
    let options = parse(arguments).ok_or(USAGE)?;
    let folder = place.join("mutants");
    fs::create_dir_all(&folder)?;
    let log = File::options().create(true).append(true).open(folder.join("results"))?;
    // A listing builds nothing, so it needs neither the lock nor a copy of the source.
    if options.only_list {
        list()?;
        return Ok(true);
    }
    log.try_lock().map_err(|_| format!("another run is using {}", place.display()))?;

    let tree = folder.join("tree");
    let digest = schemata::copy_tree(&tree)?;
    let sources = source::read_all(&tree)?;
    let all: Vec<_> = sources.iter().flat_map(operators::find).collect();
    let harmless = read_harmless(&all)?;
    let candidates = candidates(&all, &options)?;

    let run = Run { options, folder, digest, log };
    let built = match run.already_built(&all)? {
        Some(built) => built,
        None => {
            run.build(&Builder { tree: &tree, target: place.join("build"), sources: &sources }, &candidates)?
        }
    };
    // An earlier program may have more mutants than were named.
    let ids = &run.options.ids;
    let sample: Vec<_> =
        built.into_iter().enumerate().filter(|(_, it)| ids.is_empty() || ids.contains(&it.id)).collect();
    run.test(&sample)?;

    let results = read_results(&run.folder.join("results"))?;
    Ok(report(&sample, &results, &harmless, all.len()))
}

/// Prints every mutant of the source in the current directory.
fn list() -> Result<()> {
    let sources = source::read_all(Path::new("."))?;
    let listing: String =
        sources.iter().flat_map(operators::find).map(|mutant| format!("{mutant}\n")).collect();
    // The reader of a pipe may stop early.
    _ = std::io::stdout().write_all(listing.as_bytes());
    Ok(())
}

/// The mutants with these ids, in the same order.
fn named<'m>(all: &'m [Mutant<'m>], ids: &[impl AsRef<str>]) -> Result<Vec<&'m Mutant<'m>>> {
    let find = |id: &str| all.iter().find(|it| it.id == id).ok_or(format!("no mutant has the id {id}"));
    Ok(ids.iter().map(|id| find(id.as_ref())).collect::<Result<_, _>>()?)
}

/// The mutants that were named, or else all of them in the order of the seed.
fn candidates<'m>(all: &'m [Mutant<'m>], options: &Options) -> Result<Vec<&'m Mutant<'m>>> {
    let Options { seed, ids, .. } = options;
    if ids.is_empty() {
        // Each mutant has its own rank, so an edit of the source changes little of a seed's sample.
        let mut candidates: Vec<_> = all.iter().collect();
        candidates.sort_by_cached_key(|mutant| hash(format!("{seed} {}", mutant.id).as_bytes()));
        return Ok(candidates);
    }
    let mut candidates = named(all, ids)?;
    candidates.sort_by_key(|mutant| &mutant.id);
    candidates.dedup_by_key(|mutant| &mutant.id);
    Ok(candidates)
}

/// A mutant of the sample, after the number of its switch in the program.
type Numbered<'m> = (usize, &'m Mutant<'m>);

/// A run that holds the lock on its folder.
///
/// The file `built` describes the program `checkers`: the digest, the request, and the ids in the order of their
/// switches.
struct Run {
    options: Options,
    folder: PathBuf,
    /// The digest of the code that is mutated.
    digest: String,
    /// The file `results`, which is locked and open for appending.
    log: File,
}

impl Run {
    /// Describes the sample that was asked for.
    fn request(&self) -> String {
        let Options { seed, count, ids, .. } = &self.options;
        if ids.is_empty() { format!("{seed} {count}") } else { "named".to_owned() }
    }

    /// The mutants in the program of an earlier run, if this run can use that program.
    fn already_built<'m>(&self, all: &'m [Mutant<'m>]) -> Result<Option<Vec<&'m Mutant<'m>>>> {
        let description = fs::read_to_string(self.folder.join("built")).unwrap_or_default();
        let lines: Vec<_> = description.lines().collect();
        let [digest, request, built @ ..] = lines.as_slice() else { return Ok(None) };
        // Any program that has the named mutants will do.
        let ids = &self.options.ids;
        let has_sample = if ids.is_empty() {
            *request == self.request()
        } else {
            ids.iter().all(|id| built.contains(&id.as_str()))
        };
        if *digest != self.digest || !has_sample {
            return Ok(None);
        }
        named(all, built).map(Some)
    }

    /// Builds the program, and returns the mutants in it.
    fn build<'m>(&self, builder: &Builder<'_>, candidates: &[&'m Mutant<'m>]) -> Result<Vec<&'m Mutant<'m>>> {
        // If the build is interrupted, the old description and baseline must not pass for the new program's.
        let description = self.folder.join("built");
        fs::write(&description, "")?;
        let baseline = self.folder.join("baseline");
        if baseline.exists() {
            fs::remove_dir_all(baseline)?;
        }

        let count = if self.options.ids.is_empty() { self.options.count } else { candidates.len() };
        let built = builder.build(candidates, count, &self.folder.join("checkers"))?;
        let ids: String = built.iter().map(|mutant| format!("{}\n", mutant.id)).collect();
        fs::write(&description, format!("{}\n{}\n{ids}", self.digest, self.request()))?;
        Ok(built)
    }

    /// Tests the mutants of the sample that have no usable result, and appends their results to the log.
    fn test(&self, sample: &[Numbered<'_>]) -> Result<()> {
        let Run { options, folder, digest, log } = self;
        let results = read_results(&folder.join("results"))?;
        let is_settled = |id: &String| {
            let Some((code, result)) = results.get(id) else { return false };
            // A named mutant is tested again, even if the code is the same.
            let is_current = code == digest && options.ids.is_empty();
            let is_excluded = options.only_survivors && FOUND.contains(&verdict(result).0);
            is_current || is_excluded
        };
        let pending = sample.iter().filter(|(_, it)| !is_settled(&it.id));
        let pending: Vec<_> =
            pending.map(|(number, it)| (*number, &it.id, it.source.module, it.to_string())).collect();
        if pending.is_empty() {
            return Ok(());
        }

        let program = folder.join("checkers");
        let checkers = trial::baseline(&program, &folder.join("baseline"), options.jobs)?;
        let done = AtomicUsize::new(0);
        trial::in_parallel(&pending, options.jobs, |(number, id, module, description)| {
            let start = Instant::now();
            let result = trial::test(&program, &checkers, *number, module)?;
            let done = done.fetch_add(1, Ordering::Relaxed) + 1;
            let seconds = start.elapsed().as_secs();
            eprintln!("[{done}/{}] {} after {seconds} s: {description}", pending.len(), verdict(&result).0);
            let mut log = log;
            Ok(log.write_all(format!("{id} {digest} {result}\n").as_bytes())?)
        })?;
        Ok(())
    }
}

/// Prints the verdict on each mutant of the sample, and the totals. Returns whether none was missed.
fn report(
    sample: &[Numbered<'_>],
    results: &BTreeMap<String, (String, String)>,
    harmless: &BTreeMap<String, String>,
    all_count: usize,
) -> bool {
    let mut totals = BTreeMap::<&str, usize>::new();
    let mut missed = 0;
    for (_, mutant) in sample {
        let (verdict, detail) = verdict(&results[&mutant.id].1);
        println!("{mutant}\n    {verdict}: {detail}");
        *totals.entry(verdict).or_default() += 1;
        match (FOUND.contains(&verdict), harmless.get(&mutant.id)) {
            (true, None) => {}
            (true, Some(_)) => println!("    warning: {HARMLESS} lists this mutant"),
            (false, Some(reason)) => println!("    harmless: {reason}"),
            (false, None) => missed += 1,
        }
    }

    println!();
    for verdict in FOUND.into_iter().chain(["witness", "count", "survived", "unreached"]) {
        println!("{verdict:<10} {:>4}", totals.get(verdict).unwrap_or(&0));
    }
    let found: usize = FOUND.iter().filter_map(|verdict| totals.get(verdict)).sum();
    let size = sample.len();
    let harmless = sample.len() - found - missed;
    println!("{size} of {all_count} mutants: {found} found, {harmless} harmless, {missed} missed");
    missed == 0
}
