//! `dkv import`: copies a running etcd into a running cluster, and follows it until the switch.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use tokio::signal::unix::{SignalKind, signal};

use crate::cli::import::{self, Plan, Progress};
use crate::cli::output::{FAILED, USAGE, fail, json, print};
use crate::cli::request::block_on;
use crate::server::client::{ClientTls, Endpoints, Login, Secret};

const INTERRUPTED: u8 = 130;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Client addresses of the source cluster [env: DKV_FROM]
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',', required = true)]
    from: Vec<String>,
    /// CA of the source's certificates, in PEM; enables TLS [env: DKV_FROM_CACERT]
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// Client certificate for the source, in PEM [env: DKV_FROM_CERT]
    #[arg(long, value_name = "FILE", requires_all = ["from_key", "from_cacert"])]
    from_cert: Option<PathBuf>,
    /// Private key of that certificate [env: DKV_FROM_KEY]
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
    /// User at the source, who must be allowed to read all keys [env: DKV_FROM_USER]
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    from_user: Option<Secret>,
    /// Password of --from-user [env: DKV_FROM_PASSWORD]
    #[arg(long, value_name = "PASSWORD", allow_hyphen_values = true)]
    from_password: Option<Secret>,
    /// Accept a target that has data, and DELETE or replace every key and lease that differs from the source
    #[arg(long)]
    overwrite: bool,
    /// Finish after catching up once, instead of at Ctrl-C
    #[arg(long)]
    once: bool,
    /// Print JSON, one object per line
    #[arg(long)]
    json: bool,
    #[command(flatten, next_help_heading = "Target")]
    target: Endpoints,
}

pub(super) fn run(arguments: Arguments) -> ExitCode {
    let login = match Login::resolve(arguments.from_user, arguments.from_password, "from-") {
        Ok(login) => login,
        Err(error) => return fail(USAGE, &error),
    };
    if arguments.from_cacert.is_none() && arguments.from.iter().any(|address| address.starts_with("https://"))
    {
        return fail(
            USAGE,
            &"an https:// address in --from needs --from-cacert, the CA of the source's certificates",
        );
    }
    if login.has_user() && !arguments.target.login.has_user() {
        let warning =
            b"dkv: warning: users and roles are not copied: turn authentication on at the target too\n";
        drop(io::Write::write_all(&mut io::stderr(), warning));
    }
    let credentials = ClientTls::of(arguments.from_cacert, arguments.from_cert, arguments.from_key);
    let source = &Endpoints { endpoints: arguments.from, credentials, login };
    let should_finish = &Cell::new(arguments.once);
    let has_copied = Cell::new(false);
    let last = RefCell::new(None);
    let report = &|progress: Progress| {
        if matches!(progress, Progress::Following { .. } | Progress::CaughtUp { .. }) {
            has_copied.set(true);
        }
        if last.replace(Some(progress.clone())).as_ref() != Some(&progress) {
            // A reader that has gone away is no reason to abandon the import.
            print(&if arguments.json { json::line(&progress) } else { describe(&progress) + "\n" }).ok();
        }
    };
    let plan =
        Plan { source, target: &arguments.target, overwrites: arguments.overwrite, should_finish, report };
    block_on(async {
        tokio::select! {
            result = import::run(&plan) => result.map_or_else(|error| fail(FAILED, &error), |()| ExitCode::SUCCESS),
            result = aborted(&has_copied, should_finish) => match result {
                Ok(()) => fail(INTERRUPTED, &"the target may be incomplete: to resume, run the import with --overwrite"),
                Err(error) => fail(FAILED, &error),
            },
        }
    })
}

/// The first signal after the copy asks the import to finish. Returns at any other signal.
async fn aborted(has_copied: &Cell<bool>, should_finish: &Cell<bool>) -> io::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    loop {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        if !has_copied.get() || should_finish.replace(true) {
            return Ok(());
        }
        drop(io::Write::write_all(
            &mut io::stderr(),
            b"dkv: finishing, which needs both clusters; press Ctrl-C again to abort\n",
        ));
    }
}

fn describe(progress: &Progress) -> String {
    match progress {
        Progress::Copying { keys, total } => format!("copying: {keys} of {total} keys"),
        Progress::Following { revision, behind } => {
            format!("following: at revision {revision}, {behind} behind")
        }
        Progress::CaughtUp { revision } => {
            format!("caught up at revision {revision}; to switch, stop the source's clients and press Ctrl-C")
        }
        Progress::Reconnecting { side, reason } => {
            format!("reconnecting to {side}: {}", crate::cli::output::escape::line(reason))
        }
        Progress::Compacted => {
            "the source has compacted a needed revision; comparing all keys again".to_owned()
        }
        Progress::Verifying { keys, total } => format!("verifying: {keys} of {total} keys"),
        Progress::Finished { revision, keys, leases, lengthened_leases, behind } => {
            let lengthened = (*lengthened_leases > 0).then(|| {
                format!("\nWarning: the target has raised {lengthened_leases} leases to its least TTL, which follows from its --election-timeout")
            });
            let warning = (*behind > 0).then(|| {
                format!("\nWarning: the target lacks {behind} later revisions. A client still writes to the source, or leases expire there")
            });
            format!(
                "finished: the target equals revision {revision} of the source, with {keys} keys and {leases} leases{}{}",
                lengthened.unwrap_or_default(),
                warning.unwrap_or_default()
            )
        }
    }
}
