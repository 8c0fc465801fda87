//! Idle, light and excessive load.

pub(crate) mod burst;
pub(crate) mod command;
pub(crate) mod delayed_acks;
pub(crate) mod idle_cpu;
pub(crate) mod memory;
pub(crate) mod overload;
