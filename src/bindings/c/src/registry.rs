//! `ordain_registry`: registered participants.
use std::ffi::c_int;

use ordain_binding::ordain::{BacklogState, NodeId, ParticipantSeq, Registry, RegistryError};

use crate::config::{COptions, Config, configured};
use crate::object::Object;
use crate::{CError, Out, cleared, given, report};

#[repr(C)]
pub struct CBacklog {
    participant: u32,
    acked: u64,
    last: u64,
    bytes: u64,
    quota: u64,
    oldest_ts_ns: u64,
}

impl From<BacklogState> for CBacklog {
    fn from(BacklogState { id, acked, last, bytes, quota, oldest, .. }: BacklogState) -> Self {
        let oldest_ts_ns = oldest.unwrap_or_default().get();
        Self { participant: id.get(), acked: acked.get(), last: last.get(), bytes, quota, oldest_ts_ns }
    }
}

type CRegistry = Object<Registry, Vec<CBacklog>>;

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_registry_open(
    config: Option<&Config>,
    options: *const COptions,
    registry: Out<'_, Option<Box<CRegistry>>>,
    error: Out<'_, CError>,
) -> c_int {
    // SAFETY: the caller's promise.
    let open =
        || unsafe { configured(config, options) }.and_then(|it| Ok(it.connector.reader(it.client.timeout)?.into()));
    report(error, || Object::create(registry, "registry", open))
}

fn change(
    registry: Option<&CRegistry>,
    backlog: Out<'_, CBacklog>,
    error: Out<'_, CError>,
    change: impl FnOnce(&mut Registry) -> Result<BacklogState, RegistryError>,
) -> c_int {
    report(error, || {
        let state = given(registry, "registry")?.waiting(true, |registry, _| Ok(change(registry)?))?;
        if let Some(backlog) = backlog {
            backlog.write(state.into());
        }
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_registry_add(
    registry: Option<&CRegistry>,
    participant: u32,
    quota: u64,
    backlog: Out<'_, CBacklog>,
    error: Out<'_, CError>,
) -> c_int {
    change(registry, backlog, error, |registry| registry.add(NodeId::new(participant), (quota > 0).then_some(quota)))
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_registry_ack(
    registry: Option<&CRegistry>,
    participant: u32,
    seq: u64,
    backlog: Out<'_, CBacklog>,
    error: Out<'_, CError>,
) -> c_int {
    change(registry, backlog, error, |registry| registry.ack(NodeId::new(participant), ParticipantSeq::new(seq)))
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_registry_remove(
    registry: Option<&CRegistry>,
    participant: u32,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        given(registry, "registry")?.waiting(true, |registry, _| Ok(registry.remove(NodeId::new(participant))?))
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_registry_list(
    registry: Option<&CRegistry>,
    backlogs: Out<'_, *const CBacklog>,
    count: Out<'_, usize>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let (backlogs, count) = (cleared(backlogs, "backlogs")?, given(count, "count")?.write(0));
        given(registry, "registry")?.waiting(true, |registry, returned| {
            *returned = registry.list()?.into_iter().map(CBacklog::from).collect();
            (*backlogs, *count) = (returned.as_ptr(), returned.len());
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_registry_interrupt(registry: *const CRegistry) {
    // SAFETY: the caller's promise.
    unsafe { Object::interrupt(registry) }
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_registry_close(_: Option<Box<CRegistry>>) {}
