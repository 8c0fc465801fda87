//! The settings that a load records in its interval log, by which `ordain hist diff` knows whether runs are comparable.
//!
//! **Why not all flags.** These decide what the cluster is asked to do. The others, such as `--path` or `--spin`, and
//! the cluster itself, are what users change between two runs on purpose.
//! **Invariants**: a setting keeps its name and the spelling of its values, or old logs would differ from new ones.

use ordain_client::sans_io::Choice;
use ordain_hist::about::{Load, RATE, SEARCH};
use ordain_workload::load::workload::{Shape, Workload};
use ordain_workload::load::{Arrival, Skew};

use super::args::{Args, Rate};

pub(super) fn of(args: &Args, workload: Option<&Workload>, shape: Shape) -> Load {
    let mut load = Load::default();
    match &args.rate {
        Rate::PerSecond(rate) => load.set(RATE, rate),
        Rate::List(rates) => load.set(RATE, rates.iter().map(f64::to_string).collect::<Vec<_>>().join(",")),
        Rate::Max => load.set(RATE, SEARCH),
    }
    match workload {
        Some(Workload::Service(ids)) => {
            let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
            load.set("workload", format_args!("service:{}", ids.join(",")));
        }
        _ => load.set("workload", workload.map_or("none", Workload::name)),
    }
    match args.data_from {
        Some(_) => load.set("data_bytes", "from_file"),
        None => load.set("data_bytes", shape.data_bytes),
    }
    match args.skew {
        Skew::Uniform => load.set("skew", "uniform"),
        Skew::Zipf(exponent) => load.set("skew", format_args!("zipf:{exponent}")),
    }
    match args.arrival {
        Arrival::Poisson => load.set("arrival", "poisson"),
        Arrival::Uniform => load.set("arrival", "uniform"),
    }
    match args.server {
        Choice::Server(server) => load.set("server", server),
        _ => load.set("server", "spread"),
    }
    let (least, most) = shape.participants;
    load.set("participants", format_args!("{least}..{most}"));
    load.set("participant_space", shape.participant_space);
    load.set("history", shape.depth);
    load.set("clients", args.clients);
    load.set("in_order", args.in_order);
    load
}
