//! The messages by which members confirm and report that a process has ended.
//!
//! The first byte of the body selects the message. A process is encoded as its incarnation (4 bytes), its tag (4 bytes,
//! zeros without one) and its name.
//!
//! | first byte | rest |
//! |---|---|
//! | 1 watch | nothing |
//! | 2 check port | a sequence number (4 bytes); a process |
//! | 3 port checked | the sequence number; 1 for a refusal, else 0 |
//! | 4 crashed | a process |

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::CompactError;
use crate::wire::ProcessTag;
use crate::wire::message::NodeName;

const WATCH: u8 = 1;
const CHECK_PORT: u8 = 2;
const PORT_CHECKED: u8 = 3;
const CRASHED: u8 = 4;

/// Stands for the tag of a process that has none.
const NO_TAG: [u8; 4] = [0; 4];

/// A message about a crash. It is sent only to members that announce a process tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CrashMessage {
    /// Asks the receiver to keep this stream open and idle.
    Watch,
    /// Asks the receiver to connect to a member's port.
    CheckPort {
        /// Repeated in the response.
        seq_no: u32,
        /// The member.
        process: Process,
    },
    /// Responds to `CheckPort`.
    PortChecked {
        /// The sequence number of the request.
        seq_no: u32,
        /// Whether the port refused the connection. Otherwise the receiver must not declare a crash.
        is_refused: bool,
    },
    /// Declares that a process has ended.
    Crashed(Process),
}

/// One process lifetime of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The member's name.
    pub name: NodeName,
    /// The member's highest known incarnation.
    pub incarnation: u32,
    /// The tag of the process, if it announces one.
    pub tag: Option<ProcessTag>,
}

impl CrashMessage {
    pub(super) fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Watch => out.put_u8(WATCH),
            Self::CheckPort { seq_no, process } => {
                out.put_u8(CHECK_PORT);
                out.put_u32_le(*seq_no);
                process.put(out);
            }
            Self::PortChecked { seq_no, is_refused } => {
                out.put_u8(PORT_CHECKED);
                out.put_u32_le(*seq_no);
                out.put_u8(u8::from(*is_refused));
            }
            Self::Crashed(process) => {
                out.put_u8(CRASHED);
                process.put(out);
            }
        }
    }

    pub(super) fn get(bytes: &mut Bytes) -> Result<Self, CompactError> {
        let short = |_| CompactError::Truncated;
        Ok(match bytes.try_get_u8().map_err(short)? {
            WATCH => Self::Watch,
            CHECK_PORT => {
                Self::CheckPort { seq_no: bytes.try_get_u32_le().map_err(short)?, process: Process::get(bytes)? }
            }
            PORT_CHECKED => Self::PortChecked {
                seq_no: bytes.try_get_u32_le().map_err(short)?,
                is_refused: bytes.try_get_u8().map_err(short)? == 1,
            },
            CRASHED => Self::Crashed(Process::get(bytes)?),
            _ => return Err(CompactError::Damaged),
        })
    }
}

impl Process {
    fn put(&self, out: &mut BytesMut) {
        out.put_u32_le(self.incarnation);
        out.put_slice(self.tag.as_ref().map_or(&NO_TAG[..], ProcessTag::as_bytes));
        out.put_slice(self.name.as_str().as_bytes());
    }

    fn get(bytes: &mut Bytes) -> Result<Self, CompactError> {
        let short = |_| CompactError::Truncated;
        let incarnation = bytes.try_get_u32_le().map_err(short)?;
        let tag = ProcessTag::read(&bytes.try_get_u32().map_err(short)?.to_be_bytes());
        let name = std::mem::take(bytes);
        let name = std::str::from_utf8(&name).map_err(|_| CompactError::Damaged)?;
        Ok(Self { name: name.into(), incarnation, tag })
    }
}
