//! A tour of the Rust client: TTLs, a shared counter, a lock, compare-and-set, batches and a scan.
//!
//! Run it with `cargo run --example client -- 127.0.0.1:5000 [more nodes]`.

use std::error::Error;
use std::time::Duration;

use futures_util::TryStreamExt;
use trellis::client::{Client, ErrorKind, Level, Lifetime};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let nodes: Vec<String> = std::env::args().skip(1).collect();
    tour(&nodes).await
}

/// Runs each example and checks its result.
pub(crate) async fn tour(nodes: &[String]) -> Result<(), Box<dyn Error>> {
    let client = Client::connect(nodes).await?;
    println!("connected, members: {}", client.members().join(" "));

    // A session that expires after half an hour.
    client.set("session:7", "user 42").ttl(Duration::from_secs(1800)).await?;
    assert_eq!(client.get("session:7").await?.as_deref(), Some(&b"user 42"[..]));
    assert!(matches!(client.ttl("session:7").await?, Lifetime::Left(left) if left <= Duration::from_secs(1800)));
    println!("stored a session");

    // Eight tasks increment one counter. Each increment is applied once, on a majority of replicas.
    client.delete("visits").await?;
    let tasks = (0..8).map(|_| {
        let client = client.clone();
        tokio::spawn(async move {
            for _ in 0..25 {
                client.incr("visits", 1).consistency(Level::Quorum).await?;
            }
            Ok::<_, trellis::client::Error>(())
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await??;
    }
    let visits = client.get("visits").consistency(Level::Quorum).await?;
    assert_eq!(visits.as_deref(), Some(&b"200"[..]));
    println!("eight tasks counted to 200");

    // The first client to create the key holds the lock. Deleting by version releases only that acquisition.
    client.delete("lock").await?;
    assert!(client.set("lock", "me").ttl(Duration::from_secs(10)).if_absent().await?);
    assert!(!client.set("lock", "you").ttl(Duration::from_secs(10)).if_absent().await?);
    let mine = client.get_item("lock").await?.ok_or("the lock is missing")?;
    assert!(client.delete_version("lock", mine.version).await?);
    println!("acquired and released a lock");

    // Compare-and-set: retry if the value changed after it was read.
    client.set("cart", "bread").await?;
    while let Some(item) = client.get_item("cart").await? {
        let longer = [&item.value[..], b",butter"].concat();
        if client.set("cart", longer).if_version(item.version).await? {
            break;
        }
    }
    assert_eq!(client.get("cart").await?.as_deref(), Some(&b"bread,butter"[..]));
    println!("a cart was changed");

    // Batches, a pattern scan and a raw command.
    client.set_many((0..1000).map(|n| (format!("item:{n}"), n.to_string()))).await?;
    let values = client.get_many(["item:0", "item:999", "item:1000"]).await?;
    assert_eq!(values.iter().map(Option::is_some).collect::<Vec<_>>(), [true, true, false]);
    let mut items: Vec<_> = client.scan("item:*").try_collect().await?;
    items.sort_unstable();
    items.dedup();
    assert_eq!(items.len(), 1000);
    println!("1000 items were stored and found; DBSIZE is {:?}", client.command(["DBSIZE"]).await?);

    // An error has a kind and reports whether the operation was applied.
    let error = client.incr("session:7", 1).await.err().ok_or("incrementing text should fail")?;
    assert_eq!(error.kind(), ErrorKind::Command);
    println!("rejected as expected: {error} (applied: {:?})", error.applied());

    client.close().await;
    Ok(())
}
