//! The header of every response.

use kvwatch::Revision;

use crate::wire::etcdserverpb::ResponseHeader;

/// A header with a revision only. The rules make these; the services fill the rest in, except for
/// responses nested in a transaction's, where etcd leaves the rest empty too.
pub(crate) fn at_revision(revision: Revision) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision: revision.cast_signed(),
        ..ResponseHeader::default()
    })
}
