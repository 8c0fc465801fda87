//! How a process becomes a member: bootstrap, rejoin and promotion; and what members negotiate.

pub mod bootstrap;
pub(crate) mod features;
pub(crate) mod instance_loss;
pub(crate) mod promotion;
pub(crate) mod rejoin;
pub(crate) mod settings_exchange;
