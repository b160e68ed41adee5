//! `dkv bench engine`: runs experiments on the engines, and prints or draws their results.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::ValueEnum;
use serde::Serialize;

use crate::cli::output::{json, print};
use crate::lab::bench::engine::{self, Axis, Experiment, Figure, rounded};
use crate::lab::bench::{Error, svg};
use crate::server::embed::config::engine::size;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Experiments to run [default: all]
    #[arg(value_name = "EXPERIMENT")]
    experiments: Vec<Experiment>,
    /// Size of the keys and values in each experiment, from 256KiB to 16GiB; the engine `memory` holds all of them
    #[arg(long, value_name = "SIZE", default_value = "128MiB", value_parser = data_size)]
    data_bytes: u64,
    /// Directory for temporary data, on a disk that honours fsync [default: dkv in the user's data directory]
    #[arg(long, alias = "data", value_name = "DIRECTORY")]
    directory: Option<PathBuf>,
    /// Also write each figure to NAME.svg in this directory
    #[arg(long, value_name = "DIRECTORY")]
    svg: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Output<'a> {
    figures: &'a [Figure],
}

fn data_size(text: &str) -> Result<u64, &'static str> {
    Some(size(text)?).filter(|bytes| (256 << 10..=16 << 30).contains(bytes)).ok_or("expected 256KiB to 16GiB")
}

pub(super) async fn run(arguments: &Arguments) -> Result<ExitCode, Error> {
    let Arguments { experiments, data_bytes, directory, svg, json } = arguments;
    create_directory(svg.as_deref())?;
    let experiments = if experiments.is_empty() { Experiment::value_variants() } else { experiments };
    let figures = &engine::run(experiments.to_vec(), *data_bytes, directory.as_deref()).await?;
    let output = if *json {
        json::line(&Output { figures })
    } else {
        figures.iter().map(table).collect::<Vec<_>>().join("\n")
    };
    let status = print(&output).err().unwrap_or(ExitCode::SUCCESS);
    write_plots(svg.as_deref(), figures).map(|()| status)
}

/// Creates the directory of `--svg`, so that a bad one fails before the benchmark.
pub(super) fn create_directory(directory: Option<&Path>) -> Result<(), Error> {
    let Some(path) = directory else { return Ok(()) };
    fs::create_dir_all(path).map_err(|source| Error::File { path: path.to_owned(), source })
}

pub(super) fn write_plots(directory: Option<&Path>, figures: &[Figure]) -> Result<(), Error> {
    let Some(directory) = directory else { return Ok(()) };
    figures.iter().try_for_each(|figure| {
        let path = directory.join(format!("{}.svg", figure.name));
        fs::write(&path, svg::draw(figure)).map_err(|source| Error::File { path, source })
    })
}

/// A table with a row for each series.
fn table(Figure { title, conditions, x_label, x, y_label, series, .. }: &Figure) -> String {
    let headings = match x {
        Axis::Numbers(numbers) => numbers.iter().map(u64::to_string).collect(),
        Axis::Names(names) => names.clone(),
    };
    let row = |name: &str, cells: Vec<String>| {
        let widths = headings.iter().map(|heading| heading.len().max(6) + 2);
        let cells: String = cells.iter().zip(widths).map(|(cell, width)| format!("{cell:>width$}")).collect();
        format!("  {name:<30}{cells}\n")
    };
    let separator = if y_label.is_empty() { "" } else { ": " };
    let mut text = format!("{title}{separator}{y_label}\n{conditions}\n{}", row(x_label, headings.clone()));
    for series in series {
        text += &row(&series.name, series.values.iter().copied().map(rounded).collect());
    }
    text
}
