//! Turns an lcov file into the report of `tests/reach/coverage`, and compares it with the floors.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Expr, ExprCall, ItemImpl, Signature};

use crate::Result;
use crate::source::{self, MODULES, Source};

const FLOORS: &str = "tests/reach/floors.txt";

/// Collects the lines that print, and those that reject malformed bytes.
#[derive(Default)]
struct LeftOut {
    lines: BTreeSet<usize>,
    is_in_decoder: bool,
}

impl LeftOut {
    fn add(&mut self, node: &impl Spanned) {
        self.lines.extend(node.span().start().line..=node.span().end().line);
    }
}

impl Visit<'_> for LeftOut {
    fn visit_item_impl(&mut self, item: &ItemImpl) {
        if source::is_printing(item) { self.add(item) } else { visit::visit_item_impl(self, item) }
    }

    fn visit_signature(&mut self, signature: &Signature) {
        let result = signature.output.span().source_text();
        self.is_in_decoder = result.is_some_and(|text| text.contains("DecodeError"));
    }

    fn visit_expr_call(&mut self, call: &ExprCall) {
        if self.is_in_decoder && matches!(&*call.func, Expr::Path(callee) if callee.path.is_ident("Err")) {
            self.add(call);
        }
        visit::visit_expr_call(self, call);
    }
}

#[derive(Clone, Copy, Default)]
struct Tally {
    ran: usize,
    lines: usize,
}

impl Tally {
    fn add(&mut self, has_run: bool) {
        self.ran += usize::from(has_run);
        self.lines += 1;
    }

    /// Rounds down to one decimal.
    fn percent(self) -> f64 {
        (1000 * self.ran / self.lines.max(1)) as f64 / 10.0
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>6} {:>6} {:>6.1}", self.ran, self.lines, self.percent())
    }
}

/// For each file, whether each of its executable lines ran.
fn parse(lcov: &str) -> Result<BTreeMap<PathBuf, BTreeMap<usize, bool>>> {
    let mut files = BTreeMap::<_, BTreeMap<_, _>>::new();
    let mut file = PathBuf::new();
    for record in lcov.lines() {
        if let Some(path) = record.strip_prefix("SF:") {
            file = fs::canonicalize(path).unwrap_or_default();
        } else if let Some((line, count)) = record.strip_prefix("DA:").and_then(|rest| rest.split_once(',')) {
            *files.entry(file.clone()).or_default().entry(line.parse()?).or_default() |= count != "0";
        }
    }
    Ok(files)
}

fn print_missed(source: &Source, missed: &[usize]) {
    let text: Vec<_> = source.text.lines().collect();
    for run in missed.chunk_by(|a, b| a + 1 == *b) {
        println!("{}:{}-{}", source.path, run[0], run[run.len() - 1]);
        run.iter().for_each(|line| println!("{line:>6}  {}", text[line - 1]));
    }
}

/// The row of the report that counts a module. One floor was measured over the lines of `storage` and `requests`.
fn row_of(module: &str) -> &str {
    match module {
        "storage" | "requests" => "storage+requests",
        other => other,
    }
}

/// Prints the report, and returns whether every module reaches its floor.
pub(crate) fn report(lcov: &Path, should_pin: bool) -> Result<bool> {
    let mut files = parse(&source::read(lcov)?)?;
    // The first tally leaves lines out, and the second does not.
    let mut tallies = BTreeMap::<&str, [Tally; 2]>::new();
    for source in source::read_all(Path::new("."))? {
        let mut left_out = LeftOut::default();
        left_out.visit_file(&source.syntax);
        let mut missed = Vec::new();
        for (line, has_run) in files.remove(&fs::canonicalize(&source.path)?).unwrap_or_default() {
            let counts = !left_out.lines.contains(&line);
            for row in [row_of(source.module), "total"] {
                let [counted, all] = tallies.entry(row).or_default();
                all.add(has_run);
                if counts {
                    counted.add(has_run);
                }
            }
            missed.extend((counts && !has_run).then_some(line));
        }
        print_missed(&source, &missed);
    }
    let tallies = |row| tallies.get(row).copied().unwrap_or_default();
    let mut rows = MODULES.map(row_of).to_vec();
    rows.dedup();
    rows.push("total");
    if should_pin {
        let floors: String =
            rows.iter().map(|&row| format!("{row} {:.1}\n", tallies(row)[0].percent())).collect();
        let head = "# The least line coverage in percent. `tests/reach/coverage --pin` writes this file.";
        fs::write(FLOORS, format!("{head}\n{floors}"))?;
    }
    let floors = source::read(Path::new(FLOORS))?;
    let mut holds = true;
    println!("\n{:>67}", "nothing left out");
    println!("module              ran  lines      %  floor       ran  lines      %");
    for row in rows {
        let floor = floors.lines().find_map(|line| line.strip_prefix(row)?.trim().parse::<f64>().ok());
        let floor = floor.ok_or_else(|| format!("{FLOORS} has no floor for {row}"))?;
        let [counted, all] = tallies(row);
        let is_below = counted.percent() < floor;
        println!(
            "{row:<16} {counted} {floor:>6.1}    {all}{}",
            if is_below { "  BELOW THE FLOOR" } else { "" }
        );
        holds &= !is_below;
    }
    Ok(holds)
}
