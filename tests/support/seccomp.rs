#![expect(unsafe_code, reason = "installs a seccomp filter, as a container does")]
//! Runs the program on a host that refuses something.
use std::mem::offset_of;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use crate::command::ordain;

/// The program, under a filter that answers one system call with `errno`.
pub fn refusing(call: libc::c_long, errno: i32) -> Command {
    let mut command = ordain();
    refuse(&mut command, &[Condition::is_call(call)], errno);
    command
}

/// Makes every file system look like one without `O_DIRECT`.
pub fn refuse_direct_writes(command: &mut Command) {
    let conditions = [
        Condition::is_call(libc::SYS_fcntl),
        Condition::has_argument(1, libc::F_SETFL),
        Condition::has_argument(2, libc::O_DIRECT),
    ];
    refuse(command, &conditions, libc::EINVAL);
}

/// The word at `offset` in the kernel's description of a call has this value.
struct Condition {
    offset: usize,
    value: u32,
}

impl Condition {
    fn is_call(call: libc::c_long) -> Self {
        Self { offset: offset_of!(libc::seccomp_data, nr), value: call.try_into().unwrap() }
    }

    fn has_argument(index: usize, value: i32) -> Self {
        Self { offset: offset_of!(libc::seccomp_data, args) + 8 * index, value: value.cast_unsigned() }
    }
}

/// Answers the calls that meet all `conditions` with `errno`.
fn refuse(command: &mut Command, conditions: &[Condition], errno: i32) {
    let step = |code: u32, jt, k| libc::sock_filter { code: code.try_into().unwrap(), jt, jf: 0, k };
    let mut steps = Vec::new();
    for condition in conditions {
        steps.push(step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, condition.offset.try_into().unwrap()));
        // A match jumps over the next step.
        steps.push(step(libc::BPF_JMP | libc::BPF_JEQ, 1, condition.value));
        steps.push(step(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW));
    }
    steps.push(step(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | errno.unsigned_abs()));
    let len = steps.len().try_into().unwrap();
    let install = move || {
        let filter = libc::sock_fprog { len, filter: steps.as_mut_ptr() };
        nix::sys::prctl::set_no_new_privs()?;
        // SAFETY: the filter points to as many steps as it says.
        let status = unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const filter) };
        if status == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
    };
    // SAFETY: it makes two system calls and allocates nothing.
    unsafe { command.pre_exec(install) };
}
