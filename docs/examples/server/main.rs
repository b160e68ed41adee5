//! Embeds a dkv member, and puts and watches a key through an ordinary etcd client.
//!
//! Run it with `cargo run` in this directory. Building `etcd-client` needs `protoc`.

use std::error::Error;
use std::{env, fs, process};

use dkv::embed::Builder;
use etcd_client::Client;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let directory = env::temp_dir().join(format!("dkv-example-{}", process::id()));
    let member = Builder::new(&directory).start().await?;
    member.ready().await?;

    let mut client = Client::connect([member.client_url()], None).await?;
    let mut watch = client.watch("greeting", None).await?;
    watch.message().await?; // The first response confirms the watch.
    client.put("greeting", "hello", None).await?;

    let response = watch.message().await?.ok_or("the watch has ended")?;
    for pair in response.events().iter().filter_map(|event| event.kv()) {
        println!("{} = {} at revision {}", pair.key_str()?, pair.value_str()?, pair.mod_revision());
    }

    member.stop().await?;
    Ok(fs::remove_dir_all(directory)?)
}
