//! Carries the rows that merging has made too large for a message.
//!
//! A message has only the key of such a row, and its receiver fetches the bytes. The sender keeps one version for the
//! whole transfer, so that a row which keeps changing still arrives.

use std::collections::BTreeMap;
use std::time::Instant;

use serde_bytes::ByteBuf;

use super::Rows;
use super::compare::PAGE_TIMEOUT;
use super::replica::Replica;
use crate::rows::model::encoding::{Entry, MAX_GROWN_ROW, MAX_STORED_ROW};
use crate::rows::model::message::{Body, Failure, Reply, Target};
use crate::rows::model::selection::Position;
use crate::rows::model::view::View;

/// The size of every piece but the last.
const PIECE: usize = MAX_GROWN_ROW;

/// The size of the kept rows beyond which a new transfer ends the idlest ones.
const MAX_KEPT: usize = 256 << 20;

/// The rows that other nodes are fetching, by the number of their transfer.
#[derive(Default)]
pub(super) struct Transfers(BTreeMap<u64, Transfer>);

struct Transfer {
    bytes: Vec<u8>,
    used_at: Instant,
}

impl Transfers {
    fn begin(&mut self, number: u64, bytes: Vec<u8>, now: Instant) {
        while self.0.values().map(|transfer| transfer.bytes.len()).sum::<usize>() > MAX_KEPT
            && let Some((&idlest, _)) = self.0.iter().min_by_key(|(_, transfer)| transfer.used_at)
        {
            self.0.remove(&idlest);
        }
        self.0.insert(number, Transfer { bytes, used_at: now });
    }

    fn piece(&mut self, number: u64, offset: usize, now: Instant) -> Option<Reply> {
        let transfer = self.0.get_mut(&number)?;
        transfer.used_at = now;
        let rest = transfer.bytes.get(offset..)?;
        let is_last = rest.len() <= PIECE;
        let bytes = ByteBuf::from(&rest[..rest.len().min(PIECE)]);
        if is_last {
            self.0.remove(&number);
        }
        Some(Reply::Piece { bytes, is_last })
    }

    /// Drops the transfers that their receivers have given up.
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, transfer| now < transfer.used_at + PAGE_TIMEOUT);
    }
}

impl Replica {
    pub(super) async fn piece(&self, row: &Position, transfer: u64, offset: usize) -> Result<Reply, Failure> {
        if offset == 0
            && let Some(row) = self.disk.get(&row.tenant, &row.key).await?
        {
            self.transfers.lock().begin(transfer, row.bytes, self.host.now().mono);
        }
        let piece = self.transfers.lock().piece(transfer, offset, self.host.now().mono);
        piece.ok_or_else(|| Failure::Unreachable(format!("it no longer offers the large row {}", row.key)))
    }
}

impl Rows {
    /// Fetches the bytes that `holder` has left out of a row, if any. Without a deadline, only each piece has one.
    pub(super) async fn complete(
        &self,
        view: &View,
        holder: &Target,
        tenant: &str,
        row: &mut Entry,
        deadline: Option<Instant>,
    ) -> Result<(), Failure> {
        if !row.bytes.is_empty() {
            return Ok(());
        }
        let position = Position { tenant: tenant.to_owned(), key: row.key.clone() };
        let transfer = self.host.random();
        while row.bytes.len() < MAX_STORED_ROW {
            let body = Body::Piece { row: position.clone(), transfer, offset: row.bytes.len() };
            let deadline = deadline.unwrap_or_else(|| self.now() + PAGE_TIMEOUT);
            // The box keeps the futures of all other rows small.
            match Box::pin(self.exchange(Some(view), holder, &body, deadline)).await? {
                Reply::Piece { bytes, is_last: true } => {
                    row.bytes.extend_from_slice(&bytes);
                    return Ok(());
                }
                Reply::Piece { bytes, .. } if bytes.len() == PIECE => row.bytes.extend_from_slice(&bytes),
                _ => break,
            }
        }
        Err(Failure::unexpected_reply())
    }

    /// Fetches the large rows of a reply to `request`.
    pub(super) async fn complete_reply(
        &self,
        view: &View,
        holder: &Target,
        request: &Body,
        reply: &mut Reply,
        deadline: Instant,
    ) -> Result<(), Failure> {
        match (request, reply) {
            (Body::Read { tenant, .. }, Reply::Rows { rows, .. }) => {
                for row in rows.iter_mut().flatten() {
                    self.complete(view, holder, tenant, row, Some(deadline)).await?;
                }
            }
            (Body::Compare(_), Reply::Differences(page)) => {
                for part in &mut page.tenants {
                    for row in &mut part.rows {
                        self.complete(view, holder, &part.tenant, row, None).await?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
