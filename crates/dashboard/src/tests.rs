//! Tests of access control, events and the limits of the history. `scripts/checks/dashboard` tests the page.

use annulet_cluster::access::ClusterAccess;
use annulet_cluster::activity::Activity;
use annulet_cluster::coordinator::Overview;
use annulet_net::secret::Secret;
use axum::http::Request;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::*;
use crate::events::EventKind;
use crate::state::{DashboardState, HISTORY_BYTES_MAX, NodeReport, PAGE_BYTES_MAX, SampleHistory};
use crate::throttle::{ADDRESSES_MAX, BURST_MAX, PasswordThrottle, REFILL_MS};

const SECRET: &str = "the secret of this cluster";
/// The SHA-256 of "foo".
const HASH: &str = "2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";

fn of_cluster(is_open: bool, is_on_loopback: bool) -> DashboardCredentials {
    let access = move || ClusterAccess { is_open, password_hashes: vec![HASH.to_owned()] };
    let secret = Secret::new(SECRET).expect("long enough");
    DashboardCredentials::Cluster { secret, access: Arc::new(access), is_on_loopback }
}

#[tokio::test]
async fn the_password_of_the_cluster_is_needed_once_it_has_one_and_always_off_loopback() {
    for credentials in [of_cluster(false, true), of_cluster(true, false)] {
        assert_status_with(credentials.clone(), ("host", "localhost"), 401).await;
        for (password, status) in [("foo", 200), (SECRET, 200), (HASH, 401), ("", 401)] {
            let header = format!("Basic {}", BASE64_STANDARD.encode(format!("me:{password}")));
            assert_status_with(credentials.clone(), ("authorization", &header), status).await;
        }
    }
}

/// Asserts the status of several paths for a request with one header, in a cluster without a password.
async fn assert_status(dashboard_password: Option<&str>, header: (&str, &str), status: u16) {
    let credentials = dashboard_password.map(|it| DashboardCredentials::Password(it.to_owned()));
    assert_status_with(credentials.unwrap_or(of_cluster(true, true)), header, status).await;
}

async fn assert_status_with(
    credentials: DashboardCredentials,
    (name, value): (&str, &str),
    status: u16,
) {
    let router = routes::router(AccessPolicy::new(credentials), SharedState::default());
    for path in ["/", "/app.js", "/api/cluster", "/api/history/0"] {
        let request = Request::get(path).header(name, value).body(String::new()).expect("valid");
        let response = routes::respond(&router, request).await;
        assert_eq!(response.status(), status, "{path} with {name}: {value}");
        assert!(response.headers().contains_key("content-security-policy"));
        assert_eq!(response.headers().contains_key("www-authenticate"), status == 401);
    }
}

#[tokio::test]
async fn a_password_is_needed_for_every_path_with_any_user_name() {
    for (credentials, status) in
        [("me:a:b", 200), (":a:b", 200), ("a:b", 401), ("me:a:bc", 401), ("me:", 401), ("", 401)]
    {
        let header = format!("Basic {}", BASE64_STANDARD.encode(credentials));
        assert_status(Some("a:b"), ("authorization", &header), status).await;
    }
    assert_status(Some("a:b"), ("authorization", "Basic ???"), 401).await;
    assert_status(Some("a:b"), ("host", "localhost"), 401).await;
}

fn client(number: usize) -> Option<http::ClientNetwork> {
    Some(http::ClientNetwork((number as u32).to_be_bytes().into()))
}

#[test]
fn wrong_passwords_throttle_only_their_address_and_only_for_a_while() {
    let mut throttle = PasswordThrottle::default();
    let mut admitted = |number, is_right, now_ms| {
        (0..100).filter(|_| throttle.admit(client(number), is_right, now_ms)).count() as u64
    };
    assert_eq!(admitted(1, false, 0), BURST_MAX);
    assert_eq!([admitted(1, true, 0), admitted(2, true, 0)], [0, 100]);
    assert_eq!([admitted(1, true, REFILL_MS), admitted(1, false, REFILL_MS)], [100, 1]);
    assert_eq!(admitted(1, false, 1000 * REFILL_MS), BURST_MAX);
}

#[test]
fn addresses_beyond_the_limit_share_their_attempts() {
    let mut throttle = PasswordThrottle::default();
    let admitted =
        (0..2 * ADDRESSES_MAX).filter(|&number| throttle.admit(client(number), false, 0));
    assert_eq!(admitted.count(), ADDRESSES_MAX + BURST_MAX as usize);
}

#[tokio::test]
async fn without_a_password_only_loopback_names_are_served() {
    for host in ["localhost", "localhost:8080", "127.0.0.1:7100", "[::1]", "[::1]:7100"] {
        assert_status(None, ("host", host), 200).await;
    }
    for host in ["example.com:7100", "localhost.example.com", "127.0.0.1.example.com:80", ""] {
        assert_status(None, ("host", host), 403).await;
    }
    assert_status(None, ("x-forwarded-host", "localhost"), 403).await;
}

#[test]
fn a_port_that_other_machines_can_reach_needs_a_password() {
    let is_on = |listen: Option<&str>, password: Option<&str>| {
        let [dashboard_listen, dashboard_password] =
            [listen, password].map(|it| it.map(String::from));
        let config = Config { dashboard_listen, dashboard_password, ..Config::default() };
        Dashboard::reserve(&config).map(|it| it.is_some()).map_err(|error| error.to_string())
    };
    assert_eq!(is_on(None, None), Ok(false));
    assert_eq!(is_on(Some("off"), None), Ok(false));
    assert_eq!(is_on(Some("127.0.0.1:0"), None), Ok(true));
    assert_eq!(is_on(Some("0.0.0.0:0"), Some("sesame")), Ok(true));
    assert!(
        is_on(Some("0.0.0.0:0"), None).expect_err("refused").contains("set dashboard_password")
    );
}

#[test]
fn the_history_is_limited_by_age_and_size_and_comes_in_pages() {
    let mut history = SampleHistory::default();
    for minute in [1, 10, 20] {
        history.push(minute * 60_000, minute.to_string());
    }
    assert_eq!([0, 600_000].map(|after_ms| history.page_json(after_ms)), ["[10,20]", "[20]"]);
    let sample = |number: usize| format!("{number:04}").repeat(PAGE_BYTES_MAX / 4);
    (1..=100).for_each(|number| history.push(number as u64, sample(number)));
    assert!(
        history.page_json(0) == format!("[{}]", sample(101 - HISTORY_BYTES_MAX / PAGE_BYTES_MAX))
    );
}

#[test]
fn the_latency_covers_only_the_calls_since_the_previous_report() {
    let report = |fast, slow| Activity {
        latencies: [(10, fast), (9000, slow)].into(),
        ..Activity::default()
    };
    let p99 = |fast, slow| state::percentile_between(&report(500, 500), &report(fast, slow), 99);
    assert_eq!([p99(599, 501), p99(598, 502), p99(500, 500)], [Some(10), Some(9000), None]);
    assert_eq!(p99(7, 0), Some(10), "after CONFIG RESETSTAT");
    let max = state::percentile_between(&report(500, 500), &report(9999, 501), 100);
    assert_eq!(max, Some(9000));
}

#[test]
fn the_dashboard_is_watched_only_for_a_while_after_a_request() {
    let mut state = state::DashboardState::default();
    assert!(!state.is_watched(1000));
    state.cluster_json(1000);
    assert!(state.is_watched(3000) && !state.is_watched(21_000));
}

/// Returns an overview with one death for each number of lost slots, the newest first.
fn overview(generation: u64, lost_slots: &[usize]) -> Overview {
    let loss = |slots| json!({ "node": "a", "seconds_ago": 0, "slots": slots, "databases": [] });
    let status = json!({
        "settled": true, "reasons": [], "cluster_id": "", "version": 1, "generation": generation, "members": 0, "slots_assigned": 0,
        "moves": { "planned": 0, "under_way": 0, "done": 0, "total": 0 }, "losses": Vec::from_iter(lost_slots.iter().map(loss)),
    });
    let document = json!({ "status": status, "nodes": [], "owners": {}, "migrations": [], "dead_nodes": lost_slots.len() });
    let mut overview: Overview = serde_json::from_value(document).expect("valid");
    overview.status.replication.replicas = 1;
    overview
}

/// Returns the state of a dashboard that knows nodes with these ids.
fn state_with(ids: &[&str]) -> DashboardState {
    let node = |id| {
        json!({
            "id": id, "state": "active", "slots": 1, "keys": 0, "memory_bytes": 0, "connections": 0, "connected": true, "weight": 1,
            "pid": 1, "incarnation": "00", "client": "", "cluster": "", "peer": "", "drain": "",
        })
    };
    let nodes = ids.iter().map(|id| serde_json::from_value(node(id)).expect("valid")).collect();
    let mut state = DashboardState::default();
    state.set_overview(Overview { nodes, ..overview(1, &[]) }, 0);
    state
}

/// Adds the sample at `now_ms` with these answers, and returns its nodes.
fn sample(state: &mut DashboardState, now_ms: u64, answers: &[(&str, Activity)]) -> Value {
    let report = |(id, activity): &(&str, Activity)| {
        ((*id).to_owned(), NodeReport { at_boot_ms: now_ms, activity: activity.clone() })
    };
    state.add_sample(answers.iter().map(report).collect(), now_ms);
    let page: Value = serde_json::from_str(&state.history.page_json(now_ms - 1)).expect("JSON");
    page[0]["nodes"].clone()
}

#[test]
fn errors_count_from_the_start_of_a_new_node_and_across_a_missed_answer() {
    let mut state = state_with(&["new", "old"]);
    let answer = |uptime_ms, errors| Activity {
        uptime_ms,
        errors: [("ERR".to_owned(), errors)].into(),
        ..Activity::default()
    };
    let nodes =
        sample(&mut state, 100_000, &[("new", answer(900, 500)), ("old", answer(90_000, 7))]);
    assert_eq!(nodes["new"]["errors"]["ERR"], 500);
    assert_eq!(nodes["old"]["errors"], Value::Null);
    sample(&mut state, 102_000, &[]);
    let nodes = sample(&mut state, 104_000, &[("new", answer(4900, 520))]);
    assert_eq!(nodes["new"]["errors"]["ERR"], 20);
    assert_eq!(nodes["new"]["counted_ms"], 4000);
}

#[test]
fn the_nodes_of_one_process_divide_its_cpu_time_by_their_work() {
    let ids = ["busy", "idle", "alone"];
    let answer = |process, work_micros| Activity {
        uptime_ms: 1000,
        cpu_ms: 900,
        process,
        work_micros,
        ..Activity::default()
    };
    let answers = [("busy", answer(1, 500_000)), ("idle", answer(1, 0)), ("alone", answer(2, 0))];
    let nodes = sample(&mut state_with(&ids), 100_000, &answers);
    assert_eq!(ids.map(|id| nodes[id]["cpu_ms"].as_u64()), [899, 0, 900].map(Some));
}

#[test]
fn an_open_dashboard_asks_for_no_key_names_while_the_leader_is_silent() {
    let mut state = state_with(&["a"]);
    assert_eq!(state.nodes_to_poll().len(), 1);
    state.error = Some("no leader is known".to_owned());
    assert!(state.nodes_to_poll().is_empty());
    state.leader_access = Some(ClusterAccess::default());
    assert_eq!(state.nodes_to_poll().len(), 1);
}

#[test]
fn each_death_is_reported_once_also_across_a_change_of_leader() {
    use EventKind::{Failover, Leader, Loss};
    let kinds =
        |before, now| Vec::from_iter(events::between(before, now, 0).iter().map(|it| it.kind));
    let one = overview(1, &[0]);
    let two = overview(1, &[7, 0]);
    let next_leader = overview(2, &[0]);
    assert_eq!(kinds(None, &two), [Failover, Loss]);
    assert_eq!(kinds(Some(&one), &two), [Loss]);
    assert_eq!(kinds(Some(&two), &two), []);
    assert_eq!(kinds(Some(&two), &next_leader), [Failover, Leader]);
}
