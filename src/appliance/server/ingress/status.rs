//! Answers operators' status queries from the server's metrics, without involving the role `order`.
use ordain_stats::digest::Digest;
use ordain_types::{LocalTime, ServerId};
use ordain_wire::BodyWriter;
use ordain_wire::status::{Look, STATE_HEAD_LEN, StateView};

use crate::description;

const PROGRAM_VERSION: [u16; 3] = [
    number(env!("CARGO_PKG_VERSION_MAJOR")),
    number(env!("CARGO_PKG_VERSION_MINOR")),
    number(env!("CARGO_PKG_VERSION_PATCH")),
];

const fn number(digits: &str) -> u16 {
    match u16::from_str_radix(digits, 10) {
        Ok(number) => number,
        Err(_) => u16::MAX,
    }
}

/// The data with which this server answers operators' status queries.
#[derive(Clone, Debug)]
pub struct About {
    /// Its id.
    pub server: ServerId,
    /// How many servers there are.
    pub servers: usize,
    /// When it began, in ns since 1970.
    pub started_ns: u64,
    /// Its metrics; `None` if it reports none.
    pub digest: Option<Digest>,
    /// Its hardware and settings, as the text of a [`description::Description`].
    pub description: String,
}

impl About {
    /// Encodes the reply to one status query into `to`. The reply is no longer than the query.
    pub(super) fn answer<'b>(&self, look: &Look, now: LocalTime, to: &'b mut [u8], packed: &mut [u8]) -> &'b [u8] {
        let capacity = look.room.saturating_sub(STATE_HEAD_LEN).min(packed.len());
        let figures = if look.nonce == description::NONCE {
            &self.description.as_bytes()[..capacity.min(self.description.len())]
        } else {
            let len = self.digest.as_ref().map_or(0, |digest| digest.pack(&mut packed[..capacity]));
            &packed[..len]
        };
        let state = StateView {
            nonce: look.nonce,
            server: self.server.id(),
            servers: u8::try_from(self.servers).unwrap_or(0),
            version: PROGRAM_VERSION,
            started_ns: self.started_ns,
            now_ns: now.get(),
            figures,
        };
        let mut body = BodyWriter::new(to);
        let fits = state.put(&mut body);
        debug_assert!(fits.is_ok(), "no longer than the question, which fitted a datagram");
        let len = body.len();
        &to[..len]
    }
}
