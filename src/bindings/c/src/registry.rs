//! `ordain_registry`: registered participants, and cursors.
use std::ffi::{c_char, c_int};

use ordain_binding::ordain::{BacklogState, CursorId, NodeId, ParticipantSeq, Registry, Span};
use ordain_binding::{Result, cursor_id, cursor_options};

use crate::config::{COptions, Config, read_settings};
use crate::object::{Object, Returns};
use crate::{CError, Out, report, required, set_to_null, text};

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

#[repr(C)]
pub struct CCursor {
    backlog: CBacklog,
    drop_after_ms: u64,
    is_order: bool,
    name: [u8; 33],
}

impl From<BacklogState> for CCursor {
    fn from(state: BacklogState) -> Self {
        let name = std::array::from_fn(|at| state.cursor.padded().get(at).copied().unwrap_or(0));
        let drop_after_ms = state.drop_after.map_or(0, |span| span.get().div_ceil(1_000_000));
        Self { backlog: state.into(), drop_after_ms, is_order: state.cursor.participant().is_none(), name }
    }
}

pub(crate) unsafe fn cursor(participant: Option<&u32>, name: *const c_char) -> Result<CursorId> {
    // SAFETY: the caller's promise.
    cursor_id(participant.copied(), unsafe { text(name, "name") }?)
}

/// The lists that were returned last.
#[derive(Default)]
pub struct Returned {
    backlogs: Vec<CBacklog>,
    cursors: Vec<CCursor>,
}

impl Returns for Returned {}

type CRegistry = Object<Registry, Returned>;

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_registry_open(
    config: Option<&Config>,
    options: *const COptions,
    registry: Out<'_, Option<Box<CRegistry>>>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let registry = required(registry, "registry")?.write(None);
        // SAFETY: the caller's promise.
        let settings = unsafe { read_settings(config, options) }?;
        *registry =
            Some(Object::open(settings, |settings| Ok(settings.connector.reader(settings.client.timeout)?.into()))?);
        Ok(())
    })
}

fn change(
    registry: Option<&CRegistry>,
    backlog: Out<'_, impl From<BacklogState>>,
    error: Out<'_, CError>,
    change: impl FnOnce(&mut Registry) -> Result<BacklogState>,
) -> c_int {
    report(error, || {
        let state = required(registry, "registry")?.waiting(|registry, _| change(registry))?;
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
    change(registry, backlog, error, |registry| {
        Ok(registry.add(NodeId::new(participant), (quota > 0).then_some(quota))?)
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_registry_ack(
    registry: Option<&CRegistry>,
    participant: u32,
    seq: u64,
    backlog: Out<'_, CBacklog>,
    error: Out<'_, CError>,
) -> c_int {
    change(registry, backlog, error, |registry| Ok(registry.ack(NodeId::new(participant), ParticipantSeq::new(seq))?))
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_registry_remove(
    registry: Option<&CRegistry>,
    participant: u32,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        required(registry, "registry")?.waiting(|registry, _| Ok(registry.remove(NodeId::new(participant))?))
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
        let backlogs = set_to_null(backlogs, "backlogs")?;
        let count = required(count, "count")?.write(0);
        required(registry, "registry")?.waiting(|registry, returned| {
            returned.backlogs = registry.list()?.into_iter().map(CBacklog::from).collect();
            *backlogs = returned.backlogs.as_ptr();
            *count = returned.backlogs.len();
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_registry_add_cursor(
    registry: Option<&CRegistry>,
    participant: Option<&u32>,
    name: *const c_char,
    after: Option<&u64>,
    quota: u64,
    drop_after_ms: Option<&u64>,
    state: Out<'_, CCursor>,
    error: Out<'_, CError>,
) -> c_int {
    // SAFETY: the caller's promise.
    let id = unsafe { cursor(participant, name) };
    let drop_after = drop_after_ms.map(|ms| Span::new(ms.saturating_mul(1_000_000)));
    let options = cursor_options(after.copied(), (quota > 0).then_some(quota), drop_after);
    change(registry, state, error, |registry| Ok(registry.add_cursor(id?, options)?))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_registry_ack_cursor(
    registry: Option<&CRegistry>,
    participant: Option<&u32>,
    name: *const c_char,
    seq: u64,
    state: Out<'_, CCursor>,
    error: Out<'_, CError>,
) -> c_int {
    // SAFETY: the caller's promise.
    let id = unsafe { cursor(participant, name) };
    change(registry, state, error, |registry| Ok(registry.ack_cursor(id?, ParticipantSeq::new(seq))?))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ordain_registry_remove_cursor(
    registry: Option<&CRegistry>,
    participant: Option<&u32>,
    name: *const c_char,
    error: Out<'_, CError>,
) -> c_int {
    // SAFETY: the caller's promise.
    let id = unsafe { cursor(participant, name) };
    report(error, || required(registry, "registry")?.waiting(|registry, _| Ok(registry.remove_cursor(id?)?)))
}

#[unsafe(no_mangle)]
pub extern "C" fn ordain_registry_cursors(
    registry: Option<&CRegistry>,
    cursors: Out<'_, *const CCursor>,
    count: Out<'_, usize>,
    error: Out<'_, CError>,
) -> c_int {
    report(error, || {
        let cursors = set_to_null(cursors, "cursors")?;
        let count = required(count, "count")?.write(0);
        required(registry, "registry")?.waiting(|registry, returned| {
            returned.cursors = registry.cursors()?.into_iter().map(CCursor::from).collect();
            *cursors = returned.cursors.as_ptr();
            *count = returned.cursors.len();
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
