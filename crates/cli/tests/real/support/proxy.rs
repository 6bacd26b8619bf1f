//! A proxy that recognises frames: it forwards bytes until a certain frame, and then causes a fault.
//!
//! A node is placed behind it by the addresses that it announces, or by the NameNode's address that it is given. So a
//! fault can occur between two certain messages of the real protocol.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::cluster::{Cluster, address, wait_for_port};
use super::wait;

/// The longest time until a trap is triggered.
const TRAP_TIMEOUT: Duration = Duration::from_secs(30);
const READ_BYTES: usize = 64 * 1024;

/// The direction of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From the side that has connected.
    In,
    /// To the side that has connected.
    Out,
}

/// What happens to the frame, and to its connection, when the trap is triggered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameAction {
    /// The frame is forwarded normally.
    Forward,
    /// The connection is closed, and the frame is lost.
    Cut,
    /// The frame is forwarded, and the connection is closed before there can be an answer.
    ForwardAndCut,
}

/// Gets the bytes that arrived together with the frame.
type Action = Box<dyn FnOnce(&[u8]) + Send>;

struct FaultTrigger {
    /// The beginning of the frame, after the number of its parts.
    name: Vec<u8>,
    way: Direction,
    /// Number of matching frames that pass before.
    passes: u32,
    action: Action,
    then: FrameAction,
}

#[derive(Default)]
struct ProxyState {
    trap: Mutex<Option<FaultTrigger>>,
    fired: AtomicU32,
    /// The bytes of both directions; `None`: they are not captured.
    capture: Mutex<Option<Vec<u8>>>,
}

/// A proxy in front of one port.
pub(crate) struct Proxy {
    pub(crate) port: u16,
    state: Arc<ProxyState>,
}

impl ProxyState {
    fn trap(&self) -> MutexGuard<'_, Option<FaultTrigger>> {
        self.trap.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Proxy {
    /// Listens on a port of its own and forwards to `target`, until the test's process ends.
    pub(crate) fn start(target: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let state = Arc::new(ProxyState::default());
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for inner in listener.incoming().flatten() {
                // The target is closed: the connection is dropped, which looks the same to its client.
                let Ok(outer) = TcpStream::connect(("127.0.0.1", target)) else { continue };
                let _ = (inner.set_nodelay(true), outer.set_nodelay(true));
                let is_dead = Arc::new(AtomicBool::new(false));
                pump(&inner, &outer, (Direction::In, &is_dead), &shared);
                pump(&outer, &inner, (Direction::Out, &is_dead), &shared);
            }
        });
        wait_for_port(port);
        Self { port, state }
    }

    /// Captures all bytes from now on.
    pub(crate) fn capturing(self) -> Self {
        *self.state.capture.lock().expect("not poisoned") = Some(Vec::new());
        self
    }

    /// Returns whether the captured bytes contain `text`.
    pub(crate) fn has_captured(&self, text: &str) -> bool {
        let capture = self.state.capture.lock().expect("not poisoned");
        let bytes = capture.as_deref().filter(|it| !it.is_empty()).expect("captured traffic");
        bytes.windows(text.len()).any(|window| window == text.as_bytes())
    }

    pub(crate) fn address(&self) -> String {
        address(self.port)
    }

    /// Sets a trap: at the frame with this name, after `passes` others, `action` runs, and then the frame is forwarded
    /// or not.
    pub(crate) fn set_trap(
        &self,
        (name, way, passes): (&str, Direction, u32),
        then: FrameAction,
        action: impl FnOnce(&[u8]) + Send + 'static,
    ) {
        let name = format!("${}\r\n{name}\r\n", name.len()).into_bytes();
        let action = Box::new(action);
        self.state.fired.store(0, Ordering::Release);
        *self.state.trap() = Some(FaultTrigger { name, way, passes, action, then });
    }

    /// Waits until the trap is triggered. A test without its fault would prove nothing.
    #[track_caller]
    pub(crate) fn wait_until_fired(&self) {
        wait::until("the fault strikes", TRAP_TIMEOUT, || {
            self.state.fired.load(Ordering::Acquire) > 0
        });
    }
}

/// A node whose links to the NameNode and from other nodes lead through proxies.
pub(crate) struct ProxiedNode {
    pub(crate) port: u16,
    pub(crate) pid: u32,
    pub(crate) control: Proxy,
    pub(crate) peer: Proxy,
}

impl ProxiedNode {
    /// Starts a DataNode behind two proxies.
    pub(crate) fn start(cluster: &mut Cluster) -> Self {
        Self::start_behind(cluster, Proxy::start)
    }

    /// Starts a DataNode behind two proxies that capture all bytes.
    pub(crate) fn start_capturing(cluster: &mut Cluster) -> Self {
        Self::start_behind(cluster, |port| Proxy::start(port).capturing())
    }

    fn start_behind(cluster: &mut Cluster, proxy: fn(u16) -> Proxy) -> Self {
        let port = cluster.next_port();
        let control = proxy(cluster.namenode_port());
        let peer = proxy(port + 200);
        let mut proxied = Self { port, pid: 0, control, peer };
        proxied.run(cluster);
        proxied
    }

    /// Starts the node again, after it was killed.
    pub(crate) fn restart(&mut self, cluster: &mut Cluster) {
        drop(cluster.take_node(self.port));
        self.run(cluster);
    }

    fn run(&mut self, cluster: &mut Cluster) {
        let announced = self.peer.address();
        let variables = [("ANNULET_DATANODE__PEER_ANNOUNCE", announced.as_str())];
        self.pid = cluster.start_node_by(self.port, &self.control.address(), &variables);
    }
}

/// Forwards one direction on a thread of its own, until the connection is cut: then it only reads.
fn pump(
    from: &TcpStream,
    to: &TcpStream,
    (way, is_dead): (Direction, &Arc<AtomicBool>),
    state: &Arc<ProxyState>,
) {
    let handles = (from.try_clone(), to.try_clone());
    let (Ok(mut from), Ok(mut to)) = handles else { return };
    let state = Arc::clone(state);
    let is_dead = Arc::clone(is_dead);
    std::thread::spawn(move || {
        let mut bytes = vec![0; READ_BYTES];
        // The end of the forwarded bytes, in which a frame may have begun.
        let mut tail = Vec::new();
        while let Ok(count) = from.read(&mut bytes) {
            if count == 0 {
                break;
            }
            if let Some(capture) = &mut *state.capture.lock().expect("not poisoned") {
                capture.extend_from_slice(&bytes[..count]);
            }
            let then = strike(&state, way, &mut tail, &bytes[..count]);
            if then == FrameAction::ForwardAndCut {
                // Before the frame is forwarded, since its answer must not pass.
                is_dead.store(true, Ordering::Release);
            }
            if is_dead.load(Ordering::Acquire) && then != FrameAction::ForwardAndCut {
                continue;
            }
            if then != FrameAction::Cut && to.write_all(&bytes[..count]).is_err() {
                break;
            }
            if then != FrameAction::Forward {
                let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                return;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    });
}

/// Triggers the trap if the frame is among these bytes.
fn strike(state: &ProxyState, way: Direction, tail: &mut Vec<u8>, bytes: &[u8]) -> FrameAction {
    let mut trap = state.trap();
    let Some(FaultTrigger { name, .. }) = trap.as_ref().filter(|trap| trap.way == way) else {
        tail.clear();
        return FrameAction::Forward;
    };
    let kept = name.len() - 1;
    tail.extend_from_slice(bytes);
    let found = tail.windows(name.len()).filter(|window| *window == &name[..]).count() as u32;
    let cut = tail.len().saturating_sub(kept);
    tail.drain(..cut);
    let Some(set) = trap.as_mut() else { return FrameAction::Forward };
    if found <= set.passes {
        set.passes -= found;
        return FrameAction::Forward;
    }
    fire(state, trap, bytes)
}

fn fire(
    state: &ProxyState,
    mut trap: MutexGuard<'_, Option<FaultTrigger>>,
    bytes: &[u8],
) -> FrameAction {
    let Some(FaultTrigger { action, then, .. }) = trap.take() else { return FrameAction::Forward };
    drop(trap);
    action(bytes);
    state.fired.fetch_add(1, Ordering::Release);
    then
}
