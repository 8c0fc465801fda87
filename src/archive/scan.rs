//! Reads all of one file: to check it, or to save what is sound in one that is torn or damaged.
//!
//! **Limits**: no more than [`FILE_MAX`] bytes of a file are read, whatever its size.

use std::ops::ControlFlow;

use ordain_wire::transaction::TransactionView;

use crate::chain::origin::Origin;
use crate::chain::roster;
use crate::files::{Fault, Files};
use crate::format::{self, CHECK_LEN, FILE_MAX, HEADER_LEN, RECORD_MAX};
use crate::name::Name;
use crate::segment::Segment;

const WINDOW: usize = 128 << 10;

/// Takes a transaction, encoded and parsed, and says whether it wants another.
pub(crate) type Visitor<'a> = dyn FnMut(&[u8], &TransactionView<'_>) -> ControlFlow<()> + 'a;

/// Finds the sound transactions of a file without its index, also those behind damage. Their numbers rise.
pub(crate) struct Scan {
    name: Name,
    offset: u32,
    end: u32,
    /// The order number that was passed on last.
    last: u64,
    window: Vec<u8>,
}

impl Scan {
    pub(crate) fn new(name: Name, size: u64) -> Self {
        let end = u32::try_from(size).unwrap_or(u32::MAX).min(FILE_MAX);
        Self { name, offset: HEADER_LEN, end, last: 0, window: Vec::new() }
    }

    /// Passes the next few to `each`. Returns whether more of the file is left.
    pub(crate) fn next(
        &mut self,
        files: &mut impl Files,
        each: &mut dyn FnMut(&[u8], &TransactionView<'_>),
    ) -> Result<bool, Fault> {
        let left = self.end.saturating_sub(self.offset) as usize;
        if left == 0 {
            return Ok(false);
        }
        self.fill_window(files, left.min(WINDOW))?;
        let has_more = left > WINDOW;
        // A record that may cross the end of this window is left to the next.
        let deferred = if has_more { RECORD_MAX } else { 0 };
        let mut rest = &self.window[..];
        while rest.len() > deferred {
            let len = match format::record(&self.name, self.offset, rest) {
                Some((bytes, transaction)) if transaction.order.get() > self.last => {
                    self.last = transaction.order.get();
                    each(bytes, &transaction);
                    CHECK_LEN + bytes.len()
                }
                // After damage, a record may begin at any byte.
                _ => 1,
            };
            rest = &rest[len..];
            self.offset += format::narrow(len);
        }
        Ok(has_more)
    }

    fn fill_window(&mut self, files: &mut impl Files, len: usize) -> Result<(), Fault> {
        self.window.clear();
        self.window.resize(len, 0);
        let read = files.read(&self.name, self.offset.into(), &mut self.window);
        match read.map_err(|cause| Fault::of_read(&self.name, cause)) {
            // What the disk cannot read stays zeros, and so counts as damage.
            Ok(_) | Err(Fault::Damaged(_)) => Ok(()),
            Err(fault) => Err(fault),
        }
    }
}

/// Visits the sound transactions in the first `size` bytes of a file.
pub(crate) fn for_each(files: &mut impl Files, name: Name, size: u64, visit: &mut Visitor<'_>) -> Result<(), Fault> {
    let mut scan = Scan::new(name, size);
    let mut flow = ControlFlow::Continue(());
    loop {
        let has_more = scan.next(files, &mut |bytes, transaction| {
            if flow.is_continue() {
                flow = visit(bytes, transaction);
            }
        })?;
        if flow.is_break() || !has_more {
            return Ok(());
        }
    }
}

/// Checks every byte of a closed file. Of an open one, whose end a crash may have torn, it checks the beginning.
pub(crate) fn check(files: &mut impl Files, name: Name) -> Result<(), Fault> {
    let size = files.size(&name)?;
    let is_sound = if name.has_index() { is_whole(files, name, size)? } else { begins_well(files, name, size)? };
    if is_sound { Ok(()) } else { Err(Fault::Damaged(name)) }
}

fn is_whole(files: &mut impl Files, name: Name, size: u64) -> Result<bool, Fault> {
    let mut segment = Segment::open(files, name, size)?;
    segment.check_index()?;
    let end = segment.end();

    let origin = Origin::read(files, name)?;
    let roster_len = roster::read(files, name, &origin)?.map_or(0, |bytes| roster::HEAD_LEN + bytes.len());
    let mut sound_bytes = HEADER_LEN as usize + origin.encode(&name).len() + roster_len;
    let mut count = 0;
    let mut last_ts = None;
    for_each(files, name, end.into(), &mut |bytes, transaction| {
        sound_bytes += CHECK_LEN + bytes.len();
        count += 1;
        last_ts = Some(transaction.ts);
        ControlFlow::Continue(())
    })?;
    Ok(sound_bytes == end as usize && count == name.last + 1 - name.first && last_ts == Some(name.ts))
}

fn begins_well(files: &mut impl Files, name: Name, size: u64) -> Result<bool, Fault> {
    // Its server may have only just created it, so any part of the header will do.
    let mut header = [0; HEADER_LEN as usize];
    let len = files.read(&name, 0, &mut header).map_err(|cause| Fault::of_read(&name, cause))?;
    if size > FILE_MAX.into() || !format::header(&name).starts_with(&header[..len]) {
        return Ok(false);
    }
    let mut first = name.first;
    for_each(files, name, size, &mut |_, transaction| {
        first = transaction.order.get();
        ControlFlow::Break(())
    })?;
    Ok(first == name.first)
}
