//! Builds the checkers once, from a copy of the source that contains all mutants of a sample.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::operators::{self, Mutant};
use crate::source::{self, Source};
use crate::{Result, hash};

/// The paths whose content can change a verdict.
const INPUTS: [&str; 5] = ["Cargo.", "src/", "models/", "tests/reach/checkers/", "tests/reach/src/"];

/// Copies the working tree without its ignored files. Returns a digest of the code and of the choice of checkers.
pub(crate) fn copy_tree(tree: &Path) -> Result<String> {
    let listing = Command::new("git").args(["ls-files", "-z", "-co", "--exclude-standard"]).output()?;
    if !listing.status.success() {
        return Err(String::from_utf8(listing.stderr)?.into());
    }
    let mut paths: Vec<_> = str::from_utf8(&listing.stdout)?.split('\0').collect();
    paths.sort_unstable();
    let mut inputs = env::var("DKV_CHECKERS").unwrap_or_default().into_bytes();
    if tree.exists() {
        fs::remove_dir_all(tree)?;
    }
    for path in paths.into_iter().filter(|path| Path::new(path).is_file()) {
        let content = fs::read(path)?;
        let copy = tree.join(path);
        fs::create_dir_all(copy.parent().unwrap_or(tree))?;
        fs::write(copy, &content)?;
        if INPUTS.iter().any(|input| path.starts_with(input)) && !path.ends_with(".md") {
            inputs.extend(content);
        }
    }
    Ok(format!("{:016x}", hash(&inputs)))
}

pub(crate) struct Builder<'a> {
    pub(crate) tree: &'a Path,
    pub(crate) target: PathBuf,
    pub(crate) sources: &'a [Source],
}

impl Builder<'_> {
    fn cargo(&self, command: &str, package: &str) -> Command {
        let mut cargo = Command::new(env::var_os("CARGO").unwrap_or("cargo".into()));
        cargo.args([command, "--locked", "--color", "never", "--package", package]);
        cargo.arg("--manifest-path").arg(self.tree.join("Cargo.toml")).arg("--target-dir").arg(&self.target);
        cargo
    }

    fn write(&self, mutants: &[&Mutant<'_>]) -> Result<()> {
        for source in self.sources {
            fs::write(self.tree.join(&source.path), operators::write_switches(source, mutants))?;
        }
        let root = self.tree.join("src/lib.rs");
        let text = source::read(&root)?;
        let original = text.split("\nmod switch;").next().unwrap_or_default();
        fs::write(root, format!("{original}\nmod switch;\nconst MUTANTS: usize = {};\n", mutants.len()))?;
        Ok(fs::write(self.tree.join("src/switch.rs"), include_str!("switch.rs"))?)
    }

    /// Removes the mutants that the compiler's errors point to, and returns whether there were no errors.
    fn check(&self, mutants: &mut Vec<&Mutant<'_>>) -> Result<bool> {
        eprintln!("checking that {} mutants compile", mutants.len());
        self.write(mutants)?;
        let output = self.cargo("check", "dkv-pure").args(["--message-format", "short"]).output()?;
        let messages = String::from_utf8(output.stderr)?;
        let mut blamed = Vec::new();
        for error in messages.lines().filter(|message| message.contains(": error")) {
            let mut place = error.split(':');
            let (Some(path), Some(Ok(line))) = (place.next(), place.next().map(str::parse)) else { continue };
            let in_function =
                |it: &&&Mutant<'_>| path.ends_with(&it.source.path) && it.function_lines.contains(&line);
            // A deleted assignment causes an error on a later line.
            let distance = |it: &&&Mutant<'_>| (!it.lines.contains(&line), it.lines.start().abs_diff(line));
            blamed.extend(mutants.iter().filter(in_function).min_by_key(distance).map(|it| it.id.clone()));
        }
        if !output.status.success() && blamed.is_empty() {
            return Err(format!("{messages}\nthe copy in {} does not compile", self.tree.display()).into());
        }
        for mutant in mutants.extract_if(.., |it| blamed.contains(&it.id)) {
            eprintln!("  does not compile: {mutant}");
        }
        Ok(output.status.success())
    }

    /// Builds `program` with the first `count` candidates that compile, and returns them.
    pub(crate) fn build<'m>(
        &self,
        candidates: &[&'m Mutant<'m>],
        count: usize,
        program: &Path,
    ) -> Result<Vec<&'m Mutant<'m>>> {
        let mut candidates = candidates.iter();
        let mut sample = Vec::new();
        loop {
            // Spare mutants usually save a round.
            if sample.len() < count {
                sample.extend(candidates.by_ref().take(count.saturating_add(count / 4 + 2) - sample.len()));
            }
            if self.check(&mut sample)? {
                break;
            }
        }
        sample.truncate(count);
        if sample.is_empty() {
            return Err("no mutant compiles".into());
        }
        eprintln!("building the checkers with {} mutants", sample.len());
        self.write(&sample)?;
        let output = self.cargo("build", "dkv-checkers").output()?;
        if !output.status.success() {
            return Err(String::from_utf8(output.stderr)?.into());
        }
        fs::copy(self.target.join("debug/dkv-checkers"), program)?;
        Ok(sample)
    }
}
