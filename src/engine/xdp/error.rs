//! Why AF_XDP cannot be used.
use std::io;

use crate::huge_pages;

/// Why AF_XDP cannot be used, and the fix.
#[derive(Debug, thiserror::Error)]
#[error("af_xdp: {reason}; {fix}")]
#[non_exhaustive]
pub struct XdpError {
    reason: String,
    fix: String,
    errno: Option<i32>,
}

pub(super) const USE_IO_URING: &str = "choose the path io_uring";

impl XdpError {
    pub(super) fn new(reason: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { reason: reason.into(), fix: fix.into(), errno: None }
    }

    /// A system call has failed in the attempt to do `what` on `device`.
    pub(super) fn system(what: &str, device: &str, cause: &io::Error) -> Self {
        let errno = cause.raw_os_error();
        let error = match errno.unwrap_or(0) {
            libc::EPERM | libc::EACCES => Self::new(
                "this process lacks CAP_NET_RAW, CAP_NET_ADMIN or CAP_BPF",
                "give it all three, or run it as root; for a server's systemd unit, run `ordain tune apply dedicated --stage af_xdp`",
            ),
            libc::EAFNOSUPPORT => Self::new(
                "the kernel or the unit does not offer AF_XDP",
                "for the service, run `ordain tune apply dedicated --stage af_xdp`; the kernel needs CONFIG_XDP_SOCKETS",
            ),
            libc::ENOBUFS => Self::new(
                format!("this user may lock only {} bytes of memory", huge_pages::lock_limit()),
                "set `ulimit -l unlimited` or LimitMEMLOCK=infinity, or give the process CAP_IPC_LOCK",
            ),
            libc::ENETDOWN => Self::new(format!("{device} is down"), format!("run `ip link set {device} up`")),
            libc::EBUSY => Self::new(
                format!("another process has an AF_XDP socket or an XDP program on {device}"),
                format!("stop it (`ss --xdp -p`), or {USE_IO_URING}"),
            ),
            _ => Self::new(format!("cannot {what} {device}: {cause}"), USE_IO_URING),
        };
        Self { errno, ..error }
    }

    /// What stands in the way, without the fix.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// Whether a permission is missing.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        matches!(self.errno, Some(libc::EPERM | libc::EACCES | libc::EAFNOSUPPORT))
    }

    /// Whether the same attempt may succeed later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self.errno, Some(libc::ENETDOWN | libc::EBUSY | libc::ENOMEM | libc::EMFILE | libc::ENFILE))
    }
}
