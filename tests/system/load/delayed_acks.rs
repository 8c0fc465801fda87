//! At light load, real servers acknowledge to the author alone, and the others still deliver everything.
use crate::support::status::metric;
use crate::support::{Cluster, RawClient, Reply, wait_until};

#[test]
fn only_the_author_is_answered_at_once_and_all_deliver() {
    let cluster = Cluster::start(3);
    let mut client = RawClient::new(&cluster, "local");
    let author = cluster.client_address(1);
    client.open(author);
    let mut request = 0;
    let mut last = 0;
    wait_until("headers to the author alone", || {
        for _ in 0..10 {
            request += 1;
            let said = client.order(author, request, request, &[5], 0);
            let Reply::Ordered { order, .. } = said else { panic!("{said:?}") };
            last = order.get();
        }
        (2..=3).all(|id| metric(&cluster, id, "headers_to_author") > 0)
    });
    wait_until("all to deliver", || (2..=3).all(|id| metric(&cluster, id, "ordered") >= last));
}
