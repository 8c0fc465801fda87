//! How a cursor is named.
use core::error::Error;
use core::fmt;

use ordain_types::NodeId;

use crate::WireError;
use crate::bytes::{Fields, Reader};

/// Maximum number of cursors in a cluster, named or not.
pub const CURSORS_MAX: usize = 4_096;
pub(super) const NAME_MAX: usize = 32;

/// Names a cursor: a position in a participant's sequence or in the whole order, after which the servers keep
/// everything.
///
/// Each replica of a participant has its own. Registering a participant makes the cursor with the empty name.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CursorId {
    is_order: bool,
    /// 0 for the whole order.
    pub(crate) id: NodeId,
    /// Padded with zeros.
    name: [u8; NAME_MAX],
}

/// A cursor's name is too long, or has a character that is not allowed.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct CursorNameError;

impl CursorId {
    /// Bytes that it takes besides the participant.
    pub(crate) const REST_LEN: usize = 1 + NAME_MAX;

    /// While this cursor of the whole order exists, the cluster orders nothing, because it is moving to another site.
    #[doc(hidden)]
    pub const MOVING: Self = {
        const NAME: &[u8] = b"ordain.moving";
        let mut cursor = Self::unnamed(None);
        cursor.name.split_at_mut(NAME.len()).0.copy_from_slice(NAME);
        cursor
    };

    /// A cursor of a participant, or with `None` of the whole order.
    ///
    /// # Errors
    /// Unless the name is up to 32 ASCII letters, digits, `.`, `_` and `-`.
    pub fn new(participant: Option<NodeId>, name: &str) -> Result<Self, CursorNameError> {
        let mut cursor = Self::unnamed(participant);
        cursor.name.get_mut(..name.len()).ok_or(CursorNameError)?.copy_from_slice(name.as_bytes());
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if name.bytes().all(is_allowed) { Ok(cursor) } else { Err(CursorNameError) }
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn unnamed(participant: Option<NodeId>) -> Self {
        let id = if let Some(id) = participant { id } else { NodeId::new(0) };
        Self { is_order: participant.is_none(), id, name: [0; NAME_MAX] }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn from_padded(participant: Option<NodeId>, name: &[u8]) -> Option<Self> {
        Self::new(participant, str::from_utf8(name).ok()?.trim_end_matches('\0')).ok()
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn padded(&self) -> &[u8; NAME_MAX] {
        &self.name
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn is_named(&self) -> bool {
        self.name[0] != 0
    }

    /// Its participant; `None` for the whole order.
    #[must_use]
    pub const fn participant(&self) -> Option<NodeId> {
        if self.is_order { None } else { Some(self.id) }
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        str::from_utf8(&self.name).unwrap_or_default().trim_end_matches('\0')
    }

    pub(crate) fn read_rest(r: &mut Reader<'_>, id: NodeId) -> Result<Self, WireError> {
        let is_order: bool = r.field("whole order")?;
        if is_order && id.get() != 0 {
            return Err(r.not_zero("the participant id of a cursor for all participants"));
        }
        let cursor = Self::from_padded((!is_order).then_some(id), r.slice(NAME_MAX)?);
        cursor.ok_or_else(|| r.not_zero("the padding after the cursor's name"))
    }

    pub(crate) fn write_rest<'f, 'b>(&self, f: &'f mut Fields<'b>) -> &'f mut Fields<'b> {
        f.field(self.is_order).bytes(&self.name)
    }
}

/// The participant's cursor without a name.
impl From<NodeId> for CursorId {
    fn from(id: NodeId) -> Self {
        Self::unnamed(Some(id))
    }
}

impl fmt::Display for CursorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_named() {
            write!(f, "cursor {} of ", self.name())?;
        }
        if self.is_order { f.write_str("the whole order") } else { write!(f, "participant {}", self.id) }
    }
}

impl fmt::Display for CursorNameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a cursor's name has at most {NAME_MAX} characters: ASCII letters, digits, `.`, `_` and `-`")
    }
}

impl Error for CursorNameError {}

ordain_types::debug_as_text!(CursorId);
ordain_types::debug_as_text!(CursorNameError);
