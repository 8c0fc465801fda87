//! Reads all of one file: to check it, or to save what is sound in one that is torn or damaged.

use ordain_wire::transaction::TransactionView;

use crate::files::{Fault, Files};
use crate::format::{self, CHECK_LEN, HEADER_LEN, RECORD_MAX};
use crate::name::Name;
use crate::segment::Segment;

const WINDOW: usize = 128 << 10;

/// Finds the sound transactions of a file without its index, also those behind damage.
pub(crate) struct Scan {
    name: Name,
    offset: u32,
    end: u32,
    window: Vec<u8>,
}

impl Scan {
    pub(crate) fn new(name: Name, size: u64) -> Self {
        Self { name, offset: HEADER_LEN, end: u32::try_from(size).unwrap_or(u32::MAX), window: Vec::new() }
    }

    /// Passes the next few to `each`. Returns false once it has come to the end.
    pub(crate) fn next(
        &mut self,
        files: &mut impl Files,
        each: &mut dyn FnMut(&[u8], &TransactionView<'_>),
    ) -> Result<bool, Fault> {
        let left = self.end.saturating_sub(self.offset) as usize;
        self.window.clear();
        self.window.resize(left.min(WINDOW), 0);
        match files.read(&self.name, self.offset.into(), &mut self.window).map_err(|it| Fault::of_read(&self.name, it))
        {
            // What cannot be read stays zeros.
            Ok(_) | Err(Fault::Damaged(_)) => {}
            Err(fault) => return Err(fault),
        }
        let (mut bytes, keeps) = (&self.window[..], if left > WINDOW { RECORD_MAX } else { 0 });
        while bytes.len() > keeps {
            let found = format::record(&self.name, self.offset, bytes).inspect(|(bytes, it)| each(bytes, it));
            let len = found.map_or(1, |(bytes, _)| CHECK_LEN + bytes.len());
            (bytes, self.offset) = (&bytes[len..], self.offset + u32::try_from(len).unwrap_or(0));
        }
        Ok(left > WINDOW)
    }
}

/// Checks every byte of a closed file.
pub(crate) fn check(files: &mut impl Files, name: Name) -> Result<(), Fault> {
    let size = files.size(&name)?;
    let mut segment = Segment::open(files, name, size)?;
    segment.check_index()?;
    let (mut scan, mut count, mut last) = (Scan::new(name, segment.end().into()), 0, None);
    while scan.next(files, &mut |_, it| (count, last) = (count + 1, Some((it.order.get(), it.ts))))? {}
    let is_whole = count == name.last + 1 - name.first && last == Some((name.last, name.ts));
    is_whole.then_some(()).ok_or(Fault::Damaged(name))
}
