//! Counts the operations of an encoded transaction.
//!
//! An operation can take two bytes on the wire, and over a hundred once it is decoded. The limit on operations
//! therefore applies before a transaction is decoded.

use bytes::Buf;
use prost::DecodeError;
use prost::encoding::{self, DecodeContext, WireType};

/// The fields of `TxnRequest`.
const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;

/// The field of `RequestOp` with a nested transaction.
const REQUEST_TXN: u32 = 4;

/// The depth of nested messages at which prost stops decoding.
const MAX_DEPTH: usize = 100;

/// The conditions and operations that prost would decode from a `TxnRequest`, nested ones included. Counting
/// stops above `most`, and at the first malformed field, where prost stops too.
pub(super) fn count(mut request: impl Buf, most: usize) -> usize {
    let mut operations = 0;
    while request.has_remaining()
        && operations <= most
        && count_field(&mut request, 0, &mut operations).is_ok()
    {}
    operations
}

/// Reads a field of a `TxnRequest` at even depths, and of a `RequestOp` at odd ones.
fn count_field<B: Buf>(
    request: &mut B,
    depth: usize,
    operations: &mut usize,
) -> Result<(), DecodeError> {
    let (field, wire_type) = encoding::decode_key(request)?;
    let in_txn = depth.is_multiple_of(2);
    if in_txn && matches!(field, COMPARE | SUCCESS | FAILURE) {
        *operations += 1;
    }
    let nests = matches!(
        (in_txn, field),
        (true, SUCCESS | FAILURE) | (false, REQUEST_TXN)
    );
    let context = DecodeContext::default();
    if nests && wire_type == WireType::LengthDelimited && depth < MAX_DEPTH {
        encoding::merge_loop(operations, request, context, |operations, request, _| {
            count_field(request, depth + 1, operations)
        })
    } else {
        encoding::skip_field(wire_type, field, request, context)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::wire::etcdserverpb::request_op::Request;
    use crate::wire::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};

    fn operation(request: Request) -> RequestOp {
        let request = Some(request);
        RequestOp { request }
    }

    #[test]
    fn counts_nested_operations_but_not_values() {
        let put = operation(Request::RequestPut(PutRequest {
            value: b"\x12\0".repeat(100).into(),
            ..PutRequest::default()
        }));
        let inner = TxnRequest {
            compare: vec![Compare::default(); 2],
            success: vec![put.clone(); 3],
            failure: vec![put],
        };
        let outer = TxnRequest {
            failure: vec![operation(Request::RequestTxn(inner)); 2],
            ..TxnRequest::default()
        };
        assert_eq!(count(&outer.encode_to_vec()[..], 100), 14);
    }

    #[test]
    fn counts_up_to_a_malformed_field() {
        let request = [&b"\x12\0".repeat(5)[..], b"\xff"].concat();
        assert_eq!(count(&request[..], 100), 5);
        assert_eq!(count(&request[..], 2), 3);
    }
}
