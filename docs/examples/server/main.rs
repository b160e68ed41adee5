//! Embeds a dkv member, and uses a watch, a lease and a transaction through its client.
//!
//! Run it with `cargo run` in this directory.

use std::error::Error;
use std::time::Duration;
use std::{env, fs, process};

use dkv::embed::{Builder, Client, RequestError, Watcher};
use dkv::kv::{Compare, KeyRange, Put, Relation, SimpleOp, Target, Txn};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let directory = env::temp_dir().join(format!("dkv-example-{}", process::id()));
    let member = Builder::new(&directory).start().await?;
    member.ready().await?;

    let client = member.client();
    let mut watcher = client.watch(KeyRange::prefix("greeting")).await?;

    client.put("greeting", "hello").await?;
    print_next(&mut watcher).await?;

    assert!(swap(&client, "greeting", "hello", "goodbye").await?);
    print_next(&mut watcher).await?;

    // The key lives as long as its lease.
    let lease = client.grant_lease(Duration::from_secs(60)).await?;
    client.put_with_lease("greeting/today", "good morning", lease.id).await?;
    print_next(&mut watcher).await?;
    client.revoke_lease(lease.id).await?;
    print_next(&mut watcher).await?;

    member.stop().await?;
    Ok(fs::remove_dir_all(directory)?)
}

/// Sets `key` to `new` if its value is `old`. Returns whether it was.
async fn swap(client: &Client, key: &str, old: &str, new: &str) -> Result<bool, RequestError> {
    let keys = KeyRange::One(key.into());
    let is_old = Compare { keys, target: Target::Value(old.into()), relation: Relation::Equal };
    let put = SimpleOp::Put(Put::new(key, new));
    let txn = Txn { compares: vec![is_old], then: vec![put], otherwise: vec![] };
    Ok(client.transaction(txn).await?.outcome.succeeded)
}

async fn print_next(watcher: &mut Watcher) -> Result<(), RequestError> {
    for event in watcher.next().await? {
        let key = String::from_utf8_lossy(&event.key);
        let revision = event.revision.0;
        match event.record {
            Some(record) => println!("{key} = {} at revision {revision}", String::from_utf8_lossy(&record.value)),
            None => println!("{key} was deleted at revision {revision}"),
        }
    }
    Ok(())
}
