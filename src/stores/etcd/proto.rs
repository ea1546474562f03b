//! The messages of etcd's v3 API that the store uses, defined without a code generator.
//!
//! Names and field numbers match `api/etcdserverpb/rpc.proto` and `api/mvccpb/kv.proto` in etcd (checked against
//! 3.5.16; unchanged since 3.4). Unused fields are omitted, because decoders skip unknown fields. For a `oneof`, the
//! one branch in use is declared as an optional field, which has the same encoding even for a zero value.

use prost::Message;

/// The RPC paths.
pub(super) mod path {
    pub(in super::super) const RANGE: &str = "/etcdserverpb.KV/Range";
    pub(in super::super) const TXN: &str = "/etcdserverpb.KV/Txn";
    pub(in super::super) const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
    pub(in super::super) const WATCH: &str = "/etcdserverpb.Watch/Watch";
    pub(in super::super) const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";
    pub(in super::super) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
}

/// The header of every response.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct ResponseHeader {
    #[prost(uint64, tag = "1")]
    pub(super) cluster_id: u64,
    /// The store's revision when the response was produced.
    #[prost(int64, tag = "3")]
    pub(super) revision: i64,
}

/// mvccpb.KeyValue
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    /// The revision of the key's last write. `version` (field 4) is unsuitable because it restarts at 1 after a
    /// deletion.
    #[prost(int64, tag = "3")]
    pub(super) mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    pub(super) value: Vec<u8>,
}

/// Reads one key, or the half-open range from `key` to `range_end`.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) range_end: Vec<u8>,
    /// The maximum number of keys in the response, or 0 for all.
    #[prost(int64, tag = "3")]
    pub(super) limit: i64,
    /// Always `false`, which makes reads linearizable. `true` would let any member serve possibly stale data.
    #[prost(bool, tag = "7")]
    pub(super) serializable: bool,
    #[prost(bool, tag = "8")]
    pub(super) keys_only: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct RangeResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub(super) kvs: Vec<KeyValue>,
    /// Whether the limit left keys out.
    #[prost(bool, tag = "3")]
    pub(super) more: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) value: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct DeleteRangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct DeleteRangeResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
}

/// The value `MOD` of etcd's `Compare.CompareTarget`. The comparison's result field can be omitted, because
/// `Compare.CompareResult.EQUAL` is 0.
pub(super) const COMPARE_MOD: i32 = 2;

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Compare {
    /// Compare.CompareResult
    #[prost(int32, tag = "1")]
    pub(super) result: i32,
    /// Compare.CompareTarget
    #[prost(int32, tag = "2")]
    pub(super) target: i32,
    #[prost(bytes = "vec", tag = "3")]
    pub(super) key: Vec<u8>,
    /// The revision that the key must have, or 0 if the key must not exist.
    #[prost(int64, optional, tag = "6")]
    pub(super) mod_revision: Option<i64>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct RequestOp {
    #[prost(message, optional, tag = "1")]
    pub(super) request_range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    pub(super) request_put: Option<PutRequest>,
    #[prost(message, optional, tag = "3")]
    pub(super) request_delete_range: Option<DeleteRangeRequest>,
}

/// Applies `success` atomically, at one revision, if all comparisons hold.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub(super) success: Vec<RequestOp>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct TxnResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    pub(super) succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    pub(super) responses: Vec<ResponseOp>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    pub(super) response_range: Option<RangeResponse>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct WatchCreateRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) range_end: Vec<u8>,
    /// The first revision to report. Never 0, which means "from now" and could lose events.
    #[prost(int64, tag = "3")]
    pub(super) start_revision: i64,
    /// Requests periodic empty responses, which show that an idle watch is alive.
    #[prost(bool, tag = "4")]
    pub(super) progress_notify: bool,
    /// Allows a large batch of events to be split over several responses.
    #[prost(bool, tag = "8")]
    pub(super) fragment: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) create_request: Option<WatchCreateRequest>,
}

/// The value `DELETE` of etcd's `Event.EventType`. The other value, `PUT`, is 0.
pub(super) const EVENT_DELETE: i32 = 1;

/// mvccpb.Event
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Event {
    /// Event.EventType
    #[prost(int32, tag = "1")]
    pub(super) kind: i32,
    /// For a deletion, holds the key and revision but no value.
    #[prost(message, optional, tag = "2")]
    pub(super) kv: Option<KeyValue>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct WatchResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(bool, tag = "3")]
    pub(super) created: bool,
    /// The watch has ended.
    #[prost(bool, tag = "4")]
    pub(super) canceled: bool,
    /// If nonzero, the watch ended because its start revision is older than this one and has been compacted.
    #[prost(int64, tag = "5")]
    pub(super) compact_revision: i64,
    #[prost(string, tag = "6")]
    pub(super) cancel_reason: String,
    #[prost(message, repeated, tag = "11")]
    pub(super) events: Vec<Event>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct AuthenticateRequest {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) password: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct AuthenticateResponse {
    #[prost(string, tag = "2")]
    pub(super) token: String,
}

/// Lists all alarms. The omitted fields default to the action `GET`, for every member and type.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct AlarmRequest {}

/// The value `NOSPACE` of etcd's `AlarmType`.
pub(super) const ALARM_NOSPACE: i32 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct AlarmMember {
    /// AlarmType
    #[prost(int32, tag = "2")]
    pub(super) alarm: i32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct AlarmResponse {
    #[prost(message, repeated, tag = "2")]
    pub(super) alarms: Vec<AlarmMember>,
}
