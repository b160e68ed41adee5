//! Runs the checkers without a mutant, and then against each mutant, in processes with bounded CPU time and memory.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::{fs, thread};

use crate::Result;

const MEMORY_KIB: u64 = 6 << 20;
/// The CPU time of a checker without a mutant.
const BASELINE_SECONDS: f64 = 1800.0;
/// A checker that aims at a mutant's module runs before another one, unless it takes this many times as long.
const PREFERENCE: f64 = 10.0;

const SIGABRT: i32 = 6;
const SIGSEGV: i32 = 11;
const SIGXCPU: i32 = 24;

/// The verdicts that detect a mutant. As in `tests/mutants/planted`, a changed count or a lost witness does not.
pub(crate) const FOUND: [&str; 3] = ["violated", "panic", "hang"];

/// A checker, and its run without a mutant.
pub(crate) struct Checker {
    name: String,
    modules: String,
    seconds: f64,
    output: String,
}

impl Checker {
    fn has_printed(&self, word: &str, number: usize) -> bool {
        let expected = format!("{word} {number}");
        self.output.lines().any(|line| line == expected)
    }
}

/// Calls `work` for each item on `jobs` threads. Returns the results in no particular order.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    jobs: usize,
    work: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let queue = Mutex::new(items.iter());
    let results = Mutex::new(Vec::new());
    let next = || queue.lock().expect("no thread panics").next();
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some(result) = next().map(&work) {
                    while result.is_err() && next().is_some() {}
                    results.lock().expect("no thread panics").push(result);
                }
            });
        }
    });
    results.into_inner().expect("no thread panics").into_iter().collect()
}

/// Returns the output of a checker. A search stops after `seconds` of CPU time. A process that takes twice as long hangs.
fn run(program: &Path, name: &str, mutant: Option<usize>, seconds: f64) -> Result<String> {
    let limits = format!("ulimit -c 0 && ulimit -v {MEMORY_KIB} && ulimit -S -t {:.0}", 2.0 * seconds);
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{limits} && exec \"$@\""), "sh"]).arg(program);
    command.args([name, &seconds.to_string()]).env_remove("DKV_MUTANT");
    let output = command.envs(mutant.map(|number| ("DKV_MUTANT", number.to_string()))).output()?;
    let errors = String::from_utf8_lossy(&output.stderr).replace('\n', " ");
    Ok(match (output.status.code(), output.status.signal()) {
        (Some(0 | 1), _) if !output.stdout.is_empty() => String::from_utf8(output.stdout)?,
        (_, Some(SIGXCPU)) => format!("hang 0 more than {:.0} s of CPU time", 2.0 * seconds),
        (_, Some(SIGABRT)) if errors.contains("memory allocation") => "hang 0 out of memory".to_owned(),
        (_, Some(SIGABRT | SIGSEGV)) => format!("panic 0 {errors}"),
        _ => return Err(format!("{name} ended with {}: {errors}", output.status).into()),
    })
}

/// The verdict, the seconds and the detail in a checker's output.
fn last_line(output: &str) -> [&str; 3] {
    let mut words = output.lines().last().unwrap_or_default().splitn(3, ' ');
    [(); 3].map(|()| words.next().unwrap_or_default())
}

/// Runs each checker without a mutant, unless `folder` has its output.
pub(crate) fn baseline(program: &Path, folder: &Path, jobs: usize) -> Result<Vec<Checker>> {
    fs::create_dir_all(folder)?;
    let listing = String::from_utf8(Command::new(program).output()?.stdout)?;
    let list: Vec<_> = listing.lines().filter_map(|line| line.split_once(' ')).collect();
    if list.is_empty() {
        return Err("DKV_CHECKERS matches no checker".into());
    }
    in_parallel(&list, jobs, |&(name, modules)| {
        let file = folder.join(name);
        let saved = fs::read_to_string(&file).ok().filter(|output| last_line(output)[0] == "passed");
        let is_saved = saved.is_some();
        let output = saved.map_or_else(|| run(program, name, None, BASELINE_SECONDS), Ok)?;
        let [verdict, seconds, detail] = last_line(&output);
        if verdict != "passed" {
            return Err(format!("{name} fails without a mutant: {verdict}: {detail}").into());
        }
        if !is_saved {
            eprintln!("{name:<36} passed {seconds} s without a mutant");
            fs::write(file, &output)?;
        }
        Ok(Checker { name: name.to_owned(), modules: modules.to_owned(), seconds: seconds.parse()?, output })
    })
}

/// Runs the checkers against a mutant until one detects it. Returns the verdict and its detail.
pub(crate) fn test(program: &Path, checkers: &[Checker], number: usize, module: &str) -> Result<String> {
    // The checkers are deterministic, so the others would repeat their run without a mutant.
    let mut affected: Vec<_> = checkers.iter().filter(|it| it.has_printed("differs", number)).collect();
    if affected.is_empty() {
        let is_reached = checkers.iter().any(|it| it.has_printed("reached", number));
        let verdict =
            if is_reached { "survived it never changes the value" } else { "unreached no checker runs it" };
        return Ok(verdict.to_owned());
    }
    let cost = |it: &Checker| {
        let is_aimed = it.modules.split(' ').any(|aim| aim == module);
        (it.seconds + 0.01) * if is_aimed { 1.0 } else { PREFERENCE }
    };
    affected.sort_by(|a, b| cost(a).total_cmp(&cost(b)));
    let mut result = format!("survived {} checkers run it and pass", affected.len());
    for Checker { name, seconds, .. } in affected {
        let output = run(program, name, Some(number), 3.0 + 3.0 * seconds)?;
        let [verdict, _, detail] = last_line(&output);
        let line = format!("{verdict} {name}: {detail:.200}");
        if FOUND.contains(&verdict) {
            return Ok(line);
        }
        if verdict == "witness" || (verdict == "count" && result.starts_with("survived")) {
            result = line;
        }
    }
    Ok(result)
}
