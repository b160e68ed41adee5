//! `dkv du`: shows the keys and bytes of a cluster or a backup by prefix.

use std::cmp::Reverse;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::limits::quota::{QuotaRow, quota_table};
use crate::cli::breakdown::{GroupingFlags, ask};
use crate::cli::cluster;
use crate::cli::output::escape;
use crate::cli::output::table::{size, table};
use crate::cli::request::{RequestOptions, TextOrBytes, run};
use crate::cli::snapshot_file::{EtcdOptions, SnapshotFile, progress};
use crate::core::machine::read_items;
use crate::server::client::{ClientError, Endpoints};
use crate::server::node::breakdown::Space;
use crate::server::proto::dkv::{SpaceRequest, SpaceResponse, SpaceRow};
use crate::server::proto::method;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(clap::Args, Debug)]
pub(super) struct Du {
    #[command(flatten)]
    grouping: GroupingFlags,
    /// Read this backup or etcd snapshot instead of a cluster; it may be an s3:// URL
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Existing directory for a download, or for the temporary store of an etcd snapshot [default: the current one]
    #[arg(long, value_name = "DIRECTORY", requires = "file")]
    scratch_dir: Option<PathBuf>,
    /// Order of the rows; total is the bytes of the keys and their history together
    #[arg(long, value_name = "FIGURE", default_value = "total")]
    sort: Order,
    /// Number of rows
    #[arg(long, value_name = "ROWS", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    limit: u16,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Order {
    Total,
    Bytes,
    History,
    Keys,
}

#[derive(Debug, thiserror::Error)]
enum DuError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("no member that answers has a current replica of data group {0}: see `dkv shard list`")]
    MissingGroup(u32),
}

#[derive(Serialize)]
struct DuJson<'a> {
    total: RowJson<'a>,
    prefixes: Vec<RowJson<'a>>,
    /// Whether there are more prefixes.
    more: bool,
    approximate: bool,
    quotas: Vec<QuotaRow>,
}

#[derive(Serialize)]
struct RowJson<'a> {
    prefix: TextOrBytes<'a>,
    keys: u64,
    bytes: u64,
    versions: u64,
    history_bytes: u64,
}

impl<'a> From<&'a SpaceRow> for RowJson<'a> {
    fn from(row: &'a SpaceRow) -> RowJson<'a> {
        let SpaceRow { keys, bytes, versions, history_bytes, .. } = *row;
        RowJson { prefix: TextOrBytes::of(&row.prefix), keys, bytes, versions, history_bytes }
    }
}

pub(super) fn du(du: &Du) -> ExitCode {
    let mut space = Space::new(du.grouping.grouping());
    // The download of a file has its own runtime.
    let read = du.file.as_deref().map(|file| add_file(&mut space, file, du.scratch_dir.as_deref()));
    run(async {
        match read {
            Some(read) => read?,
            None => du.add_cluster(&mut space).await?,
        }
        Ok::<_, DuError>(du.render(space.finish()))
    })
}

fn add_file(space: &mut Space, path: &Path, scratch_dir: Option<&Path>) -> Result<(), DuError> {
    let options = EtcdOptions::of_client(scratch_dir);
    let failed = |source| DuError::File { path: path.to_owned(), source };
    let (file, summary) = SnapshotFile::open(path, &options).map_err(failed)?;
    let added = match &file {
        SnapshotFile::Backup(file, frame) => {
            space.add_quotas(&summary.head).map_err(|error| failed(error.into()))?;
            frame.decode(file, &mut progress("adding up the keys"), |more| {
                read_items(more, |item| {
                    space.add_item(&item);
                    Ok(())
                })
            })
        }
        SnapshotFile::Etcd { .. } => space.add_store(&summary.head).map_err(io::Error::from),
    };
    added.map_err(failed)
}

impl Du {
    /// One member has all keys, unless the cluster is sharded.
    async fn add_cluster(&self, space: &mut Space) -> Result<(), DuError> {
        let given = &self.options.endpoints;
        let mut counted = Vec::new();
        let mut missing = self.add_member(given, space, &mut counted).await?;
        if !missing.is_empty() {
            for member in cluster::members(given).await? {
                match self.add_member(&given.only(&member.address), space, &mut counted).await {
                    Ok(rest) if rest.is_empty() => return Ok(()),
                    Ok(rest) => missing = rest,
                    Err(error) => crate::cli::output::warn(&error),
                }
            }
        }
        missing.first().map_or(Ok(()), |group| Err(DuError::MissingGroup(*group)))
    }

    /// Adds the groups that are not `counted` yet, and returns those that the member lacks.
    async fn add_member(
        &self,
        member: &Endpoints,
        space: &mut Space,
        counted: &mut Vec<u32>,
    ) -> Result<Vec<u32>, ClientError> {
        let request =
            SpaceRequest { grouping: Some(self.grouping.grouping()), skipped_groups: counted.clone() };
        let mut reported_at = Instant::now();
        let finish = |response: SpaceResponse| {
            if response.total.is_none() && reported_at.elapsed() >= PROGRESS_INTERVAL {
                reported_at = Instant::now();
                drop(writeln!(io::stderr(), "read {} keys and old versions", response.read));
            }
            response.total.is_some().then_some(response)
        };
        let response = ask(member, method::diagnostics::SPACE, request, Duration::ZERO, finish).await?;
        space.add_response(&response);
        counted.extend(response.counted_groups);
        Ok(response.missing_groups)
    }

    fn render(&self, response: SpaceResponse) -> Vec<u8> {
        let SpaceResponse { total, mut prefixes, is_approximate, quotas, .. } = response;
        let figure = |row: &SpaceRow| match self.sort {
            Order::Total => row.bytes + row.history_bytes,
            Order::Bytes => row.bytes,
            Order::History => row.history_bytes,
            Order::Keys => row.keys,
        };
        prefixes.sort_by(|a, b| (Reverse(figure(a)), &a.prefix).cmp(&(Reverse(figure(b)), &b.prefix)));
        let more = prefixes.len() > self.limit.into();
        prefixes.truncate(self.limit.into());
        let total = SpaceRow { prefix: self.grouping.grouping().base, ..total.unwrap_or_default() };
        let cells = |row: &SpaceRow, name| {
            [row.keys.to_string(), size(row.bytes), row.versions.to_string(), size(row.history_bytes), name]
        };
        let rows = prefixes.iter().map(|row| cells(row, escape::lines(&row.prefix)));
        let header = ["keys", "bytes", "old versions", "history", "prefix"];
        let mut text = table(header, [cells(&total, "(total)".to_owned())].into_iter().chain(rows));
        if is_approximate {
            text += "There are too many prefixes to count all, so a small row may be missing or lack some keys.\n";
        } else if more {
            text += "There are more prefixes: raise --limit to see them.\n";
        }
        let mut quotas = Vec::from_iter(quotas.into_iter().map(QuotaRow::from));
        quotas.sort_by_key(|quota| Reverse(quota.percent()));
        let shown = &quotas[..quotas.len().min(self.limit.into())];
        if !shown.is_empty() {
            text += &format!("\nQuotas:\n{}", quota_table(shown));
        }
        if shown.len() < quotas.len() {
            text += "There are more quotas: `dkv quota list` shows all.\n";
        }
        let prefixes = prefixes.iter().map(RowJson::from).collect();
        self.options.output(
            &DuJson { total: (&total).into(), prefixes, more, approximate: is_approximate, quotas },
            text,
        )
    }
}
