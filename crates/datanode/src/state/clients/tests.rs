//! Which clients are closed when their buffers take too much memory.

use super::*;

fn client(clients: &Clients, authenticated: bool) -> Arc<Client> {
    let mut session = Session::new(clients.next_id(), "127.0.0.1:1".into(), String::new(), 0);
    session.authenticated = authenticated;
    clients.admit(&session).expect("there is room")
}

#[test]
fn the_client_with_the_largest_buffers_is_closed_when_all_together_take_too_much() {
    let clients = Clients::new(10, 10, 1 << 20);
    let [small, large, last] = [(); 3].map(|()| client(&clients, true));
    let max = clients.buffer_bytes_max();
    clients.measured(&small, requests(max / 4), false);
    clients.measured(&large, requests(max / 4 * 3), false);
    assert_eq!(clients.evicted(), 0, "all may be about to read");
    clients.measured(&last, requests(max / 2), false);
    assert!(large.is_evicted() && !small.is_evicted() && !last.is_evicted());
    assert_eq!(clients.buffer_bytes(), (max / 4 + max / 2) as u64);
    clients.measured(&large, requests(max), false);
    assert_eq!(clients.evicted(), 1, "its buffers are as good as freed");
}

#[test]
fn unauthenticated_clients_have_a_small_account_of_their_own() {
    let clients = Clients::new(10, 10, 1 << 20);
    let authenticated = client(&clients, true);
    let anonymous = client(&clients, false);
    let other = client(&clients, false);
    let max = clients.buffer_bytes_max();
    clients.measured(&authenticated, requests(max - 10), false);
    clients.measured(&other, requests(max / 10), true);
    clients.measured(&anonymous, requests(max / 5), true);
    assert!(anonymous.is_evicted() && !authenticated.is_evicted() && !other.is_evicted());
    clients.measured(&other, requests(10), false);
    assert_eq!(clients.buffer_bytes(), max as u64, "it has shown the password");
    clients.forget(other.session().id);
    assert_eq!(clients.buffer_bytes(), max as u64 - 10);
}

#[test]
fn blocked_clients_are_counted_while_the_registry_is_locked() {
    let clients = Clients::new(2, 2, 1 << 20);
    let both = [(); 2].map(|()| client(&clients, true));
    let [first, second] = both.each_ref().map(|client| clients.begin_blocking(client));
    let registry = clients.open.lock();
    assert_eq!(clients.count_blocked(), 2);
    drop((first, second));
    assert_eq!(clients.count_blocked(), 0);
    drop(registry);
}

#[test]
fn a_client_without_password_gives_its_place_to_a_newcomer() {
    let clients = Clients::new(2, 2, 1 << 20);
    let authenticated = client(&clients, true);
    let anonymous = client(&clients, false);
    client(&clients, true);
    assert!(anonymous.is_evicted() && !authenticated.is_evicted());
    let session = Session::new(9, "127.0.0.1:1".into(), String::new(), 0);
    assert!(clients.admit(&session).is_none(), "all have shown the password");
}

fn requests(bytes: usize) -> BufferUsage {
    BufferUsage { bytes, ..BufferUsage::default() }
}

fn replies(bytes: usize, answers_writes: bool) -> BufferUsage {
    BufferUsage { bytes, reply_bytes: bytes, unsent_bytes: bytes, answers_writes }
}

#[test]
fn one_large_read_is_sent_and_replies_to_writes_are_dropped_last() {
    let clients = Clients::new(10, 10, 1 << 20);
    let max = clients.buffer_bytes_max();
    let [reader, second, poppers @ .., last] = [(); 6].map(|()| client(&clients, true));
    clients.measured(&reader, replies(2 * max, false), false);
    clients.measured(&second, replies(2 * max, false), false);
    assert!(second.is_evicted() && !reader.is_evicted());
    for (popper, bytes) in poppers.iter().zip([10 * max, 2 * max, 2 * max]) {
        clients.measured(popper, replies(bytes, true), false);
    }
    assert!(reader.is_evicted());
    assert_eq!((clients.evicted(), clients.buffer_bytes()), (2, 14 * max as u64));
    clients.measured(&last, replies(max, true), false);
    assert_eq!(clients.buffer_bytes(), 5 * max as u64, "they have a limit, too");
}

#[test]
fn large_requests_wake_the_evictor_once_they_matter_to_the_memory_limit() {
    let clients = Clients::new(10, 10, 1 << 30);
    clients.follow_memory_limit((4 * LARGE_GROWTH_BYTES * LARGE_REQUESTS_SHARE) as u64);
    let writer = client(&clients, true);
    let wakes = [(); 8].map(|()| {
        clients.measured(&writer, requests(LARGE_GROWTH_BYTES), false);
        clients.measured(&writer, requests(0), false);
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        std::pin::pin!(clients.large_requests()).poll(&mut context).is_ready()
    });
    assert_eq!(wakes, [false, false, false, true, false, false, false, true]);
}

#[test]
fn only_connections_that_a_drain_has_closed_linger_also_after_it_is_cancelled() {
    let clients = Clients::new(10, 10, 1 << 20);
    let before = client(&clients, true);
    clients.close_all();
    let during = client(&clients, true);
    clients.reopen();
    let killed = client(&clients, true);
    killed.close();
    assert_eq!([before, during, killed].map(|client| client.lingers()), [true, true, false]);
}
