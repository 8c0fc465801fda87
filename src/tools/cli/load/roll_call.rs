//! Finds out whether the servers that a load has not used are up.
//!
//! **Why.** A load with fewer sessions than servers, or with few requests, may never try a dead server. Its results
//! then look like those of a whole cluster.
//! **Not here**: what a missing server means for the targets (`assessment`).

use ordain_client::Connector;
use ordain_client::instance_quorum::InstanceReports;
use ordain_types::{Instance, ServerId, Span};
use ordain_workload::load::conditions::{Conditions, Participation};

/// How long a server may take to answer. Only a silent server makes the load wait so long.
const TIMEOUT: Span = Span::secs(2);

/// Asks the servers that the load has not used. Each is up if it answers as a part of `instance`, or else missing.
pub(super) fn ask_unused(conditions: &mut Conditions, connector: &Connector, instance: Instance) {
    let servers = (0..).map_while(ServerId::from_index).zip(&conditions.servers);
    let unused: Vec<ServerId> =
        servers.filter(|(_, server)| server.state == Participation::NotAsked).map(|(id, _)| id).collect();
    if unused.is_empty() {
        return;
    }
    let mut reports = InstanceReports::new(conditions.servers.len());
    let have_all_answered = |reports: &InstanceReports| {
        reports.heard().filter(|(server, _)| unused.contains(server)).count() == unused.len()
    };
    if let Ok(mut reader) = connector.reader(TIMEOUT) {
        // After an error, the servers that were not heard count as missing, since nothing shows that they are up.
        drop(reader.ask_all(&mut reports, TIMEOUT, have_all_answered));
    }
    for server in unused {
        let is_up = reports.heard().any(|report| report == (server, instance));
        conditions.servers[server.index()].state = if is_up { Participation::Up } else { Participation::Missing };
    }
}
