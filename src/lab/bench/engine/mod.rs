//! Experiments on the engines, without a server.
//!
//! [`lsm`] looks into fjall with the settings that a member uses. [`compare`] runs the same work on every engine. Each
//! result is a [`Figure`], which [`svg`](super::svg) can draw.
//!
//! The files were just written, so a read that misses an engine's cache usually finds the page cache of the operating
//! system. Only direct I/O is sure to reach the device.

mod compare;
mod lsm;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Serialize;
use tokio::task::spawn_blocking;

use super::dataset::Dataset;
use super::progress::Progress;
use super::scratch::Scratch;
use super::{Error, interrupted};

/// The size of each value.
const VALUE_BYTES: u32 = 1000;

/// The most disk space that an experiment takes, as a multiple of its data.
const SPACE_FACTOR: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Experiment {
    /// fjall: the latency of point reads as level 0 grows
    #[value(name = "level-0")]
    Level0,
    /// fjall: the hit rate of the block cache under a Zipf load
    Cache,
    /// fjall: the tables that Bloom filters skip for an absent key, and the time that this saves
    Bloom,
    /// fjall: the time of a flush against the number of live tables
    Flush,
    /// All engines side by side
    Engines,
}

/// Series of values over one axis.
#[derive(Serialize)]
pub(crate) struct Figure {
    /// Also the name of its plot.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    /// The sizes that it was measured at.
    pub(crate) conditions: String,
    pub(crate) x_label: &'static str,
    pub(crate) x: Axis,
    /// Empty if the name of each series has its own unit.
    pub(crate) y_label: &'static str,
    pub(crate) series: Vec<Series>,
}

#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Axis {
    Numbers(Vec<u64>),
    Names(Vec<String>),
}

/// One value for each point of the axis, unless it does not apply there.
#[derive(Serialize)]
pub(crate) struct Series {
    pub(crate) name: String,
    pub(crate) values: Vec<Option<f64>>,
}

impl Series {
    pub(super) fn new(
        name: impl Into<String>,
        values: impl IntoIterator<Item = impl Into<Option<f64>>>,
    ) -> Series {
        Series { name: name.into(), values: values.into_iter().map(Into::into).collect() }
    }
}

/// A value with at least three significant digits, or a dash.
pub(crate) fn rounded(value: Option<f64>) -> String {
    let Some(value) = value else { return "-".to_owned() };
    let decimals = [100.0, 10.0, 1.0].into_iter().filter(|limit| value < *limit).count();
    format!("{value:.decimals$}")
}

/// What all experiments share.
struct Lab {
    dataset: Dataset,
    scratch: Scratch,
    progress: Progress,
    is_stopping: Arc<AtomicBool>,
}

impl Lab {
    fn data_bytes(&self) -> u64 {
        self.dataset.keys * self.dataset.pair_bytes()
    }

    /// The cache of an experiment that does not vary it.
    fn cache_bytes(&self) -> u64 {
        self.data_bytes() / 4
    }

    fn conditions(&self, detail: &str) -> String {
        let keys = self.dataset.keys;
        let mib = self.data_bytes() as f64 / f64::from(1 << 20);
        format!("{keys} keys, values of {VALUE_BYTES} bytes, {mib:.1} MiB; {detail}")
    }

    /// Removes the store of the previous measurement, and returns the path for the next one.
    fn empty_directory(&self) -> Result<PathBuf, Error> {
        let path = self.scratch.path.join("store");
        if path.exists() {
            fs::remove_dir_all(&path).map_err(|error| self.scratch.failed(error))?;
        }
        Ok(path)
    }

    fn check_running(&self) -> Result<(), Error> {
        if self.is_stopping.load(Ordering::Relaxed) { Err(Error::Interrupted) } else { Ok(()) }
    }

    fn run(&self, experiment: Experiment) -> Result<Vec<Figure>, Error> {
        Ok(match experiment {
            Experiment::Level0 => vec![lsm::level_0(self)?],
            Experiment::Cache => vec![lsm::cache(self)?],
            Experiment::Bloom => lsm::bloom(self)?.into(),
            Experiment::Flush => vec![lsm::flush(self)?],
            Experiment::Engines => vec![compare::engines(self)?],
        })
    }
}

/// Runs experiments on `data_bytes` of keys and values, until they are done or the process is interrupted.
pub(crate) async fn run(
    experiments: Vec<Experiment>,
    data_bytes: u64,
    directory: Option<&Path>,
) -> Result<Vec<Figure>, Error> {
    let interrupted = interrupted()?;
    let is_stopping = Arc::new(AtomicBool::new(false));
    let lab = Lab {
        dataset: Dataset::new(data_bytes, VALUE_BYTES),
        scratch: Scratch::create(directory, SPACE_FACTOR * data_bytes)?,
        progress: Progress::new(),
        is_stopping: Arc::clone(&is_stopping),
    };
    tokio::spawn(async move {
        interrupted.await;
        is_stopping.store(true, Ordering::Relaxed);
    });
    let work = spawn_blocking(move || {
        let mut figures = Vec::new();
        for experiment in experiments {
            figures.extend(lab.run(experiment)?);
        }
        Ok(figures)
    });
    work.await.expect("an experiment does not panic")
}
