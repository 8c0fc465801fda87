#![expect(unsafe_code, reason = "the system call bpf, which nix lacks")]
//! The XDP program: it redirects whole UDP datagrams for our addresses and ports to their sockets, and passes all else.
//!
//! A redirected frame has its arrival time (`CLOCK_TAI`) in its first eight bytes, over the MAC addresses. Not every
//! driver has room for metadata.
//! **Why it is assembled here.** It is a few comparisons for each address and port. A compiled one would need clang in
//! the build, and a loader of twenty crates.
//! **Invariants**: a frame that is passed is unchanged. Source: bpf(2), Documentation/bpf/standardization.
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd};

use super::packet::{ETHERNET, IPV4, IPV6, UDP};
use super::socket::RECEIVED_MAX;

// Commands, types and helpers of linux/bpf.h.
const MAP_CREATE: u32 = 0;
const MAP_LOOKUP: u32 = 1;
const MAP_UPDATE: u32 = 2;
const MAP_DELETE: u32 = 3;
const PROGRAM_LOAD: u32 = 5;
const PROGRAM_BY_ID: u32 = 13;
const OBJECT_INFO: u32 = 15;
const LINK_CREATE: u32 = 28;
const ARRAY: u32 = 2;
const XSKMAP: u32 = 17;
const PROGRAM_XDP: u32 = 6;
const ATTACH_XDP: u32 = 37;
const NATIVE: u32 = 4;
const REDIRECT_MAP: u32 = 51;
const TAI_NS: u32 = 208;
const XDP_PASS: u32 = 2;
const XDP_REDIRECT: u32 = 4;
/// In place of the source register of `LOAD_MAP`: the constant is a map's file descriptor.
const PSEUDO_MAP_FD: u8 = 1;
/// The same, but what is loaded is the address of the map's first value.
const PSEUDO_MAP_VALUE: u8 = 2;

// Opcodes. Those without `_REGISTER` take a constant.
const ADD: u8 = 0x07;
const ADD_REGISTER: u8 = 0x0f;
const MULTIPLY: u8 = 0x27;
const AND: u8 = 0x57;
const MODULO: u8 = 0x97;
const MOVE: u8 = 0xb7;
const MOVE_REGISTER: u8 = 0xbf;
const LOAD_MAP: u8 = 0x18;
const LOAD_32: u8 = 0x61;
const LOAD_16: u8 = 0x69;
const LOAD_8: u8 = 0x71;
const STORE_32_CONSTANT: u8 = 0x62;
const STORE_64: u8 = 0x7b;
const IF_ABOVE_REGISTER: u8 = 0x2d;
const IF_AT_MOST_REGISTER: u8 = 0xbd;
const IF_NOT: u8 = 0x56;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;

// Registers. A call takes its arguments from 1 on, returns in 0, and keeps 6 to 9.
const RESULT: u8 = 0;
const ARG_1: u8 = 1;
const ARG_2: u8 = 2;
const ARG_3: u8 = 3;
const SCRATCH: u8 = 5;
const CONTEXT: u8 = 6;
const DATA: u8 = 7;
const END: u8 = 8;

// Offsets in `struct xdp_md`.
const DATA_AT: usize = 0;
const END_AT: usize = 4;
const DEVICE_AT: usize = 12;
const QUEUE_AT: usize = 16;

/// `struct bpf_insn`.
#[derive(Clone, Copy)]
#[repr(C)]
struct Instruction {
    opcode: u8,
    registers: u8,
    offset: u16,
    constant: u32,
}

fn word(number: usize) -> u32 {
    u32::try_from(number).expect("sizes, offsets and counts are small")
}

fn op(opcode: u8, to: u8, from: u8, offset: usize, constant: u32) -> Instruction {
    let offset = u16::try_from(offset).expect("frames and blocks are short");
    Instruction { opcode, registers: to | (from << 4), offset, constant }
}

/// Makes every condition in `code` jump to its end.
fn block(mut code: Vec<Instruction>) -> Vec<Instruction> {
    // A jump's offset is the number of instructions that it skips. The jumps of an inner block have theirs already.
    for (behind, instruction) in (0..).zip(code.iter_mut().rev()) {
        if [IF_NOT, IF_ABOVE_REGISTER, IF_AT_MOST_REGISTER].contains(&instruction.opcode) && instruction.offset == 0 {
            instruction.offset = behind;
        }
    }
    code
}

/// Datagrams to one address go to one of `count` sockets from slot `first` on, chosen by the sender's port.
pub(super) struct Rule {
    pub(super) to: SocketAddr,
    pub(super) first: usize,
    pub(super) count: usize,
}

/// Leaves the block if `condition` holds between `len` and the length of the frame, in that order.
fn length(condition: u8, len: usize) -> [Instruction; 3] {
    [op(MOVE_REGISTER, SCRATCH, DATA, 0, 0), op(ADD, SCRATCH, 0, 0, word(len)), op(condition, SCRATCH, END, 0, 0)]
}

/// Leaves the block if the frame has more than `len_max` bytes.
fn leave_if_longer_than(len_max: usize) -> [Instruction; 3] {
    // The condition is `len_max + 1 <= length of the frame`.
    length(IF_AT_MOST_REGISTER, len_max + 1)
}

/// Leaves the block unless `register` holds `value`. The jump's offset is 0 until `block` fills it in.
fn leave_unless_equal(register: u8, value: u32) -> Instruction {
    op(IF_NOT, register, 0, 0, value)
}

/// Requires these one, two or four bytes at `offset`, in the bits of `mask`.
fn require(offset: usize, bytes: &[u8], mask: [u8; 4]) -> [Instruction; 3] {
    let mut value = [0; 4];
    value[..bytes.len()].copy_from_slice(bytes);
    let load = match bytes.len() {
        1 => LOAD_8,
        2 => LOAD_16,
        _ => LOAD_32,
    };
    [
        op(load, SCRATCH, DATA, offset, 0),
        op(AND, SCRATCH, 0, 0, u32::from_le_bytes(mask)),
        leave_unless_equal(SCRATCH, u32::from_le_bytes(value)),
    ]
}

impl Rule {
    /// The BPF instructions that redirect this rule's datagrams to their socket, and stamp them with the time.
    /// Any other frame leaves this block of instructions by a jump to its end, where the next rule begins.
    ///
    /// The arguments of `op` are the opcode, the destination and source registers, an offset and a constant.
    fn code(&self, map: &SocketMap, redirected: &RedirectFlag) -> Vec<Instruction> {
        let udp = ETHERNET + if self.to.is_ipv4() { IPV4 } else { IPV6 };
        let mut code = self.filter(udp);
        code.extend([
            // Prepare the call `bpf_redirect_map(map, key, fallback)`.
            // The key is `queue * map.sockets + first + source_port % 251 % count`, with the port in network order.
            op(LOAD_16, ARG_2, DATA, udp, 0),
            // A prime first, so that both bytes of the port count.
            op(MODULO, ARG_2, 0, 0, 251),
            op(MODULO, ARG_2, 0, 0, word(self.count)),
            op(ADD, ARG_2, 0, 0, word(self.first)),
            op(LOAD_32, SCRATCH, CONTEXT, QUEUE_AT, 0),
            op(MULTIPLY, SCRATCH, 0, 0, word(map.sockets)),
            op(ADD_REGISTER, ARG_2, SCRATCH, 0, 0),
            op(LOAD_MAP, ARG_1, PSEUDO_MAP_FD, 0, map.fd.as_raw_fd().cast_unsigned()),
            // Loading a map takes two instructions.
            op(0, 0, 0, 0, 0),
            // The fallback is the call's result if the queue has no socket.
            op(MOVE, ARG_3, 0, 0, XDP_PASS),
            op(CALL, 0, 0, 0, REDIRECT_MAP),
            leave_unless_equal(RESULT, XDP_REDIRECT),
            // Write the time over the frame's first eight bytes. They hold MAC addresses, which are no longer needed.
            op(CALL, 0, 0, 0, TAI_NS),
            op(STORE_64, DATA, RESULT, 0, 0),
            // Raise the flag. The jump skips the store if it is raised already, so that queues do not contend for it.
            op(LOAD_MAP, ARG_1, PSEUDO_MAP_VALUE, 0, number(&redirected.0)),
            op(0, 0, 0, 0, 0),
            op(LOAD_32, SCRATCH, ARG_1, 0, 0),
            op(IF_NOT, SCRATCH, 0, 1, 0),
            op(STORE_32_CONSTANT, ARG_1, 0, 0, 1),
            op(MOVE, RESULT, 0, 0, XDP_REDIRECT),
            op(EXIT, 0, 0, 0, 0),
        ]);
        block(code)
    }

    /// The instructions that leave the block unless the frame is a whole UDP datagram to this rule's address. `udp` is
    /// the offset of the UDP header.
    fn filter(&self, udp: usize) -> Vec<Instruction> {
        const ETHER_TYPE_AT: usize = 12;
        const PROTOCOL_UDP: u8 = 17;
        let equal = |offset, bytes: &[u8]| require(offset, bytes, [0xff; 4]);
        let has_udp_header = length(IF_ABOVE_REGISTER, udp + UDP);
        let is_to_port = equal(udp + 2, &self.to.port().to_be_bytes());
        let mut checks = vec![has_udp_header, is_to_port];
        match self.to.ip() {
            IpAddr::V4(ip) => {
                let is_ipv4 = equal(ETHER_TYPE_AT, &[0x08, 0x00]);
                let has_no_options = equal(ETHERNET, &[0x45]);
                let is_no_fragment = require(ETHERNET + 6, &[0, 0], [0x3f, 0xff, 0, 0]);
                let is_udp = equal(ETHERNET + 9, &[PROTOCOL_UDP]);
                let is_to_address = equal(ETHERNET + 16, &ip.octets());
                checks.extend([is_ipv4, has_no_options, is_no_fragment, is_udp, is_to_address]);
            }
            IpAddr::V6(ip) => {
                let is_ipv6 = equal(ETHER_TYPE_AT, &[0x86, 0xdd]);
                // This also rules out an extension header, such as that of a fragment.
                let is_udp = equal(ETHERNET + 6, &[PROTOCOL_UDP]);
                checks.extend([is_ipv6, is_udp]);
                // The destination address is compared four bytes at a time.
                checks.extend((0..4).map(|at| equal(ETHERNET + 24 + 4 * at, &ip.octets()[4 * at..][..4])));
            }
        }
        checks.into_flattened()
    }
}

/// A pointer as two words of an attribute.
fn pointer<T>(to: *const T) -> [u32; 2] {
    let [a, b, c, d, high @ ..] = (to.expose_provenance() as u64).to_le_bytes();
    [u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes(high)]
}

/// Calls bpf(2) with an attribute that begins with these words.
///
/// # Safety
/// The pointers among them must be valid for what the command reads and writes.
unsafe fn bpf(command: u32, words: &[u32]) -> io::Result<i32> {
    let mut attribute = [0; 32];
    attribute[..words.len()].copy_from_slice(words);
    // SAFETY: the attribute has the size given, and the caller answers for its pointers.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, attribute.as_mut_ptr(), size_of_val(&attribute)) };
    i32::try_from(result).ok().filter(|result| *result >= 0).ok_or_else(io::Error::last_os_error)
}

/// The same, for a command that returns a descriptor.
unsafe fn create(command: u32, words: &[u32]) -> io::Result<OwnedFd> {
    // SAFETY: the caller's.
    let fd = unsafe { bpf(command, words) }?;
    // SAFETY: the descriptor is new.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

fn number(fd: &OwnedFd) -> u32 {
    fd.as_raw_fd().cast_unsigned()
}

/// The program's sockets, by queue and slot.
#[derive(Debug)]
pub(super) struct SocketMap {
    fd: OwnedFd,
    sockets: usize,
}

impl SocketMap {
    pub(super) fn new(queues: u32, sockets: usize) -> io::Result<Self> {
        // SAFETY: no pointers.
        let fd = unsafe { create(MAP_CREATE, &[XSKMAP, 4, 4, queues * word(sockets)]) }?;
        Ok(Self { fd, sockets })
    }

    pub(super) fn insert(&self, queue: u32, slot: usize, socket: BorrowedFd<'_>) -> io::Result<()> {
        let key = queue * word(self.sockets) + word(slot);
        let value = socket.as_raw_fd();
        let words = [[number(&self.fd), 0], pointer(&raw const key), pointer(&raw const value)];
        // SAFETY: key and value have the four bytes that the map was made for.
        unsafe { bpf(MAP_UPDATE, words.as_flattened()) }.map(drop)
    }

    /// The program then passes that socket's frames to the kernel. Like `insert`, it needs no capability.
    pub(super) fn remove(&self, queue: u32, slot: usize) -> io::Result<()> {
        let key = queue * word(self.sockets) + word(slot);
        // SAFETY: the key has the four bytes that the map was made for.
        unsafe { bpf(MAP_DELETE, [[number(&self.fd), 0], pointer(&raw const key)].as_flattened()) }.map(drop)
    }
}

/// A flag that the program raises whenever it redirects a frame.
#[derive(Debug)]
pub(super) struct RedirectFlag(OwnedFd);

impl RedirectFlag {
    pub(super) fn new() -> io::Result<Self> {
        // SAFETY: no pointers.
        unsafe { create(MAP_CREATE, &[ARRAY, 4, 4, 1]) }.map(Self)
    }

    /// Lowers the flag, and returns whether it was raised. This needs no capability.
    pub(super) fn take(&self) -> bool {
        let (key, lowered) = (0_u32, 0_u32);
        let mut value = 0_u32;
        let words = |value: *const u32| [[number(&self.0), 0], pointer(&raw const key), pointer(value)];
        // SAFETY: key and value have the four bytes that the map was made for, and the value may be written.
        let read = unsafe { bpf(MAP_LOOKUP, words(&raw mut value).as_flattened()) };
        // SAFETY: the same; this value is only read.
        read.is_ok() && value != 0 && unsafe { bpf(MAP_UPDATE, words(&raw const lowered).as_flattened()) }.is_ok()
    }
}

/// Assembles the program for these rules, and loads it into the kernel. A frame that fails a check, or matches no rule,
/// is passed to the network stack.
pub(super) fn load(map: &SocketMap, redirected: &RedirectFlag, device: u32, rules: &[Rule]) -> io::Result<OwnedFd> {
    let mut code = vec![
        op(MOVE_REGISTER, CONTEXT, ARG_1, 0, 0),
        op(LOAD_32, DATA, CONTEXT, DATA_AT, 0),
        op(LOAD_32, END, CONTEXT, END_AT, 0),
        // A bond hands its program to its members, whose frames could not be redirected to our sockets.
        op(LOAD_32, SCRATCH, CONTEXT, DEVICE_AT, 0),
        leave_unless_equal(SCRATCH, device),
    ];
    // A frame that is too long for our buffers goes to the kernel.
    code.extend(leave_if_longer_than(RECEIVED_MAX));
    code.extend(rules.iter().flat_map(|rule| rule.code(map, redirected)));
    // `block` points the `leave_` jumps above at the next instructions, which return `XDP_PASS`.
    let mut code = block(code);
    code.extend([op(MOVE, RESULT, 0, 0, XDP_PASS), op(EXIT, 0, 0, 0, 0)]);
    let name = [*b"orda", *b"in\0\0"].map(u32::from_le_bytes);
    let head = [PROGRAM_XDP, word(code.len())];
    let license = pointer(c"Apache-2.0".as_ptr());
    // The zeroes are the fields for the verifier's log, the kernel's version and the flags.
    let words = [head, pointer(code.as_ptr()), license, [0; 2], [0; 2], [0; 2], name];
    // SAFETY: the code has the length given, and the license ends with a zero.
    unsafe { create(PROGRAM_LOAD, words.as_flattened()) }
}

/// Runs the program in the device's driver, until the returned descriptor is closed.
pub(super) fn attach(program: &OwnedFd, device: u32) -> io::Result<OwnedFd> {
    // SAFETY: no pointers.
    unsafe { create(LINK_CREATE, &[number(program), device, ATTACH_XDP, NATIVE]) }
}

/// The name of any loaded program; `None` without CAP_SYS_ADMIN.
pub(super) fn name(id: u32) -> Option<String> {
    // SAFETY: no pointers.
    let program = unsafe { create(PROGRAM_BY_ID, &[id]) }.ok()?;
    // `struct bpf_prog_info`, up to the end of its name.
    let mut info = [0_u8; 80];
    let words = [[number(&program), word(info.len())], pointer(info.as_mut_ptr())];
    // SAFETY: the buffer has the length given, and the pointers in it are null.
    unsafe { bpf(OBJECT_INFO, words.as_flattened()) }.ok()?;
    let name = std::ffi::CStr::from_bytes_until_nul(&info[64..]).ok()?;
    Some(name.to_string_lossy().into_owned()).filter(|name| !name.is_empty())
}
