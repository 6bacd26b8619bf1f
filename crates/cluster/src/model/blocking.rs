//! Checks pops that wait for keys of several slots in every order of events (R40).
//!
//! Two clients wait for the same two lists, which lie on different nodes. Elements are pushed, clients leave, and a slot that changes its
//! owner forgets who waits. The pop itself is one step here, because [`super::workspaces`] checks such transactions.

use super::explore::{SearchReport, TransitionSystem, explore};

/// A rule that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum BlockingMutant {
    ReportTakesTheElement,
    UnclaimedElementIsNotOffered,
    ArrivalIgnoresElements,
    LostRequestIsNotRepeated,
    GoneClientPops,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Client {
    /// Its node is about to run the pop.
    #[default]
    Popping,
    /// It has a request for each list.
    Waiting([Request; 2]),
    Served,
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Request {
    Sent,
    Queued,
    /// The report of an element, or the news that the request has ended, is on its way.
    Answered,
}

#[derive(Debug, Clone, Default, Hash)]
struct Owner {
    elements: usize,
    /// The clients whose requests wait here, in the order of their arrival.
    queue: Vec<usize>,
    is_unclaimed: bool,
}

/// The arguments are a client, a list, or both in that order.
#[derive(Debug, Clone, Copy)]
enum Action {
    Pop(usize),
    Arrive(usize, usize),
    Wake(usize),
    OfferAgain(usize),
    Push(usize),
    Leave(usize),
    ChangeOwner(usize),
}

#[derive(Debug, Clone, Default, Hash)]
struct World {
    mutant: Option<BlockingMutant>,
    faults_left: u8,
    pushed: usize,
    owners: [Owner; 2],
    clients: [Client; 2],
    log: Option<Vec<String>>,
}

impl World {
    fn is(&self, mutant: BlockingMutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn set_request(&mut self, client: usize, list: usize, request: Request) {
        if let Client::Waiting(requests) = &mut self.clients[client] {
            requests[list] = request;
        }
    }

    /// Tells as many clients as the list has elements.
    fn report(&mut self, list: usize) {
        use BlockingMutant::*;
        let owner = &mut self.owners[list];
        let told: Vec<_> = owner.queue.drain(..owner.elements.min(owner.queue.len())).collect();
        owner.is_unclaimed = !told.is_empty() && self.mutant != Some(UnclaimedElementIsNotOffered);
        if self.mutant == Some(ReportTakesTheElement) {
            owner.elements -= told.len();
        }
        told.into_iter().for_each(|client| self.set_request(client, list, Request::Answered));
    }

    /// Gives a client its next state, and ends its requests.
    fn end_wait(&mut self, client: usize, next: Client) {
        self.owners.iter_mut().for_each(|owner| owner.queue.retain(|it| *it != client));
        self.clients[client] = next;
    }

    /// Takes an element of the first list that has one.
    fn pop(&mut self) -> bool {
        self.owners.iter_mut().find(|it| it.elements > 0).map(|it| it.elements -= 1).is_some()
    }

    /// Returns the actions that need no fault and no new request.
    fn progress(&self) -> Vec<Action> {
        let mut actions = Vec::from_iter(
            (0..2).filter(|it| self.owners[*it].is_unclaimed).map(Action::OfferAgain),
        );
        for (client, state) in self.clients.iter().enumerate() {
            match state {
                Client::Popping => actions.push(Action::Pop(client)),
                Client::Waiting(requests) => {
                    actions.extend(
                        (0..2)
                            .filter(|it| requests[*it] == Request::Sent)
                            .map(|list| Action::Arrive(client, list)),
                    );
                    actions.extend(
                        requests.contains(&Request::Answered).then_some(Action::Wake(client)),
                    );
                }
                Client::Served | Client::Gone => {}
            }
        }
        actions
    }
}

impl TransitionSystem for World {
    type Action = Action;

    fn actions(&self) -> Vec<Action> {
        let mut actions = self.progress();
        actions.extend((0..2).filter(|_| self.pushed < 3).map(Action::Push));
        if self.faults_left > 0 {
            let present =
                (0..2).filter(|it| !matches!(self.clients[*it], Client::Served | Client::Gone));
            actions.extend(present.map(Action::Leave).chain((0..2).map(Action::ChangeOwner)));
        }
        actions
    }

    fn after(&self, action: &Action) -> Self {
        let mut next = self.clone();
        next.log.iter_mut().for_each(|log| log.push(format!("{action:?}")));
        match *action {
            Action::Pop(client) => {
                next.clients[client] =
                    if next.pop() { Client::Served } else { Client::Waiting([Request::Sent; 2]) };
            }
            Action::Arrive(client, list)
                if self.owners[list].elements > 0
                    && !self.is(BlockingMutant::ArrivalIgnoresElements) =>
            {
                next.set_request(client, list, Request::Answered);
            }
            Action::Arrive(client, list) => {
                next.owners[list].queue.push(client);
                next.set_request(client, list, Request::Queued);
            }
            Action::Wake(client) => next.end_wait(client, Client::Popping),
            Action::OfferAgain(list) => next.report(list),
            Action::Push(list) => {
                next.pushed += 1;
                next.owners[list].elements += 1;
                next.report(list);
            }
            Action::Leave(client) => {
                next.faults_left -= 1;
                if self.clients[client] == Client::Popping
                    && self.is(BlockingMutant::GoneClientPops)
                {
                    next.pop();
                }
                next.end_wait(client, Client::Gone);
            }
            Action::ChangeOwner(list) => {
                next.faults_left -= 1;
                next.owners[list] =
                    Owner { elements: self.owners[list].elements, ..Owner::default() };
                if !self.is(BlockingMutant::LostRequestIsNotRepeated) {
                    self.owners[list]
                        .queue
                        .iter()
                        .for_each(|client| next.set_request(*client, list, Request::Sent));
                }
            }
        }
        next
    }

    fn fault(&self) -> Option<String> {
        let stored: usize = self.owners.iter().map(|it| it.elements).sum();
        let delivered = self.clients.iter().filter(|it| **it == Client::Served).count();
        if stored + delivered != self.pushed {
            return Some("R40: an element is lost or delivered twice".to_owned());
        }
        let is_waiting = self.clients.iter().any(|it| matches!(it, Client::Waiting(_)));
        (is_waiting && stored > 0 && self.progress().is_empty())
            .then(|| "R40: a client waits beside an element".to_owned())
    }

    fn liveness_violation(&self) -> Option<String> {
        // `fault` sees each state in which nothing is left to do.
        None
    }

    fn with_action_log(&self) -> Self {
        Self { log: Some(Vec::new()), ..self.clone() }
    }

    fn action_log(&self) -> Vec<String> {
        self.log.clone().unwrap_or_default()
    }
}

fn search(mutant: Option<BlockingMutant>) -> SearchReport {
    explore(&World { mutant, faults_left: 3, ..World::default() }, 2_000_000)
}

#[test]
fn each_element_reaches_one_waiting_client_in_every_order_of_events() {
    let report = search(None);
    println!("{} states", report.states);
    assert_eq!(report.fault, None);
    assert!(report.complete);
}

#[test]
fn every_mutant_of_blocking_pops_is_found() {
    use BlockingMutant::*;
    for (mutant, words) in [
        (ReportTakesTheElement, "is lost"),
        (GoneClientPops, "is lost"),
        (UnclaimedElementIsNotOffered, "waits"),
        (ArrivalIgnoresElements, "waits"),
        (LostRequestIsNotRepeated, "waits"),
    ] {
        let (fault, _) =
            search(Some(mutant)).fault.unwrap_or_else(|| panic!("{mutant:?} is not found"));
        assert!(fault.contains(words), "{mutant:?}: {fault}");
    }
}
