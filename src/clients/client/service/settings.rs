//! What a replica was told.
use std::fmt;

use ordain_service::Options;
use ordain_types::Instance;
use ordain_wire::data::cursor::CursorId;

use crate::connector::Connector;

#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) connector: Connector,
    pub(super) cursor: CursorId,
    pub(super) options: Options,
}

impl Settings {
    pub(super) fn warn(&self, text: impl fmt::Display) {
        let Options { name, service, .. } = &self.options;
        self.connector.warnings.say(format_args!("replica {name} of participant {service}: {text}"));
    }

    pub(super) fn connector_to(&self, instance: Instance) -> Connector {
        self.connector.clone().with_instance(instance)
    }
}
