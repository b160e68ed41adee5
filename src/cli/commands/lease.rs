//! `dkv lease`: grants, renews, inspects and revokes leases.

use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;

use crate::cli::output::list::List;
use crate::cli::output::{FAILED, fail, print};
use crate::cli::renewal::Renewals;
use crate::cli::request::{
    Halt, HexLease, RequestOptions, TextOrBytes, block_on, key_line, revision, run, run_printing,
};
use crate::server::client::{ClientError, Failover, Reply, submit};
use crate::server::node::durations::{Unit, time_in};
use crate::server::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, method,
};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Create a lease and print its id
    Grant {
        /// Time to live, in seconds or as a duration such as 5m; the cluster may grant more
        #[arg(value_parser = time_in::<i64>(Unit::SECONDS, 1..=i64::MAX))]
        ttl: i64,
        #[command(flatten)]
        options: RequestOptions,
    },
    /// End a lease and delete its keys
    Revoke(One),
    /// Print how much time a lease has left
    Timetolive {
        #[command(flatten)]
        lease: One,
        /// Also print the keys of the lease
        #[arg(long)]
        keys: bool,
    },
    /// List the ids of all leases, the next to expire first
    List(RequestOptions),
    /// Renew a lease until interrupted
    KeepAlive {
        #[command(flatten)]
        lease: One,
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
    },
}

#[derive(clap::Args, Debug)]
struct One {
    /// The lease's id, in hexadecimal
    id: HexLease,
    #[command(flatten)]
    options: RequestOptions,
}

/// The output of `grant` and `keep-alive`.
#[derive(Serialize)]
struct TtlJson {
    id: HexLease,
    ttl: i64,
}

#[derive(Serialize)]
struct RevokeJson {
    id: HexLease,
    revision: Option<i64>,
}

#[derive(Serialize)]
struct TimeToLiveJson<'a> {
    id: HexLease,
    ttl: i64,
    granted_ttl: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<Vec<TextOrBytes<'a>>>,
}

#[derive(Serialize)]
struct ListJson {
    leases: Vec<HexLease>,
}

type Output = Result<Vec<u8>, ClientError>;

pub(super) fn lease(Arguments { command }: &Arguments) -> ExitCode {
    match command {
        Command::Grant { ttl, options } => run(grant(*ttl, options)),
        Command::Revoke(lease) => run(revoke(lease)),
        Command::Timetolive { lease, keys } => run_printing(time_to_live(lease, *keys)),
        Command::List(options) => run_printing(list(options)),
        Command::KeepAlive { lease, once } => block_on(keep_alive(lease, *once)),
    }
}

async fn grant(ttl: i64, options: &RequestOptions) -> Output {
    let request = LeaseGrantRequest { ttl, id: 0 };
    let LeaseGrantResponse { id, ttl, .. } =
        submit(&options.endpoints, method::lease::LEASE_GRANT, request).await?;
    let id = HexLease(id);
    Ok(options.output(&TtlJson { id, ttl }, format!("lease {id} granted for {ttl} s\n")))
}

async fn revoke(&One { id, ref options }: &One) -> Output {
    let request = LeaseRevokeRequest { id: id.0 };
    let LeaseRevokeResponse { header } =
        submit(&options.endpoints, method::lease::LEASE_REVOKE, request).await?;
    Ok(options
        .output(&RevokeJson { id, revision: revision(header.as_ref()) }, format!("lease {id} revoked\n")))
}

async fn time_to_live(&One { id, ref options }: &One, with_keys: bool) -> Result<(), Halt> {
    let request = LeaseTimeToLiveRequest { id: id.0, keys: with_keys };
    let mut reply = Reply::submit(&options.endpoints, method::lease::LEASE_TIME_TO_LIVE, request).await?;
    let &LeaseTimeToLiveResponse { ttl, granted_ttl, .. } = reply.first();
    let state =
        if ttl < 0 { "does not exist".to_owned() } else { format!("has {ttl} s of {granted_ttl} s left") };
    let object = TimeToLiveJson { id, ttl, granted_ttl, keys: with_keys.then(Vec::new) };
    let mut list = List::new(options.json, &object, &format!("lease {id} {state}\n"));
    while let Some(part) = reply.next().await? {
        for key in &part.message.keys {
            list.push(&TextOrBytes::of(key), || key_line(key));
        }
        print(&list.take(part.is_last))?;
    }
    Ok(())
}

async fn list(options: &RequestOptions) -> Result<(), Halt> {
    let mut reply: Reply<LeaseLeasesResponse> =
        Reply::submit(&options.endpoints, method::lease::LEASE_LEASES, ()).await?;
    let mut list = List::new(options.json, &ListJson { leases: Vec::new() }, "");
    while let Some(part) = reply.next().await? {
        for lease in &part.message.leases {
            let id = HexLease(lease.id);
            list.push(&id, || format!("{id}\n").into_bytes());
        }
        print(&list.take(part.is_last))?;
    }
    Ok(())
}

/// Renews a lease at any member. Fails once the lease may have expired.
async fn keep_alive(&One { id, ref options }: &One, once: bool) -> ExitCode {
    let members = &options.endpoints;
    let mut renewals = Renewals::new(Failover::new(members), members, id, Duration::ZERO);
    loop {
        let ttl = match renewals.next().await {
            Ok(ttl) => ttl,
            Err(error) => return fail(FAILED, &error),
        };
        let printed =
            print(&options.output(&TtlJson { id, ttl }, format!("lease {id} renewed for {ttl} s\n")));
        if once || printed.is_err() {
            return printed.err().unwrap_or(ExitCode::SUCCESS);
        }
    }
}
