//! Tells a process from its forked children, which must not use the sessions and sockets that they inherit.
#![expect(unsafe_code, reason = "a page that the kernel wipes in a child")]

/// Tells the process that made it from its children.
#[derive(Debug)]
pub struct Owner {
    pid: u32,
    /// A page that the kernel wipes in a child. It saves a system call in every call, and also tells a descendant that
    /// has got the same process id.
    page: Option<std::ptr::NonNull<u8>>,
}

// SAFETY: the page is this value's alone, and is only read after it was made.
unsafe impl Send for Owner {}
// SAFETY: as above.
unsafe impl Sync for Owner {}

impl Owner {
    /// Makes this process the owner.
    #[must_use]
    pub fn claim() -> Self {
        Self { pid: std::process::id(), page: Self::page() }
    }

    #[cfg(target_os = "linux")]
    fn page() -> Option<std::ptr::NonNull<u8>> {
        // The kernel zeroes this page in a forked child, so its first byte is 1 only in the process that made it.
        let rights = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: a new anonymous mapping overlaps nothing.
        let page = unsafe { libc::mmap(std::ptr::null_mut(), 1, rights, flags, -1, 0) };
        if page == libc::MAP_FAILED {
            return None;
        }
        // SAFETY: the page was just mapped, and nothing else refers to it.
        if unsafe { libc::madvise(page, 1, libc::MADV_WIPEONFORK) } != 0 {
            // SAFETY: likewise.
            unsafe { libc::munmap(page, 1) };
            return None;
        }
        // SAFETY: likewise, and it is writable.
        unsafe { page.cast::<u8>().write(1) };
        std::ptr::NonNull::new(page.cast())
    }

    #[cfg(not(target_os = "linux"))]
    fn page() -> Option<std::ptr::NonNull<u8>> {
        None
    }

    /// Checks that this is still the process that made it.
    ///
    /// # Errors
    /// In a forked child.
    #[inline]
    pub fn check(&self) -> std::io::Result<()> {
        let text = "this object belongs to the parent process; open a new one after fork";
        if self.is_me() { Ok(()) } else { Err(std::io::Error::other(text)) }
    }

    /// Whether this is still the process that made it.
    #[inline]
    #[must_use]
    pub fn is_me(&self) -> bool {
        match self.page {
            // SAFETY: the page is mapped until this value is dropped. The read is volatile because a fork changes it.
            Some(page) => unsafe { page.read_volatile() == 1 },
            None => self.pid == std::process::id(),
        }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        if let Some(page) = self.page {
            // SAFETY: this value mapped it, and nothing else refers to it.
            unsafe { libc::munmap(page.as_ptr().cast(), 1) };
        }
    }
}
