//! A blocking client for one prefix of an S3 bucket. `object_store` speaks the protocol, and repeats failed requests.

mod credentials;
mod listing;
mod settings;
mod transport;

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{iter, mem};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    ClientOptions, GetOptions, MultipartId, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig,
};
use prost::bytes::Bytes;
use tokio::time::sleep;

use self::settings::Settings;
use self::transport::{COMPLETION_TIMEOUT, RESPONSE_BYTES_MAX, Refusal};
use super::{STOP_POLL, stopping};
use crate::server::node::runtime;
use crate::server::node::storage::snapshots::Put;
use crate::server::outside::Boundary;

const PART_BYTES_MIN: u64 = 8 << 20;

/// An upload has at most 10,000 parts. The rest is a margin for the estimate of its size.
const PLANNED_PARTS_MAX: u64 = 8000;

/// A part is sent in pieces of this size, each of which counts as progress.
const FRAME_BYTES: usize = 64 << 10;

/// How often to look for an object whose upload the store is still completing.
const COMPLETION_POLL: Duration = Duration::from_secs(1);

/// A longer list means that the prefix is used for something else, or that the store repeats its pages.
const PAGES_MAX: usize = 10_000;
const LIST_TIMEOUT: Duration = Duration::from_secs(900);

/// How many backups and markers a list may hold in memory.
const LISTED_MAX: usize = 200_000;

/// More than any store allows. Offsets up to this length are far from an overflow.
const OBJECT_BYTES_MAX: u64 = 1 << 50;

/// How much of the client's error is kept. It may quote a whole answer.
const ERROR_CHARS_MAX: usize = 1000;

pub(crate) struct Store {
    settings: Settings,
    /// The one of the bucket's URLs that works.
    url: OnceLock<String>,
    prefix: String,
    is_stopping: Arc<AtomicBool>,
}

impl Store {
    pub(super) fn new(bucket: &str, prefix: &str, is_stopping: Arc<AtomicBool>) -> io::Result<Store> {
        Ok(Store {
            settings: Settings::read(bucket)?,
            url: OnceLock::new(),
            prefix: prefix.to_owned(),
            is_stopping,
        })
    }

    /// The names and lengths of the objects right below the prefix, as far as `is_wanted` accepts them.
    pub(super) fn list(&self, is_wanted: impl Fn(&str) -> bool) -> io::Result<BTreeMap<String, u64>> {
        let mut objects = BTreeMap::new();
        let mut token: Option<String> = None;
        let began = Instant::now();
        for _ in 0..PAGES_MAX {
            let PaginatedListResult { result, page_token } = self.page(self.client()?, token.as_deref())?;
            for object in &result.objects {
                if let Some(name) = object.location.as_ref().strip_prefix(&self.prefix)
                    && is_wanted(name)
                {
                    objects.insert(name.to_owned(), object.size);
                }
            }
            if objects.len() > LISTED_MAX {
                return Err(io::Error::other(format!(
                    "the prefix has over {LISTED_MAX} backups and markers: remove old ones"
                )));
            }
            let Some(next) = page_token.filter(|next| !next.is_empty()) else { return Ok(objects) };
            if token.as_ref() == Some(&next) {
                return Err(io::Error::other("the store repeats a page of its list"));
            }
            if began.elapsed() > LIST_TIMEOUT {
                let limit = LIST_TIMEOUT.as_secs();
                return Err(io::Error::other(format!("the list took more than {limit} seconds")));
            }
            token = Some(next);
        }
        Err(io::Error::other(format!(
            "the list has over {PAGES_MAX} pages: give the backups their own prefix"
        )))
    }

    fn page(&self, client: AmazonS3Builder, token: Option<&str>) -> io::Result<PaginatedListResult> {
        let options = PaginatedListOptions {
            delimiter: Some("/".into()),
            page_token: token.map(str::to_owned),
            ..PaginatedListOptions::default()
        };
        self.call(client, async |s3| s3.list_paginated(Some(&self.prefix), options.clone()).await)
    }

    /// Returns a piece of an object, and the object's length.
    pub(super) fn read(&self, name: &str, offset: u64) -> io::Result<(Bytes, u64)> {
        let key = self.key(name)?;
        let range = offset..offset + RESPONSE_BYTES_MAX as u64;
        let (bytes, length_bytes) = self.call(self.client()?, async |s3| {
            let found = s3.get_opts(&key, GetOptions::new().with_range(Some(range.clone()))).await?;
            let length_bytes = found.meta.size;
            Ok((found.bytes().await?, length_bytes))
        })?;
        if length_bytes > OBJECT_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the store reports an impossible length of {length_bytes} bytes"
            )));
        }
        Ok((bytes, length_bytes))
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        let key = self.key(name)?;
        self.call(self.client()?, async |s3| s3.delete(&key).await)
    }

    /// Uploads the about `size_bytes` that `write` produces, and returns their number. It holds one part in memory.
    pub(super) fn put(
        &self,
        name: &str,
        size_bytes: u64,
        write: impl FnOnce(Put<'_>) -> io::Result<()>,
    ) -> io::Result<u64> {
        let key = self.key(name)?;
        let upload = self.call(self.client()?, async |s3| s3.create_multipart(&key).await)?;
        let uploaded = self.put_parts(&key, &upload, part_bytes(size_bytes), write);
        let completed = uploaded.and_then(|(parts, length_bytes)| {
            self.complete(name, &upload, &parts, length_bytes).map(|()| length_bytes)
        });
        if completed.is_err() {
            // The store is likely to fail again, and the first failure should be reported soon.
            let hasty = self.client()?.with_retry(RetryConfig { max_retries: 0, ..Default::default() });
            drop(self.call(hasty, async |s3| s3.abort_multipart(&key, &upload).await));
        }
        completed
    }

    fn put_parts(
        &self,
        key: &Path,
        upload: &MultipartId,
        part_bytes: usize,
        write: impl FnOnce(Put<'_>) -> io::Result<()>,
    ) -> io::Result<(Vec<PartId>, u64)> {
        let mut part = Vec::new();
        let mut parts = Vec::new();
        let mut length_bytes = 0;
        write(&mut |mut chunk| {
            length_bytes += chunk.len() as u64;
            loop {
                let (head, rest) = chunk.split_at(chunk.len().min(part_bytes - part.len()));
                part.extend_from_slice(head);
                if rest.is_empty() {
                    return Ok(());
                }
                parts.push(self.put_part(key, upload, parts.len(), &mem::take(&mut part).into())?);
                chunk = rest;
            }
        })?;
        parts.push(self.put_part(key, upload, parts.len(), &part.into())?);
        Ok((parts, length_bytes))
    }

    fn put_part(&self, key: &Path, upload: &MultipartId, index: usize, part: &Bytes) -> io::Result<PartId> {
        // A bucket with Object Lock requires a checksum, and this is the one that all stores know.
        let mut headers = HeaderMap::new();
        headers.insert(
            "content-md5",
            STANDARD.encode(Md5::digest(part)).parse().expect("base64 is valid in a header"),
        );
        let client = self.client()?.with_client_options(ClientOptions::new().with_default_headers(headers));
        let payload = PutPayload::from_iter(part.chunks(FRAME_BYTES).map(|frame| part.slice_ref(frame)));
        self.call(client, async |s3| s3.put_part(key, upload, index, payload.clone()).await)
    }

    fn complete(
        &self,
        name: &str,
        upload: &MultipartId,
        parts: &[PartId],
        length_bytes: u64,
    ) -> io::Result<()> {
        let key = self.key(name)?;
        let completed =
            self.call(self.client()?, async |s3| s3.complete_multipart(&key, upload, parts.to_vec()).await);
        let error = match completed {
            Err(error) if error.kind() == ErrorKind::NotFound => error,
            completed => return completed.map(drop),
        };
        // If only the answer to an earlier attempt was lost, the upload is gone because it becomes the object.
        let began = Instant::now();
        while !self.read(name, 0).is_ok_and(|(_, found_bytes)| found_bytes == length_bytes) {
            if !self.settings.transport.has_silent_completion() || began.elapsed() > COMPLETION_TIMEOUT {
                return Err(error);
            }
            self.block_on(async { sleep(COMPLETION_POLL).await })?;
        }
        Ok(())
    }

    fn key(&self, name: &str) -> io::Result<Path> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(io::Error::other)
    }

    fn client(&self) -> io::Result<AmazonS3Builder> {
        if let Some(url) = self.url.get() {
            return Ok(self.client_at(url));
        }
        let url = self.find_url()?;
        Ok(self.client_at(self.url.get_or_init(|| url.to_owned())))
    }

    fn client_at(&self, url: &str) -> AmazonS3Builder {
        self.settings.builder.clone().with_endpoint(url)
    }

    /// The bucket's URL. If the settings allow two, a request to the store decides.
    fn find_url(&self) -> io::Result<&str> {
        let (in_path, in_host) = match &self.settings.urls[..] {
            [url] => return Ok(url),
            [in_path, in_host] => (in_path, in_host),
            _ => unreachable!("a bucket has one or two URLs"),
        };
        match self.page(self.client_at(in_path), None) {
            Ok(_) => Ok(in_path),
            // A store that finds the bucket in the host name takes the path for the key of an object.
            Err(error) if refusal(&error).is_some_and(|refusal| refusal.code == "NoSuchKey") => Ok(in_host),
            Err(error) => Err(error),
        }
    }

    /// Makes a request. One that was refused is repeated if the credentials have been renewed meanwhile.
    fn call<T>(
        &self,
        client: AmazonS3Builder,
        request: impl AsyncFn(&AmazonS3) -> object_store::Result<T>,
    ) -> io::Result<T> {
        let client = client.build()?;
        let credentials = async || self.settings.credentials.get_credential().await.map_err(explain);
        // The boundary surrounds one request, so the code that reads the store for an upload stays outside.
        self.block_on(Boundary::new("S3").call(async {
            let used = credentials().await?;
            match request(&client).await.map_err(explain) {
                Err(error) if error.kind() == ErrorKind::PermissionDenied && credentials().await? != used => {
                    request(&client).await.map_err(explain)
                }
                outcome => outcome,
            }
        }))??
    }

    /// Runs `work` until it ends or the member stops.
    fn block_on<T>(&self, work: impl Future<Output = T>) -> io::Result<T> {
        let stop = async {
            while !self.is_stopping.load(Ordering::Relaxed) {
                sleep(STOP_POLL).await;
            }
        };
        let runtime = runtime::new()?;
        let outcome = runtime.block_on(async {
            tokio::select! {
                outcome = work => Ok(outcome),
                () = stop => Err(stopping()),
            }
        });
        // A name lookup may still be blocked.
        runtime.shutdown_background();
        outcome
    }
}

/// Some stores require that all parts but the last have one size.
fn part_bytes(size_bytes: u64) -> usize {
    size_bytes.div_ceil(PLANNED_PARTS_MAX).next_multiple_of(1 << 20).max(PART_BYTES_MIN) as usize
}

fn refusal(error: &io::Error) -> Option<&Refusal> {
    error.get_ref()?.downcast_ref()
}

/// Reduces an error of the client to the failure of the transport, if it has one.
fn explain(error: object_store::Error) -> io::Error {
    for cause in iter::successors(error.source(), |cause| (*cause).source()) {
        if let Some(refusal) = cause.downcast_ref::<Refusal>() {
            return io::Error::new(refusal.kind(), refusal.clone());
        }
        if cause.is::<io::Error>() {
            return io::Error::other(cause.to_string());
        }
    }
    io::Error::other(format!("{:.ERROR_CHARS_MAX$}", error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_grow_only_for_a_store_that_needs_it() {
        assert_eq!([0, 60 << 30, 500 << 30].map(|size_bytes| part_bytes(size_bytes) >> 20), [8, 8, 64]);
    }
}
