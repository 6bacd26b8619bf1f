//! Measures one failover in a large cluster: DataNodes without data, and watchers, on real connections. `scripts/checks/namenode-scale` runs it.
//!
//! `scale NAMENODE NODES WATCHERS` needs a new NameNode with one replica that waits for that many nodes, and whose cluster secret is
//! [`support::SECRET`]. It prints one line of JSON.

#[path = "../tests/support/mod.rs"]
mod support;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use annulet_ring::Slot;
use support::{Client, FakeNode, ViewCache, leading_number};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
const STATUS_INTERVAL: Duration = Duration::from_millis(250);
/// Watchers that connect at the same time. The NameNode limits the connections that have not sent a command yet.
const CONNECTING_WATCHERS_MAX: usize = 100;
const IDLE_TIME: Duration = Duration::from_secs(5);

/// What one watcher has received.
#[derive(Default)]
struct Watcher {
    version: AtomicU64,
    bytes: AtomicU64,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [address, nodes, watchers] = &args[..] else {
        return Err("usage: scale NAMENODE NODES WATCHERS".into());
    };
    let mut admin = Client::admin(address).await;
    let mut running = Vec::new();
    let views = ViewCache::default();
    for number in 0..nodes.parse()? {
        let id = format!("node-{number}");
        running.push(FakeNode::start_with_cache(address, &id, "127.0.0.1:0", Some(views.clone())));
    }
    let before = settle(&mut admin, running.len()).await;
    until(|| running.iter().all(|it| it.seen.lock().expect("no panic").view.version() >= before))
        .await;
    let watchers: Vec<Arc<Watcher>> = (0..watchers.parse()?).map(|_| Arc::default()).collect();
    for group in watchers.chunks(CONNECTING_WATCHERS_MAX) {
        for watcher in group {
            tokio::spawn(watch(address.clone(), Arc::clone(watcher)));
        }
        until(|| group.iter().all(|it| it.version.load(Relaxed) >= before)).await;
    }
    let idle_began_s = cpu_seconds(&mut admin).await;
    tokio::time::sleep(IDLE_TIME).await;
    let began_s = cpu_seconds(&mut admin).await;

    let victim = running.pop().ok_or("there are no nodes")?;
    let view = victim.seen.lock().expect("no panic").view.clone();
    let slot = Slot::all()
        .find(|&it| view.owner(it) == Some(&victim.node))
        .ok_or("the node has no slot")?;
    let dead = victim.node.clone();
    let node_bytes = || {
        running.iter().map(|it| it.seen.lock().expect("no panic").config_bytes as u64).sum::<u64>()
    };
    let watcher_bytes = || watchers.iter().map(|it| it.bytes.load(Relaxed)).sum::<u64>();
    let node_bytes_before = node_bytes();
    let watcher_bytes_before = watcher_bytes();
    let began = Instant::now();
    drop(victim);
    let has_failed_over =
        |node: &FakeNode| node.seen.lock().expect("no panic").view.owner(slot) != Some(&dead);
    until(|| running.iter().any(has_failed_over)).await;
    let first_node_ms = began.elapsed().as_millis();
    let nodes_know = async {
        until(|| running.iter().all(has_failed_over)).await;
        began.elapsed().as_millis()
    };
    // The failover is the first change after the kill.
    let watchers_know = async {
        until(|| watchers.iter().all(|it| it.version.load(Relaxed) > before)).await;
        began.elapsed().as_millis()
    };
    let (last_node_ms, last_watcher_ms) = tokio::join!(nodes_know, watchers_know);
    let after = settle(&mut admin, running.len()).await;
    until(|| watchers.iter().all(|it| it.version.load(Relaxed) >= after)).await;
    let report = serde_json::json!({
        "idle_cpu_percent": (began_s - idle_began_s) * 100.0 / IDLE_TIME.as_secs_f64(),
        "first_node_ms": first_node_ms,
        "last_node_ms": last_node_ms,
        "last_watcher_ms": last_watcher_ms,
        "settled_ms": began.elapsed().as_millis(),
        "versions": after - before,
        "node_bytes": node_bytes() - node_bytes_before,
        "watcher_bytes": watcher_bytes() - watcher_bytes_before,
        "cpu_s": cpu_seconds(&mut admin).await - began_s,
    });
    println!("{report}");
    Ok(())
}

async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the cluster is settled with this many members, and returns its topology version.
async fn settle(admin: &mut Client, members: usize) -> u64 {
    loop {
        // STATUS would probe every member.
        let info = admin.call(&["INFO", "cluster"]).await;
        if field(info.text(), "looks_settled") == 1.0
            && field(info.text(), "members") == members as f64
        {
            return field(info.text(), "version") as u64;
        }
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

async fn cpu_seconds(admin: &mut Client) -> f64 {
    let info = admin.call(&["INFO", "server"]).await;
    field(info.text(), "used_cpu_sys") + field(info.text(), "used_cpu_user")
}

fn field(info: &str, name: &str) -> f64 {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.and_then(|it| it.trim().parse().ok()).unwrap_or_else(|| panic!("INFO has no {name}"))
}

/// Subscribes, and reads of each message only its version: parsing all of it would take longer than the NameNode does.
async fn watch(address: String, watcher: Arc<Watcher>) -> std::io::Result<()> {
    let mut stream = BufReader::new(tokio::net::TcpStream::connect(address).await?);
    stream
        .write_all(format!("AUTH {:?}\r\nSUBSCRIBE topology\r\n", support::SECRET).as_bytes())
        .await?;
    let mut line = String::new();
    while stream.read_line(&mut line).await? > 0 {
        if let Some(length) =
            line.trim_end().strip_prefix('$').and_then(|it| it.parse::<usize>().ok())
        {
            let mut bulk = vec![0; length + 2];
            stream.read_exact(&mut bulk).await?;
            let keys = ["\"to_version\":", "\"version\":"];
            if let Some(version) = keys.iter().find_map(|key| leading_number(&bulk, key)) {
                watcher.bytes.fetch_add(length as u64, Relaxed);
                watcher.version.store(version, Relaxed);
            }
        }
        line.clear();
    }
    Ok(())
}
