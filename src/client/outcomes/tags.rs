//! Gives a question another id in each instance of the order (R-SAME-INSTANCE).
//!
//! **Why.** A replica may answer a question from before a restore when the restored server has taken the address. That
//! server cannot tell, and passes the answer on. The old id in it shows the asker that it is of the old history.
//! **Why for each server.** One server of another instance must not void the answers that come through the others.
use ordain_os::simulated::Fix;
use ordain_types::{Instance, SERVERS_MAX, ServerId};

#[derive(Debug, Default)]
pub(super) struct Tags {
    /// The instance in which the first question left. Its tag is 0.
    first: Option<Instance>,
    /// The tag of the instance that each server has named last.
    of_server: [u32; SERVERS_MAX],
}

impl Tags {
    pub(super) fn begin_in(&mut self, instance: Instance) {
        if self.first.is_none() && instance != Instance::NONE {
            self.first = Some(instance);
        }
    }

    pub(super) fn note(&mut self, server: ServerId, instance: Instance) {
        self.begin_in(instance);
        if let Some(first) = self.first
            && instance != Instance::NONE
            && !Fix::TagQuestions.is_undone()
        {
            // Instances are random, so any 32 bits tell them apart.
            let [a, b, c, d, ..] = (instance.get() ^ first.get()).to_le_bytes();
            self.of_server[server.index()] = u32::from_le_bytes([a, b, c, d]);
        }
    }

    pub(super) fn of(&self, server: ServerId) -> u32 {
        self.of_server[server.index()]
    }

    /// Turns a question's id into that for a server, and back. Only 0, which marks an unasked result, gives 0.
    pub(super) fn translate(&self, server: ServerId, id: u32) -> u32 {
        let tag = self.of(server);
        if id == 0 || id == tag { id } else { id ^ tag }
    }
}
