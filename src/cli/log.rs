//! A member's log: one timestamped line per event, as text or JSON. Control characters are escaped here.
//!
//! Left out: rotation of log files.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt};

use nix::sys::stat::fstat;
use serde::Serialize;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

use crate::cli::output::{escape, json};
use crate::server::node::metrics::DROPPED_LOG_LINES;
use crate::server::node::output::{Output, open_to_append};

/// How long an exiting process waits for its last log lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How many bytes of lines may wait for the outputs.
const BUFFER_BYTES: usize = 1 << 20;

/// The length of the prefix `<N>`, from which the journal takes the priority of a line. See sd-daemon(3).
const PRIORITY_BYTES: usize = 3;

#[derive(clap::Args, Debug, Clone)]
pub(super) struct LogOptions {
    /// Log level; debug logs every request
    #[arg(long, value_name = "LEVEL", default_value = "info", ignore_case = true)]
    log_level: Level,
    /// Log format
    #[arg(long, value_name = "FORMAT", default_value = "text", default_value_if("logger", "zap", "json"))]
    log_format: Format,
    /// etcd's logger; zap makes json the default of --log-format
    #[arg(id = "logger", long = "logger", value_name = "LOGGER", value_parser = ["zap", "capnslog"])]
    _logger: Option<String>,
    /// Where to write the log: stderr, stdout, or files to append to
    #[arg(long, value_name = "OUTPUT,…", value_delimiter = ',', default_value = "stderr")]
    log_outputs: Vec<String>,
}

// The aliases are etcd's values.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Level {
    Debug,
    Info,
    #[value(alias = "warning")]
    Warn,
    #[value(aliases = ["dpanic", "panic", "fatal"])]
    Error,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    #[value(alias = "console")]
    Text,
    Json,
}

/// The installed logger. Dropping it waits briefly for the buffered lines.
#[derive(Clone)]
pub(super) struct Logger(Arc<Output>);

impl Logger {
    /// Waits until every line is written, but no longer than `limit`.
    pub(super) fn flush_within(&self, limit: Duration) {
        self.0.flush_within(limit);
    }
}

impl Drop for Logger {
    fn drop(&mut self) {
        self.flush_within(FLUSH_TIMEOUT);
    }
}

impl LogOptions {
    /// Installs the logger. Each line names the member.
    pub(super) fn install(&self, name: &str) -> io::Result<Logger> {
        let sinks = self.log_outputs.iter().map(|name| open(name)).collect::<io::Result<_>>()?;
        let output =
            Output::start("stderr", "log", Box::new(Sinks(sinks)), BUFFER_BYTES, &DROPPED_LOG_LINES)?;
        let level = match self.log_level {
            Level::Debug => LevelFilter::DEBUG,
            Level::Info => LevelFilter::INFO,
            Level::Warn => LevelFilter::WARN,
            Level::Error => LevelFilter::ERROR,
        };
        // Events of dependencies are filtered out.
        let ours = Targets::new().with_target(env!("CARGO_CRATE_NAME"), level);
        let lines = Lines { member: name.to_owned(), format: self.log_format };
        let layer = tracing_subscriber::fmt::layer().event_format(lines).with_writer(Arc::clone(&output));
        // A test may have installed a logger already.
        tracing_subscriber::registry().with(ours).with(layer).try_init().ok();
        Ok(Logger(output))
    }

    /// Whether every line of output must be JSON.
    pub(super) fn is_json(&self) -> bool {
        self.log_format == Format::Json
    }
}

/// Whether systemd has connected this stream to the journal. A script in between may have redirected it.
fn is_journal(stream: impl AsFd) -> bool {
    let Ok(journal) = env::var("JOURNAL_STREAM") else { return false };
    fstat(stream).is_ok_and(|stream| journal == format!("{}:{}", stream.st_dev, stream.st_ino))
}

/// The prefix that gives a line this level in the journal.
fn priority(level: tracing::Level) -> &'static str {
    match level {
        tracing::Level::ERROR => "<3>",
        tracing::Level::WARN => "<4>",
        tracing::Level::INFO => "<6>",
        _ => "<7>",
    }
}

/// Makes the journal take the next line on standard error for an error. That is for a failure before the logger runs.
pub(super) fn mark_error_line() {
    if is_journal(io::stderr()) {
        drop(io::stderr().write_all(priority(tracing::Level::ERROR).as_bytes()));
    }
}

fn open(output: &str) -> io::Result<Sink> {
    Ok(match output {
        // systemd connects standard error to the journal.
        "stderr" | "default" | "systemd/journal" => Sink::new(io::stderr()),
        "stdout" => Sink::new(io::stdout()),
        path => {
            let file = open_to_append(path.as_ref(), 0o666);
            Sink::new(file.map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))?)
        }
    })
}

/// One output. It gets whole lines, each with its priority.
struct Sink {
    stream: Box<dyn Write + Send>,
    is_journal: bool,
}

impl Sink {
    fn new(stream: impl Write + AsFd + Send + 'static) -> Sink {
        Sink { is_journal: is_journal(&stream), stream: Box::new(stream) }
    }

    fn write_lines(&mut self, lines: &[u8]) -> io::Result<()> {
        if self.is_journal {
            return self.stream.write_all(lines);
        }
        // A single write keeps the lines apart from those of other processes.
        let mut plain = Vec::with_capacity(lines.len());
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            plain.extend_from_slice(if line.starts_with(b"<") { &line[PRIORITY_BYTES..] } else { line });
        }
        self.stream.write_all(&plain)
    }
}

/// Writes to all outputs, even if one of them fails.
struct Sinks(Vec<Sink>);

impl Write for Sinks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let outcomes = self.0.iter_mut().map(|sink| sink.write_lines(bytes));
        outcomes.reduce(Result::and).transpose().map(|_| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.iter_mut().try_for_each(|sink| sink.stream.flush())
    }
}

struct Lines {
    member: String,
    format: Format,
}

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        writer.write_str(priority(*event.metadata().level()))?;
        match self.format {
            Format::Text => {
                let mut line = format!("{time} {} dkv: {}: ", event.metadata().level(), self.member);
                context.format_fields(Writer::new(&mut line), event)?;
                writeln!(writer, "{}", escape::line(line))
            }
            Format::Json => {
                let mut object = Fields(Map::new());
                event.record(&mut object);
                let level = event.metadata().level().as_str().to_lowercase();
                let msg = object.0.get("message").cloned().unwrap_or_else(|| "".into());
                let line =
                    LineJson { fields: object.0, time: &time, ts: &time, msg, level, member: &self.member };
                writer.write_str(&json::line(&line))
            }
        }
    }
}

#[derive(Serialize)]
struct LineJson<'a> {
    #[serde(flatten)]
    fields: Map<String, Value>,
    time: &'a str,
    /// etcd's name for `time`.
    ts: &'a str,
    /// etcd's name for `message`.
    msg: Value,
    level: String,
    member: &'a str,
}

/// The fields of an event.
struct Fields(Map<String, Value>);

impl Visit for Fields {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.insert(field.name().to_owned(), format!("{value:?}").into());
    }
}
