//! `dkv ls`: lists the keys and folders right below a prefix. It skips over a folder instead of reading its keys.

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use serde::Serialize;

use crate::cli::breakdown::separator;
use crate::cli::keyspace::{Keyspace, Pager};
use crate::cli::output::preview::preview;
use crate::cli::output::{escape, print};
use crate::cli::request::{Halt, RequestOptions, ShardOption, TextOrBytes, key_line, run_printing};
use crate::server::client::{ClientError, prefix_end, prefix_range};
use crate::server::proto::{KeyValue, RangeRequest, RangeResponse, method};

/// Longer names push their details to the right.
const NAME_WIDTH: usize = 40;

#[derive(clap::Args, Debug)]
pub(super) struct Ls {
    /// The folder, or the start of the names to list [default: the top]
    prefix: Option<String>,
    /// List the keys as they were at this revision [default: the latest one]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(0..))]
    rev: Option<i64>,
    /// Also show the start of each value and the number of keys in each folder [default: on a terminal]
    #[arg(long, short)]
    long: bool,
    /// The character that ends the name of a folder
    #[arg(long, value_name = "CHARACTER", default_value = "/", value_parser = separator)]
    separator: u8,
    #[command(flatten)]
    shard: ShardOption,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum EntryJson<'a> {
    Folder { name: TextOrBytes<'a>, keys: i64 },
    Key { name: TextOrBytes<'a>, size_bytes: usize, mod_revision: i64 },
}

pub(super) fn ls(ls: &Ls) -> ExitCode {
    run_printing(ls.list())
}

impl Ls {
    async fn list(&self) -> Result<(), Halt> {
        let mut prefix = self.prefix.clone().unwrap_or_default().into_bytes();
        let (key, range_end) = prefix_range(&prefix);
        let keys = &mut Keyspace::new(&self.options.endpoints, key, range_end, self.shard.group());
        // This refuses --shard without a sharded cluster.
        keys.groups().await?;
        // As in a shell, a folder can be named without its last separator.
        let folder = [&prefix[..], &[self.separator]].concat();
        if prefix.last().is_some_and(|last| *last != self.separator) && self.count(keys, &folder).await? > 0 {
            prefix = folder;
        }

        let has_details = self.long || self.options.json || io::stdout().is_terminal();
        let all = RangeRequest { keys_only: !has_details, ..self.range(&prefix) };
        let mut pager = Pager::new(all.clone());
        while let Some(page) = keys.page(&mut pager).await? {
            let folder_of = |kv| self.folder_of(kv, prefix.len());
            let mut folder = None;
            for kv in &page {
                let previous = std::mem::replace(&mut folder, folder_of(kv));
                match folder {
                    Some(_) if folder == previous => {}
                    _ if !has_details => print(&key_line(folder.unwrap_or(&kv.key)))?,
                    Some(name) => print(&self.folder_line(name, self.count(keys, name).await?))?,
                    None => print(&self.value_line(kv))?,
                }
            }
            if let Some(unfinished) = folder.filter(|_| pager.request().is_some()) {
                pager = Pager::new(RangeRequest { key: prefix_end(unfinished), ..all.clone() });
            }
        }
        Ok(())
    }

    /// The folder that holds a key below a prefix of this length. A separator at the start of a key ends no folder.
    fn folder_of<'a>(&self, kv: &'a KeyValue, prefix_bytes: usize) -> Option<&'a [u8]> {
        let end = (prefix_bytes.max(1)..kv.key.len()).find(|at| kv.key[*at] == self.separator)?;
        Some(&kv.key[..=end])
    }

    fn range(&self, prefix: &[u8]) -> RangeRequest {
        let (key, range_end) = prefix_range(prefix);
        RangeRequest { key, range_end, revision: self.rev.unwrap_or(0), ..RangeRequest::default() }
    }

    async fn count(&self, keys: &mut Keyspace<'_>, folder: &[u8]) -> Result<i64, ClientError> {
        let request = RangeRequest { count_only: true, ..self.range(folder) };
        keys.call(method::kv::RANGE, &request).await.map(|found: RangeResponse| found.count)
    }

    fn folder_line(&self, name: &[u8], keys: i64) -> Vec<u8> {
        let noun = if keys == 1 { "key" } else { "keys" };
        let text = format!("{:<NAME_WIDTH$}  {keys} {noun}\n", escape::key(name));
        self.options.output(&EntryJson::Folder { name: TextOrBytes::of(name), keys }, text)
    }

    fn value_line(&self, kv: &KeyValue) -> Vec<u8> {
        let name = TextOrBytes::of(&kv.key);
        let text = format!("{:<NAME_WIDTH$}  {}\n", escape::key(&kv.key), preview(&kv.value));
        self.options
            .output(&EntryJson::Key { name, size_bytes: kv.value.len(), mod_revision: kv.mod_revision }, text)
    }
}
