//! A planned stop of a whole cluster, from one host.
use ordain::wire::client::ToClient;
use ordain::wire::stop::Stop;

use crate::support::status::is_safe;
use crate::support::{Cluster, RawClient, Reply, ordain, wait_for};

/// All servers stop together and cleanly; the command warns of the consequences before and after.
#[test]
fn one_command_stops_all_servers_and_says_that_the_order_is_kept() {
    let mut cluster = Cluster::start_with(3, &["ledger.profile=laptop"]);
    let mut client = RawClient::new(&cluster, "local");
    client.open(cluster.client_address(1));
    assert!(matches!(client.order(cluster.client_address(1), 1, 1, &[9], 0), Reply::Ordered { .. }));
    let output = ordain().args(["stop", "--all", "--config"]).arg(cluster.config()).output().unwrap();
    let (out, told) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
    assert_eq!((output.status.code(), out.lines().count()), (Some(0), 3), "{out}{told}");
    assert!(told.contains("the order is kept") && !told.contains("older version"), "{told}");
    for id in 1..=3 {
        assert_eq!(cluster.ended(id).code(), Some(0), "{}", cluster.log(id));
    }
    assert!((1..=3).any(|id| cluster.log(id).contains("the order ends here")), "{}", cluster.log(1));
    // The command that it printed at last makes a new start possible.
    let command = told.split_once("on its host: ordain ").expect("a command").1.trim().replace("--id N", "--id 1");
    let output = ordain().args(command.split(' ')).output().unwrap();
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    let again = ordain().args(["stop", "--all", "--config"]).arg(cluster.config()).output().unwrap();
    let told = String::from_utf8(again.stderr).unwrap();
    assert_eq!(again.status.code(), Some(69), "{told}");
    assert!(
        told.contains("nothing was stopped") && told.contains("server 3") && !told.contains("the order is kept"),
        "{told}"
    );
}

#[test]
fn nothing_is_stopped_while_a_running_server_cannot_be_reached() {
    let mut cluster = Cluster::start_with(3, &["ledger.profile=laptop"]);
    wait_for("all to be members", || is_safe(&cluster).then_some(()));
    let stale = ["stop", "--all", "--set", "server.3.host=127.0.0.19", "--config"];
    let output = ordain().args(stale).arg(cluster.config()).output().unwrap();
    let told = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(69) && told.contains("nothing was stopped: server 3"), "{told}");
    assert!((1..=3).all(|id| !cluster.has_ended(id)));
}

/// Stopping a server needs the cluster key and a current token from that server; an old datagram does nothing.
#[test]
fn server_is_stopped_by_no_other_principal_and_by_no_old_datagram() {
    let mut cluster = Cluster::start_with(1, &["ledger.profile=laptop"]);
    let address = cluster.client_address(1);
    let ask = |client: &mut RawClient, word: u64| {
        let datagram = client.seal(|body| Stop { word }.put(body).unwrap());
        client.send(address, &datagram);
        let mut told = None;
        // Each question is sent once, so that no late reply passes for that of the next.
        wait_for("a word", || {
            client.receive(|_, message| {
                if let ToClient::StopWord(got) = message {
                    told = Some(got.word);
                }
            });
            told
        })
    };
    let (mut outsider, mut operator) = (RawClient::new(&cluster, "tx-host"), RawClient::new(&cluster, "local"));
    let word = ask(&mut operator, 0);
    assert_ne!(word, 0);
    outsider.send(address, &outsider.seal(|body| Stop { word }.put(body).unwrap()));
    outsider.receive(|_, message| assert!(!matches!(message, ToClient::StopWord(_))));
    // Tokens from eleven seconds ago, and from the future.
    for other in [word - 11_000_000_000, word + 5_000_000_000] {
        assert_ne!(ask(&mut operator, other), 0);
    }
    assert!(!cluster.has_ended(1));
    assert_eq!(ask(&mut operator, word), 0);
    assert_eq!(cluster.ended(1).code(), Some(0));
}
