//! Scheduled backups to a small store on loopback, which has the habits and faults of real ones.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fs, thread};

use super::{Node, dkv};
use crate::kit::{Purpose, Scratch, delay, eventually, parse, run};

pub(super) const KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret")];

/// The keys of other programs' objects, as XML. S3 allows all of them.
const FOREIGN: &[&str] = &[
    ".",
    "..",
    "/",
    "a//b",
    "a/../b",
    "&#x1;",
    "&#0;",
    "line\nbreak",
    "/2020-01-01T00-00-00Z-r1-0000000000000001-0000000000000001.backup",
    "2020-01-01T00-00-00Z-r1-0000000000000001-0000000000000001.backup/",
    "&#9;/2020-01-01T00-00-00Z-r1-0000000000000001-0000000000000001.backup",
];

/// Longer than a request may be silent.
const SLOW_SECONDS: usize = 23;

#[derive(Clone, Copy)]
pub(super) enum Fault {
    Refuse(u16, &'static str),
    /// Carries the request out, and closes the connection.
    LoseAnswer,
    Silence,
    /// Sends white space for a long time before the answer.
    Dawdle,
    /// Answers with this value of `content-range`, and with so many zeros.
    Range(&'static str, usize),
    /// Answers with an empty page that names another.
    FurtherPage,
    /// Answers with this object.
    Object(&'static [u8]),
}

/// Gets the name of a call, how many of its kind came before, and the head of its request.
type Faults = dyn Fn(&str, usize, &str) -> Option<Fault> + Send + Sync;

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    /// Every upload here has one part.
    uploads: BTreeMap<String, Vec<u8>>,
    /// The heads of the requests, by call.
    heads: BTreeMap<&'static str, Vec<String>>,
}

fn refusal(status: u16, code: &str) -> (u16, Vec<u8>) {
    (status, format!("<Error><Code>{code}</Code><Message>no</Message></Error>").into())
}

impl Bucket {
    fn answer(&mut self, call: &str, key: &str, query: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let text = match call {
            "list" => &self.page(query),
            "get" => return self.objects.get(key).map_or(refusal(404, "NoSuchKey"), |it| (206, it.clone())),
            "begin" => "<Result><UploadId>1</UploadId></Result>",
            "part" => {
                self.uploads.insert(key.to_owned(), body);
                ""
            }
            "complete" => {
                let Some(object) = self.uploads.remove(key) else { return refusal(404, "NoSuchUpload") };
                self.objects.insert(key.to_owned(), object);
                "<Result><ETag>e</ETag></Result>"
            }
            "remove" => {
                self.objects.remove(key);
                ""
            }
            "assume" => {
                "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>assumed</AccessKeyId>\
                 <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
                 <Expiration>2999-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></Response>"
            }
            _ => "",
        };
        (200, text.into())
    }

    /// A page has one object beside the foreign ones, Google's namespace, and a folder with an empty name.
    fn page(&self, query: &str) -> String {
        let after = query.split('&').find_map(|pair| pair.strip_prefix("continuation-token=")).unwrap_or("");
        let row = self.objects.iter().find(|(key, _)| key.as_str() > after).map(|(key, object)| {
            let size = object.len();
            format!(
                "<NextContinuationToken>{key}</NextContinuationToken><Contents><Key>{key}</Key><Size>{size}</Size></Contents>"
            )
        });
        let foreign =
            FOREIGN.iter().map(|key| format!("<Contents><Key>{key}</Key><Size>1</Size></Contents>"));
        let foreign = String::from_iter(foreign);
        format!(
            "<ListBucketResult xmlns=\"http://doc.s3.amazonaws.com/2006-03-01\">{}{foreign}\
             <CommonPrefixes><Prefix>a//</Prefix></CommonPrefixes></ListBucketResult>",
            row.unwrap_or_default()
        )
    }
}

#[derive(Clone)]
pub(super) struct Store {
    pub(super) url: String,
    bucket: Arc<Mutex<Bucket>>,
    faults: Arc<Faults>,
}

impl Store {
    /// It takes the bucket `b` in the path, and any bucket in the host name.
    pub(super) fn start(
        faults: impl Fn(&str, usize, &str) -> Option<Fault> + Send + Sync + 'static,
    ) -> Store {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("the socket is bound"));
        let store = Store { url, bucket: Arc::default(), faults: Arc::new(faults) };
        let server = store.clone();
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let server = server.clone();
                thread::spawn(move || server.serve(&socket));
            }
        });
        store
    }

    fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock().expect("no holder panics")
    }

    fn heads(&self, call: &str) -> Vec<String> {
        self.bucket().heads.get(call).cloned().unwrap_or_default()
    }

    fn serve(&self, mut socket: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(socket);
        let mut head = String::new();
        while reader.read_line(&mut head)? > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        let [method, target, ..] = head.split(' ').collect::<Vec<_>>()[..] else { return Ok(()) };
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let key = path.trim_start_matches("/b").trim_start_matches('/');
        let call = match (method, key.is_empty(), query.contains("uploadId")) {
            ("GET", true, _) => "list",
            ("GET", ..) => "get",
            ("PUT", ..) => "part",
            ("POST", true, _) => "assume",
            ("POST", _, false) => "begin",
            ("POST", ..) => "complete",
            (.., true) => "abort",
            _ => "remove",
        };

        let earlier = self.bucket().heads.get(call).map_or(0, Vec::len);
        let fault = (self.faults)(call, earlier, &head);
        self.bucket().heads.entry(call).or_default().push(head.clone());
        let (status, answer) = match fault {
            Some(Fault::Refuse(status, code)) => refusal(status, code),
            Some(Fault::Silence) => return reader.read_to_end(&mut body).map(drop),
            Some(Fault::Range(_, length)) => (206, vec![0; length]),
            Some(Fault::Object(bytes)) => (206, bytes.to_vec()),
            Some(Fault::FurtherPage) => {
                let token = format!("<NextContinuationToken>{earlier}</NextContinuationToken>");
                (200, format!("<ListBucketResult>{token}</ListBucketResult>").into())
            }
            _ => self.bucket().answer(call, key, query, body),
        };
        let spaces = match fault {
            Some(Fault::LoseAnswer) => return Ok(()),
            Some(Fault::Dawdle) => SLOW_SECONDS,
            _ => 0,
        };
        let length = answer.len() + spaces;
        let range = match fault {
            Some(Fault::Range(range, _)) => format!("content-range: {range}"),
            _ => format!("content-range: bytes 0-{}/{length}", length.saturating_sub(1)),
        };
        write!(socket, "HTTP/1.1 {status} X\r\netag: e\r\ncontent-length: {length}\r\n{range}\r\n\r\n")?;
        for _ in 0..spaces {
            delay(Purpose::Fault, Duration::from_secs(1));
            socket.write_all(b" ")?;
        }
        socket.write_all(&answer)
    }

    fn member(&self, scratch: &Scratch, flags: &str, variables: &[(&str, &str)]) -> Node {
        Node::start(scratch.path(), "data", flags, &[&[("AWS_ENDPOINT_URL", &*self.url)], variables].concat())
    }

    /// Expects that the first upload becomes the verified backup, after so many failed attempts.
    fn keeps_the_first_upload(&self, scratch: &Scratch, variables: &[(&str, &str)], failures: f64) {
        let node = self.member(scratch, "--backup-to s3://b", variables);
        node.logs(&["saved and verified"]);
        assert_eq!(node.metric("dkv_backup_failures_total"), failures, "{}", node.process.errors());
        assert_eq!(self.heads("begin").len(), 2, "one backup and its marker");
    }
}

#[test]
fn a_request_that_meets_a_passing_fault_is_repeated() {
    let store = Store::start(|call, earlier, _| match (call, earlier) {
        ("list", 0) | ("complete", 1) => Some(Fault::LoseAnswer),
        ("part", 0) => Some(Fault::Refuse(429, "TooManyRequests")),
        ("part", 1) => Some(Fault::Refuse(400, "RequestTimeout")),
        ("complete", 0) => Some(Fault::Refuse(200, "InternalError")),
        ("get", 1..=4) => Some(Fault::Refuse(503, "SlowDown")),
        _ => None,
    });
    store.keeps_the_first_upload(&Scratch::new("s3-passing"), &KEYS, 0.0);
}

#[test]
#[ignore = "gate"]
fn only_silence_ends_a_request() {
    let store = Store::start(|call, earlier, _| match (call, earlier) {
        ("part", 0) => Some(Fault::Silence),
        ("complete", 0) => Some(Fault::Dawdle),
        _ => None,
    });
    store.keeps_the_first_upload(&Scratch::new("s3-silence"), &KEYS, 0.0);
    assert_eq!(store.heads("complete").len(), 2);
}

#[test]
fn an_upload_that_cannot_be_read_back_is_checked_again() {
    let denied = Fault::Refuse(403, "AccessDenied");
    let store = Store::start(move |call, earlier, _| (call == "get" && earlier == 0).then_some(denied));
    store.keeps_the_first_upload(&Scratch::new("s3-unchecked"), &KEYS, 1.0);
}

#[test]
fn a_panic_in_the_client_of_s3_only_fails_the_backup() {
    let scratch = Scratch::new("s3-panic");
    // `object_store` adds 1 to the end of this range.
    let overflow = Fault::Range("bytes 0-18446744073709551615/0", 0);
    let store = Store::start(move |call, earlier, _| (call == "get" && earlier == 0).then_some(overflow));
    let node = store.member(&scratch, "--backup-to s3://b --backup-interval 1s", &KEYS);
    node.logs(&["the client of S3 panicked at", "report this message"]);
    node.logs(&["the backup to s3://b/ failed", "panicked"]);
    node.logs(&["saved and verified"]);
    assert_eq!(node.metric("dkv_backup_failures_total"), 1.0);
}

#[test]
fn another_valid_backup_does_not_pass_the_check() {
    let scratch = Scratch::new("s3-swapped");
    let other = Node::start(scratch.path(), "other", "", &[]);
    other.dkv("put a b");
    other.dkv("snapshot save other.backup");
    let swapped = Fault::Object(fs::read(scratch.join("other.backup")).expect("the file exists").leak());
    let store = Store::start(move |call, _, _| (call == "get").then_some(swapped));
    store
        .member(&scratch, "--backup-to s3://b", &KEYS)
        .logs(&["failed", "has another backup under this name"]);
}

#[test]
fn an_impossible_length_fails_the_backup() {
    let scratch = Scratch::new("s3-length");
    let huge = Fault::Range("bytes 0-8388607/18446744073709551136", 8 << 20);
    let store = Store::start(move |call, _, _| (call == "get").then_some(huge));
    store.member(&scratch, "--backup-to s3://b", &KEYS).logs(&["failed", "impossible length"]);
}

#[test]
fn foreign_objects_are_neither_listed_nor_fatal() {
    let scratch = Scratch::new("s3-foreign");
    let store = Store::start(|_, _, _| None);
    store.keeps_the_first_upload(&scratch, &KEYS, 0.0);
    let mut list = dkv(scratch.path());
    list.args(["snapshot", "list", "s3://b", "--json"]).envs(KEYS).env("AWS_ENDPOINT_URL", &store.url);
    let listed = parse(&run(&mut list).expect("the bucket is readable"));
    assert_eq!(listed["backups"].as_array().map(Vec::len), Some(1), "{listed}");
}

#[test]
#[ignore = "nightly"]
fn a_list_without_an_end_fails_the_backup() {
    let scratch = Scratch::new("s3-endless");
    let store = Store::start(|call, _, _| (call == "list").then_some(Fault::FurtherPage));
    store.member(&scratch, "--backup-to s3://b", &KEYS).logs(&["failed", "the list has over 10000 pages"]);
}

#[test]
fn uploads_that_can_never_be_checked_do_not_pile_up() {
    let scratch = Scratch::new("s3-write-only");
    let store = Store::start(|call, _, _| (call == "get").then_some(Fault::Refuse(403, "AccessDenied")));
    let _node = store.member(&scratch, "--backup-to s3://b --backup-interval 1s", &KEYS);
    eventually("several attempts", || store.heads("begin").len() > 3);
    assert!((1..=2).contains(&store.bucket().objects.len()));
}

#[test]
fn keys_that_are_renewed_during_an_upload_are_used() {
    let scratch = Scratch::new("s3-renewed");
    let path = scratch.join("credentials");
    let write = move |key: &str| {
        let text = format!("[default]\naws_access_key_id = {key}\naws_secret_access_key = s\n");
        fs::write(&path, text).expect("the directory is writable");
    };
    write("old");
    let store = Store::start(move |call, _, head| {
        (call == "part" && head.contains("Credential=old/")).then(|| {
            write("new");
            Fault::Refuse(400, "ExpiredToken")
        })
    });
    store.keeps_the_first_upload(&scratch, &[("AWS_SHARED_CREDENTIALS_FILE", "credentials")], 0.0);
    assert!(store.heads("complete")[0].contains("Credential=new/"));
}

#[test]
fn a_web_identity_gets_keys_and_every_upload_asks_for_encryption() {
    let scratch = Scratch::new("s3-identity");
    fs::write(scratch.join("token"), "\u{feff}signed \r\n").expect("the directory is writable");
    let store = Store::start(|_, _, _| None);
    let variables = [
        ("AWS_SHARED_CREDENTIALS_FILE", "missing"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "token"),
        ("AWS_ROLE_ARN", "role"),
        ("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms"),
        ("AWS_SSE_KMS_KEY_ID", "'alias' # ours\r"),
    ];
    store.keeps_the_first_upload(&scratch, &variables, 0.0);
    assert!(store.heads("assume")[0].contains("WebIdentityToken=signed "));
    for part in ["Credential=assumed/", "encryption: aws:kms\r\n", "kms-key-id: alias\r\n"] {
        assert!(store.heads("begin").iter().all(|head| head.contains(part)), "{part}");
    }
    assert!(store.heads("part")[0].contains("content-md5;"), "the checksum is signed");
}

#[test]
fn a_bucket_in_the_host_name_is_listed_and_pruned() {
    let scratch = Scratch::new("s3-host");
    let store = Store::start(|_, _, _| None);
    // The host 127.0.0.1 starts with the name of this bucket.
    let node = store.member(&scratch, "--backup-to s3://127 --backup-interval 1s --backup-keep 2", &KEYS);
    eventually("pruning", || store.heads("remove").len() >= 2);
    assert_eq!(node.metric("dkv_backup_failures_total"), 0.0);
    assert!(store.bucket().objects.keys().all(|key| !key.contains('/')));
}

#[test]
fn wrong_settings_are_refused_without_a_request() {
    let scratch = Scratch::new("s3-settings");
    let store = Store::start(|_, _, _| None);
    for (name, value, reason) in [
        ("AWS_ACCESS_KEY_ID", "", "no credentials for S3"),
        ("AWS_SESSION_TOKEN", "a\nb", "special character"),
        ("AWS_REGION", "us east", "AWS_REGION must be"),
        ("AWS_S3_ADDRESSING_STYLE", "host", "auto, path or virtual"),
        ("AWS_SERVER_SIDE_ENCRYPTION", "yes", "AWS_SERVER_SIDE_ENCRYPTION"),
        ("AWS_SSE_KMS_KEY_ID", "alias", "needs AWS_SERVER_SIDE_ENCRYPTION=aws:kms"),
    ] {
        let mut list = dkv(scratch.path());
        list.args(["snapshot", "list", "s3://b"]).envs(KEYS).env("AWS_SHARED_CREDENTIALS_FILE", "missing");
        let error = run(list.env("AWS_ENDPOINT_URL", &store.url).env(name, value)).expect_err(name);
        assert!(error.contains(reason), "{error}");
    }
    assert!(store.bucket().heads.is_empty());
}
