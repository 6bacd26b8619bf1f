//! Tests of the registry of clients.

use super::*;
use crate::state::buffer_budget::BudgetInputs;

/// Returns a registry for `clients_max` clients, whose buffers have a limit of `buffer_bytes`.
pub(crate) fn registry(clients_max: usize, buffer_bytes: usize) -> Clients {
    let inputs = BudgetInputs { maxmemory_clients: buffer_bytes as u64, ..BudgetInputs::default() };
    Clients::new(clients_max, clients_max, Arc::new(BufferBudget::new(inputs)))
}

pub(crate) fn client(clients: &Clients, authenticated: bool) -> Arc<Client> {
    let mut session = Session::new(clients.next_id(), "127.0.0.1:1".into(), String::new(), 0);
    session.authenticated = authenticated;
    clients.admit(&session).expect("there is room")
}

#[test]
fn blocked_clients_are_counted_while_the_registry_is_locked() {
    let clients = registry(2, 1 << 20);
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
    let clients = registry(2, 1 << 20);
    let authenticated = client(&clients, true);
    let anonymous = client(&clients, false);
    client(&clients, true);
    assert!(anonymous.is_evicted() && !authenticated.is_evicted());
    let session = Session::new(9, "127.0.0.1:1".into(), String::new(), 0);
    assert!(clients.admit(&session).is_none(), "all have shown the password");
}

#[test]
fn only_connections_that_a_drain_has_closed_linger_also_after_it_is_cancelled() {
    let clients = registry(10, 1 << 20);
    let before = client(&clients, true);
    clients.close_all();
    let during = client(&clients, true);
    clients.reopen();
    let killed = client(&clients, true);
    killed.close();
    assert_eq!([before, during, killed].map(|client| client.lingers()), [true, true, false]);
}
