//! Writes the tables of `models/RESULTS.md`.
//!
//! The code, `counts.txt` and the saved counterexamples determine the rows of a table and their counts. The other cells
//! hold measurements and descriptions. The file is their only source, so they keep their text.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use dkv_models::auth::bugs::AuthBug;
use dkv_models::bugs::Bug;
use dkv_models::checker::trace::Trace;
use dkv_models::configurations::counts::{Pinned, grouped};
use dkv_models::configurations::{self, Set};
use dkv_models::engine::bugs::EngineBug;
use dkv_models::explorer::TRACES;
use dkv_models::geo::bugs::GeoBug;
use dkv_models::machine::bugs::MachineBug;
use dkv_models::shard::bugs::ShardBug;
use dkv_models::suite::auxiliary;
use dkv_models::takeover::bugs::TakeoverBug;

use super::scenarios;

pub(super) const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/RESULTS.md");

/// The command that brings the file up to date without running a model.
pub(super) const COMMAND: &str = "UPDATE_GOLDENS=1 cargo test -p dkv-models --bins results";

/// A cell without a value.
const EMPTY: &str = "–";

/// The cells of one row, by column header.
pub(super) type Cells = BTreeMap<&'static str, String>;

/// The runs of the direct model's configurations whose counts are about to be pinned.
#[derive(Default)]
pub(super) struct Runs {
    pub(super) counts: BTreeMap<&'static str, Pinned>,
    pub(super) measured: BTreeMap<&'static str, Cells>,
}

struct Row {
    name: &'static str,
    /// The cells that follow from the code. The table must have a column for each.
    derived: Cells,
    /// The cells from a new run. The table takes those for which it has a column.
    measured: Cells,
}

impl Row {
    fn new(name: &'static str, derived: Cells) -> Row {
        Row { name, derived, measured: Cells::new() }
    }

    fn with_counts(name: &'static str, counts: Pinned) -> Row {
        let states = ("distinct states", grouped(counts.0 as u64));
        let transitions = ("transitions", grouped(counts.1 as u64));
        Row::new(name, Cells::from([states, transitions]))
    }
}

/// The first table after `heading` whose first column has the header `key`.
struct Table {
    heading: &'static str,
    key: &'static str,
    rows: Vec<Row>,
}

impl Table {
    /// Returns the document with this table's rows in place of the old ones.
    fn write(&self, document: &str) -> Result<String, String> {
        let Table { heading, key, .. } = self;
        let missing = || format!("{PATH} has no table with a column `{key}` after `{heading}`");
        let mut lines: Vec<String> = document.lines().map(str::to_owned).collect();
        let section = lines.iter().position(|line| line == heading).ok_or_else(missing)?;
        let offset = lines[section..].iter().position(|line| line.starts_with(&format!("| {key} |")));
        let header = section + offset.ok_or_else(missing)?;

        // A line of dashes separates the header from the rows.
        let start = header + 2;
        let end = start + lines.iter().skip(start).take_while(|line| line.starts_with('|')).count();
        let columns = split(&lines[header]);
        let old_rows: Vec<Vec<&str>> = lines[start..end].iter().map(|line| split(line)).collect();

        let mut new_rows = Vec::new();
        for row in &self.rows {
            if let Some(column) = row.derived.keys().find(|column| !columns.contains(column)) {
                return Err(format!("{PATH} has no column `{column}` after `{heading}`"));
            }

            let name = format!("`{}`", row.name);
            let old = old_rows.iter().find(|cells| cells[0] == name);
            let mut cells = vec![name.as_str()];
            for (index, column) in columns.iter().enumerate().skip(1) {
                let new = row.derived.get(column).or(row.measured.get(column));
                let kept = old.and_then(|cells| cells.get(index).copied());
                cells.push(new.map(String::as_str).or(kept).unwrap_or(EMPTY));
            }
            new_rows.push(format!("| {} |", cells.join(" | ")));
        }

        lines.splice(start..end, new_rows);
        Ok(lines.join("\n") + "\n")
    }
}

fn split(row: &str) -> Vec<&str> {
    row.trim_matches('|').split('|').map(str::trim).collect()
}

/// Returns the document with every table up to date. The counts of `runs` take the place of the pinned ones.
pub(super) fn updated(mut document: String, runs: &Runs) -> Result<String, String> {
    let mut tables = vec![
        totals(runs),
        auxiliary_model("## Actor model", "actors"),
        auxiliary_model("### Whole servers", "servers"),
        auxiliary_model("## Abstract cluster", "abstract"),
        auxiliary_model("## Store", "store"),
    ];
    tables.extend(scenario_model::<MachineBug>("## State machine"));
    tables.extend(scenario_model::<EngineBug>("## Disk engines"));
    tables.extend(scenario_model::<ShardBug>("## Shards"));
    tables.extend(scenario_model::<GeoBug>("## Linked clusters"));
    tables.extend(scenario_model::<AuthBug>("## Authorization"));
    tables.extend(scenario_model::<TakeoverBug>("## Takeover from etcd"));
    tables.extend(direct_model(runs));
    tables.extend(injected_bugs("## Injected bugs")?);

    for table in tables {
        document = table.write(&document)?;
    }
    Ok(document)
}

fn totals(runs: &Runs) -> Table {
    let mut rows = Vec::new();
    for (command, set) in [("check --quick", Set::Quick), ("check", Set::Ci), ("check --deep", Set::Deep)] {
        let direct = configurations::of_set(set);
        let counts = direct.iter().filter_map(|known| runs.counts.get(known.name).copied().or(known.pinned));
        let others = auxiliary::ALL.iter().filter(|model| model.set <= set).map(|model| model.pinned);
        let states: Vec<u64> = counts.chain(others).map(|(states, _)| states as u64).collect();
        let cells = Cells::from([
            ("configurations", states.len().to_string()),
            ("distinct states", grouped(states.iter().sum())),
        ]);
        rows.push(Row::new(command, cells));
    }
    Table { heading: "## Totals", key: "`cargo model`", rows }
}

fn auxiliary_model(heading: &'static str, model: &str) -> Table {
    let configurations = auxiliary::ALL.iter().filter(|known| known.model() == model);
    let rows = configurations.map(|known| Row::with_counts(known.name, known.pinned)).collect();
    Table { heading, key: "name", rows }
}

/// The scenarios and the bugs of a model that has its own subcommand.
fn scenario_model<B: scenarios::Bug>(heading: &'static str) -> [Table; 2] {
    let scenarios = B::scenarios().map(|(name, _)| Row::with_counts(name, B::pinned(name))).collect();

    let mut bugs = Vec::new();
    for bug in B::ALL {
        let scenario = bug.scenario().map_or(EMPTY.to_owned(), |name| format!("`{name}`"));
        bugs.push(Row::new(bug.name(), Cells::from([("scenario", scenario)])));
    }
    [Table { heading, key: "scenario", rows: scenarios }, Table { heading, key: "bug", rows: bugs }]
}

fn direct_model(runs: &Runs) -> [Table; 3] {
    let mut ci = Table { heading: "### CI set", key: "name", rows: Vec::new() };
    let mut deep = Table { heading: "### Deep set", key: "name", rows: Vec::new() };
    let mut actions = Table { heading: "### Transitions by action", key: "name", rows: Vec::new() };
    for configuration in configurations::all() {
        let name = configuration.name;
        // Only an exhausted configuration has counts.
        let Some(counts) = runs.counts.get(name).copied().or(configuration.pinned) else { continue };
        let measured = runs.measured.get(name).cloned().unwrap_or_default();

        let mut row = Row { measured: measured.clone(), ..Row::with_counts(name, counts) };
        if configuration.set == Set::Deep {
            row.derived.insert("description", configuration.reason.to_owned());
            deep.rows.push(row);
        } else {
            ci.rows.push(row);
        }
        actions.rows.push(Row { name, derived: Cells::new(), measured });
    }
    [ci, deep, actions]
}

/// The totals and the rows of the consensus bugs that have a saved counterexample.
fn injected_bugs(heading: &'static str) -> Result<[Table; 2], String> {
    let mut rows = Vec::new();
    let mut traces = 0_usize;
    for bug in Bug::ALL {
        let trace = Path::new(TRACES).join(bug.name()).with_extension("trace");
        let scenario = trace.with_extension("scn");
        let mut cells = if trace.exists() {
            traces += 1;
            cells_of_trace(&trace)?
        } else if scenario.exists() {
            cells_of_scenario(&scenario)?
        } else {
            continue;
        };

        let seen_in = if bug.seen_in().is_empty() { EMPTY.to_owned() } else { bug.seen_in().join(", ") };
        cells.insert("seen in", seen_in);
        rows.push(Row::new(bug.name(), cells));
    }

    let totals = Cells::from([
        ("bugs", Bug::ALL.len().to_string()),
        ("found", rows.len().to_string()),
        ("by the quick set", traces.to_string()),
        ("by simulation", (rows.len() - traces).to_string()),
    ]);
    let totals = Table { heading, key: "`cargo model`", rows: vec![Row::new("bugs", totals)] };
    Ok([totals, Table { heading, key: "bug", rows }])
}

fn cells_of_trace(path: &Path) -> Result<Cells, String> {
    let trace: Trace = read(path)?.parse().map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(Cells::from([
        ("property", format!("`{}`", trace.property)),
        ("found by", format!("`{}`", trace.configuration.name)),
        ("steps", trace.actions.len().to_string()),
    ]))
}

/// A saved scenario is shortened, so it does not give the steps of the simulation run.
fn cells_of_scenario(path: &Path) -> Result<Cells, String> {
    let text = read(path)?;
    let words: Vec<&str> = text.split([' ', ':']).take(5).collect();
    let ["#", "Seed", seed, "violates", property] = words[..] else {
        return Err(format!("{} does not begin with `# Seed N violates PROPERTY`", path.display()));
    };
    Ok(Cells::from([("property", format!("`{property}`")), ("found by", format!("simulation, seed {seed}"))]))
}

pub(super) fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::env;

    use super::*;

    const DOCUMENT: &str = "\
        # A\n\n| name | depth |\n|---|---|\n| `one` | 1 |\n\n\
        # B\n\n| name | why | states | depth |\n|---|---|---|---|\n\
        | `one` | first | 7 | 3 |\n| `gone` | `one` again | 8 | 4 |\n\nText.\n";

    #[test]
    fn the_file_is_up_to_date() {
        let old = read(Path::new(PATH)).expect("the file is readable");
        let new = updated(old.clone(), &Runs::default()).expect("the file has every table");
        if env::var_os("UPDATE_GOLDENS").is_some() {
            fs::write(PATH, &new).expect("the file is writable");
            return;
        }

        let difference = old.lines().zip(new.lines()).find(|(old, new)| old != new);
        assert!(old == new, "RESULTS.md is stale: run `{COMMAND}`. The first change is {difference:#?}");
    }

    #[test]
    fn a_new_count_changes_its_row_and_the_totals() {
        let file = read(Path::new(PATH)).expect("the file is readable");
        let old = updated(file.clone(), &Runs::default()).expect("the file has every table");
        let runs = Runs { counts: BTreeMap::from([("quick", (1, 1))]), ..Runs::default() };
        let new = updated(file, &runs).expect("the file has every table");

        let changed = old.lines().zip(new.lines()).filter(|(old, new)| old != new);
        let names: Vec<&str> = changed.map(|(old, _)| split(old)[0]).collect();
        assert_eq!(names, ["`check --quick`", "`check`", "`check --deep`", "`quick`"]);
    }

    #[test]
    fn a_table_gets_the_new_rows_and_keeps_its_other_cells() {
        let mut one = Row::new("one", Cells::from([("states", "9".to_owned())]));
        one.measured = Cells::from([("depth", "5".to_owned()), ("actions", "crash 1".to_owned())]);
        let two = Row::new("two", Cells::from([("states", "2".to_owned())]));
        let table = Table { heading: "# B", key: "name", rows: vec![one, two] };

        let expected = DOCUMENT.replace("first | 7 | 3", "first | 9 | 5");
        let expected = expected.replace("`gone` | `one` again | 8 | 4", "`two` | – | 2 | –");
        assert_eq!(table.write(DOCUMENT), Ok(expected));
    }

    #[test]
    fn a_missing_table_or_column_is_an_error() {
        let table = |heading, key| Table { heading, key, rows: vec![Row::with_counts("one", (1, 1))] };
        assert!(table("# C", "name").write(DOCUMENT).is_err_and(|error| error.contains("no table")));
        assert!(table("# B", "bug").write(DOCUMENT).is_err_and(|error| error.contains("no table")));
        assert!(table("# B", "name").write(DOCUMENT).is_err_and(|error| error.contains("no column")));
    }
}
