//! `tests/reach/mutants`: draws the sample, keeps the results of earlier runs, and prints the report.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::num::NonZeroUsize;
use std::path::Path;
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
    let Options { seed, count, jobs, only_survivors, only_list, ids } = parse(arguments).ok_or(USAGE)?;
    let file = |name: &str| place.join("mutants").join(name);
    fs::create_dir_all(file(""))?;
    let log = File::options().create(true).append(true).open(file("results"))?;
    if !only_list {
        log.try_lock().map_err(|_| format!("another run is using {}", place.display()))?;
    }
    let tree = file("tree");
    let program = file("checkers");
    let digest = if only_list { String::new() } else { schemata::copy_tree(&tree)? };
    let sources = source::read_all(if only_list { Path::new(".") } else { &tree })?;
    let all: Vec<_> = sources.iter().flat_map(operators::find).collect();
    if only_list {
        let listing: String = all.iter().map(|mutant| format!("{mutant}\n")).collect();
        // The reader of a pipe may stop early.
        _ = std::io::stdout().write_all(listing.as_bytes());
        return Ok(true);
    }
    let harmless = read_harmless(&all)?;
    let named = |id: &str| all.iter().find(|it| it.id == id).ok_or(format!("no mutant has the id {id}"));

    // Each mutant has its own rank, so an edit of the source changes little of a seed's sample.
    let mut candidates: Vec<_> = all.iter().collect();
    candidates.sort_by_cached_key(|mutant| hash(format!("{seed} {}", mutant.id).as_bytes()));
    let (request, count) = if ids.is_empty() {
        (format!("{seed} {count}"), count)
    } else {
        candidates = ids.iter().map(|id| named(id)).collect::<Result<_, _>>()?;
        candidates.sort_by_key(|mutant| &mutant.id);
        candidates.dedup_by_key(|mutant| &mutant.id);
        ("named".to_owned(), candidates.len())
    };

    // This file describes the program: the digest, the request, and the ids in the order of their switches.
    let description = fs::read_to_string(file("built")).unwrap_or_default();
    let built = match description.lines().collect::<Vec<_>>().as_slice() {
        [code, built_for, built @ ..]
            if *code == digest
                && if ids.is_empty() {
                    *built_for == request
                } else {
                    ids.iter().all(|id| built.contains(&&**id))
                } =>
        {
            built.iter().map(|id| named(id)).collect::<Result<_, _>>()?
        }
        _ => {
            fs::write(file("built"), "")?;
            if file("baseline").exists() {
                fs::remove_dir_all(file("baseline"))?;
            }
            let builder = Builder { tree: &tree, target: place.join("build"), sources: &sources };
            let built = builder.build(&candidates, count, &program)?;
            let ids: String = built.iter().map(|mutant| format!("{}\n", mutant.id)).collect();
            fs::write(file("built"), format!("{digest}\n{request}\n{ids}"))?;
            built
        }
    };
    let sample: Vec<_> =
        built.iter().enumerate().filter(|(_, it)| ids.is_empty() || ids.contains(&it.id)).collect();

    let results = read_results(&file("results"))?;
    let is_settled = |id: &String| {
        results.get(id).is_some_and(|(code, result)| {
            (*code == digest && ids.is_empty()) || (only_survivors && FOUND.contains(&verdict(result).0))
        })
    };
    let pending = sample.iter().filter(|(_, it)| !is_settled(&it.id));
    let pending: Vec<_> =
        pending.map(|(number, it)| (*number, &it.id, it.source.module, it.to_string())).collect();
    if !pending.is_empty() {
        let checkers = trial::baseline(&program, &file("baseline"), jobs)?;
        let done = AtomicUsize::new(0);
        trial::in_parallel(&pending, jobs, |(number, id, module, description)| {
            let start = Instant::now();
            let result = trial::test(&program, &checkers, *number, module)?;
            let done = done.fetch_add(1, Ordering::Relaxed) + 1;
            let seconds = start.elapsed().as_secs();
            eprintln!("[{done}/{}] {} after {seconds} s: {description}", pending.len(), verdict(&result).0);
            Ok((&log).write_all(format!("{id} {digest} {result}\n").as_bytes())?)
        })?;
    }

    let results = read_results(&file("results"))?;
    let mut totals = BTreeMap::<&str, usize>::new();
    let mut missed = 0;
    for (_, mutant) in &sample {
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
    println!("{size} of {} mutants: {found} found, {harmless} harmless, {missed} missed", all.len());
    Ok(missed == 0)
}
