//! A Tx host under tokio: many tasks share one client and await their places.
//!
//! ```text
//! cargo run --release --example tokio
//! ```
//! `AsyncClient` depends on no runtime, so the same calls work under any other.

use ordain::{AsyncClient, Cluster, LocalCluster, NodeId, Options, SendError, Span};

/// Has so many transactions ordered one after the other; returns the order number of the last.
async fn order_all(client: AsyncClient, count: u128) -> Result<u64, SendError> {
    let mut last = 0;
    for _ in 0..count {
        let id = client.new_id().await?;
        let place = client.send(id, &[NodeId::new(1), NodeId::new(2)], b"move 5").await?;
        last = place.order.get();
    }
    Ok(last)
}

/// Runs `tasks` tasks with `each` transactions; returns the largest order number.
fn run(tasks: u128, each: u128) -> Result<u64, Box<dyn std::error::Error>> {
    let local = LocalCluster::start(3)?;
    let cluster = Cluster::new(local.addresses(), &local.identity("bank-3")?);
    let client = AsyncClient::open(cluster, Options { timeout: Span::secs(30), ..Options::default() })?;
    tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
        let spawn = |_| tokio::spawn(order_all(client.clone(), each));
        let tasks: Vec<_> = (0..tasks).map(spawn).collect();
        let mut largest = 0;
        for task in tasks {
            largest = largest.max(task.await??);
        }
        Ok(largest)
    })
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let largest = run(500, 20)?;
    println!("500 tasks asked 20 times each; the last number is {largest}");
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn tasks_of_a_runtime_get_their_places_through_one_client() {
        assert_eq!(super::run(300, 5).unwrap(), 1_500, "numbers are dense");
    }
}
