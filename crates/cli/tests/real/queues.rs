//! Queues in an unsharded database: clients that wait for elements, while nodes join and leave.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::support::cluster::{Cluster, info};
use crate::support::resp::request;
use crate::support::{Client, Value, unsharded, wait};
use crate::unsharded::{holder, resize};

/// Pushes numbers while nodes join and drain, and checks what the clients in BLPOP get.
fn each_element_is_popped_once_in_order(
    elements: usize,
    per_push: usize,
    clients: usize,
    resizes: usize,
) {
    let mut cluster = Cluster::start(3);
    let mut leaver = holder(&cluster.ports());
    let stay: Vec<u16> = cluster.ports().into_iter().filter(|port| *port != leaver).collect();
    let consumers: Vec<_> = (0..clients)
        .map(|number| {
            let endpoint = unsharded(stay[number % 2]);
            thread::spawn(move || {
                let mut client = Client::connect(endpoint);
                let mut taken = Vec::new();
                loop {
                    let element = client.call(&["BLPOP", "queue", "0"]).items()[1].text();
                    match element.parse::<usize>() {
                        Ok(element) => taken.push(element),
                        Err(_) => return taken,
                    }
                }
            })
        })
        .collect();
    let endpoint = unsharded(stay[0]);
    let producer = thread::spawn(move || {
        let mut client = Client::connect(endpoint);
        for first in (0..elements).step_by(per_push) {
            let numbers = (first..first + per_push).map(|number| number.to_string());
            let push = ["RPUSH", "queue"].map(str::to_owned).into_iter().chain(numbers);
            let reply = client.call(&push.collect::<Vec<_>>());
            assert!(!reply.is_error(), "{reply:?}");
        }
    });
    for _ in 0..resizes {
        resize(&mut cluster, leaver);
        let ports = cluster.ports();
        leaver = *ports.iter().find(|port| !stay.contains(port)).expect("the node that joined");
    }
    producer.join().expect("every element was accepted");
    let mut client = Client::connect(unsharded(stay[1]));
    consumers.iter().for_each(|_| drop(client.call(&["RPUSH", "queue", "end"])));
    let mut popped = vec![false; elements];
    for consumer in consumers {
        let taken = consumer.join().expect("no error reached a client");
        assert!(taken.is_sorted(), "each client sees rising numbers");
        for element in taken {
            assert!(!std::mem::replace(&mut popped[element], true), "{element} came twice");
        }
    }
    assert!(popped.iter().all(|it| *it), "an element was lost");
}

#[test]
fn each_element_of_a_queue_reaches_one_waiting_client_in_order_while_nodes_come_and_go() {
    each_element_is_popped_once_in_order(4000, 1, 10, 1);
}

#[test]
#[ignore = "takes a minute; scripts/checks/large-migrations runs it"]
fn each_of_a_million_elements_reaches_one_of_a_hundred_waiting_clients() {
    each_element_is_popped_once_in_order(1_000_000, 100, 100, 2);
}

#[test]
fn clients_that_hang_up_in_blmove_lose_no_element_and_in_blpop_one_each_at_most() {
    let mut cluster = Cluster::start(3);
    let leaver = holder(&cluster.ports());
    let stay = *cluster.ports().iter().find(|port| **port != leaver).expect("one that stays");
    let is_over = AtomicBool::new(false);
    // Returns how many clients have hung up, each at another moment after its request.
    let hang_up = |command: &[&str]| {
        let mut clients = 0;
        while !is_over.load(Ordering::Relaxed) {
            let mut client = Client::connect(unsharded(stay));
            client.send(&request(command)).expect("a connection to send on");
            thread::sleep(Duration::from_micros(100 * (clients % 40)));
            clients += 1;
        }
        clients as i64
    };
    let push = || {
        let mut client = Client::connect(unsharded(stay));
        let mut pushed = 0;
        while !is_over.load(Ordering::Relaxed) {
            for queue in ["moving", "popping"] {
                let reply = client.call(&["RPUSH", queue, "element"]);
                assert!(!reply.is_error(), "{reply:?}");
            }
            pushed += 1;
        }
        pushed
    };
    let (pushed, clients) = thread::scope(|scope| {
        let pushed = scope.spawn(push);
        scope.spawn(|| hang_up(&["BLMOVE", "moving", "moved", "LEFT", "RIGHT", "0"]));
        let clients = scope.spawn(|| hang_up(&["BLPOP", "popping", "0"]));
        resize(&mut cluster, leaver);
        is_over.store(true, Ordering::Relaxed);
        (pushed.join().expect("every push"), clients.join().expect("every client"))
    });
    let mut client = Client::connect(unsharded(stay));
    client.call(&["MULTI"]);
    for list in ["moving", "moved", "popping"] {
        client.call(&["LLEN", list]);
    }
    let lengths = client.call(&["EXEC"]).items();
    let [moving, moved, popping] = [0, 1, 2].map(|list: usize| lengths[list].integer());
    assert_eq!(moving + moved, pushed);
    assert!(moved > 0 && popping < pushed, "no client got an element");
    assert!(pushed - popping <= clients, "{pushed} pushed, {popping} left, {clients} clients");
}

#[test]
fn a_push_is_answered_when_the_client_that_has_waited_longest_has_got_its_element() {
    const CLIENTS: usize = 40;
    let cluster = Cluster::start(2);
    let endpoint = unsharded(holder(&cluster.ports()));
    let mut blocked = 0;
    let queues = ["one", "two", "three", "four"].map(|queue| {
        let mut clients: Vec<_> = (0..CLIENTS).map(|_| Client::connect(endpoint)).collect();
        for client in &mut clients {
            client.send(&request(&["BLPOP", queue, "0"])).expect("a connection to send on");
            blocked += 1;
            wait::until("the client waits", Duration::from_secs(10), || {
                info(endpoint, "blocked_clients") == blocked
            });
        }
        (queue, clients)
    });
    thread::scope(|scope| {
        for (queue, clients) in queues {
            scope.spawn(move || {
                let mut producer = Client::connect(endpoint);
                for (number, mut client) in clients.into_iter().enumerate() {
                    let number = number.to_string();
                    let push = [&["RPUSH", queue, &number][..], &["LLEN", queue]];
                    producer.send(&push.map(request).concat()).expect("a connection to send on");
                    let [pushed, left] =
                        [(); 2].map(|()| producer.read().expect("a reply").integer());
                    assert_eq!((pushed, left), (1, 0), "{queue}");
                    let popped = client.read().expect("an element").items();
                    assert_eq!(popped, [queue, &number].map(Value::bulk));
                }
            });
        }
    });
}
