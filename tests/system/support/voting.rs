//! Speaks in the name of a service, without a replica.
use ordain::{Client, NodeId, Place, SendError};
use ordain_wire::data::votes;
use ordain_wire::data::voting::Message;

pub(crate) const HELLO: Message<'_> = Message::Hello { replica: "a", process: 1 };

pub(crate) fn sequence(service: u32) -> NodeId {
    votes::sequence_of(NodeId::new(service)).unwrap()
}

pub(crate) fn say(client: &mut Client, service: u32, message: Message<'_>) -> Result<Place, SendError> {
    let mut data = Vec::new();
    message.write(&mut data);
    let id = client.new_id()?;
    client.send(id, &[sequence(service)], &data)
}
