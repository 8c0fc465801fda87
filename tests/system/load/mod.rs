//! Idle, light and excessive load.

mod breakdown;
mod burst;
mod capacity;
mod command;
mod conditions;
mod delayed_acks;
mod idle_cpu;
mod memory;
mod overload;
mod workloads;
