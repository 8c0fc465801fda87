//! Proof of purity: the pure modules, compiled without std. A socket, a clock, a thread, a file or a `HashMap` in them
//! does not compile here.
#![no_std]

extern crate alloc;

#[path = "../../src/clock/mod.rs"]
pub mod clock;
#[path = "../../src/flow/mod.rs"]
pub mod flow;
#[expect(dead_code, reason = "the server, which is not here, calls some methods")]
#[path = "../../src/protocol/mod.rs"]
pub mod protocol;
#[path = "../../src/types/mod.rs"]
pub mod types;
#[expect(dead_code, reason = "a part of `transfer` serves only readers, which are not pure")]
#[path = "../../src/wire/mod.rs"]
pub mod wire;
