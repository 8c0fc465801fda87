//! A sender's order holds while its servers are killed.
use ordain::{Ask, NodeId, SendError, Span, SubmitError};

use crate::data::in_order::connect;
use crate::support::status::is_safe;
use crate::support::{Cluster, tx_id, wait_until};

#[ignore = "long"]
#[test]
fn pipelined_sends_keep_their_order_while_each_server_is_killed() {
    const EACH: u64 = 4_000;
    let mut cluster = Cluster::start(3);
    let mut client = connect(&cluster, 0);
    let mut sent = 0;
    let mut ended = 0;
    for id in 1..=3 {
        let all = EACH * u64::from(id);
        while ended < all {
            while sent < all {
                match client
                    .try_send(&Ask { tx: tx_id(sent), participants: &[NodeId::new(7)], depth: 0, user: sent }, b"x")
                {
                    Err(SendError::Submit(SubmitError::Full)) => break,
                    queued => sent += queued.map(|_| 1).unwrap(),
                }
            }
            client.poll(Span::millis(100)).unwrap();
            while let Some(done) = client.next_sent() {
                assert_eq!(done.result.unwrap().order.get(), done.user + 1);
                ended += 1;
                if ended == all - EACH / 2 {
                    cluster.kill(id);
                }
            }
        }
        cluster.spawn(id, &[]);
        wait_until("all to be members", || is_safe(&cluster));
    }
}
