//! Snapshots, hashes and defragmentation, for `etcdserverpb.Maintenance`.

use futures_util::StreamExt as _;
use tonic::codegen::BoxStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::etcd::Etcd;
use crate::error::RequestError;
use crate::store::{KeysHash, Store};
use crate::wire::etcdserverpb::{
    DefragmentRequest, DefragmentResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, SnapshotRequest, SnapshotResponse,
};

impl<S: Store> Etcd<S> {
    /// Requires the rights of root, as access to all keys is not enough: a snapshot has the hashes of all
    /// passwords.
    fn require_root(&self, metadata: &MetadataMap) -> Result<(), Status> {
        Ok(self.caller(metadata)?.check_root()?)
    }

    pub(super) async fn answer_defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        self.require_root(request.metadata())?;
        self.store.defragment().await?;
        // Without a header, as in etcd.
        Ok(Response::new(DefragmentResponse::default()))
    }

    pub(super) async fn answer_hash(
        &self,
        request: Request<HashRequest>,
    ) -> Result<Response<HashResponse>, Status> {
        self.require_root(request.metadata())?;
        let before = self.current().hub.revision();
        let (hash, revision) = self.store.hash_all_with_revision().await?;
        let header = self.header_at(revision.unwrap_or(before));
        Ok(Response::new(HashResponse { header, hash }))
    }

    pub(super) async fn answer_hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        self.require_root(request.metadata())?;
        let revision = u64::try_from(request.into_inner().revision).ok();
        let revision = revision.filter(|revision| *revision > 0);
        let hashed = self.store.hash_keys(revision).await?;
        let KeysHash {
            hash,
            revision: current,
            compacted,
        } = hashed;
        let Some(hash) = hash else {
            return Err(match revision {
                Some(revision) if revision > current => RequestError::FutureRevision.into(),
                _ => RequestError::Compacted.into(),
            });
        };
        Ok(Response::new(HashKvResponse {
            header: self.header_at(current),
            hash,
            // As etcd has it before the first compaction.
            compact_revision: if compacted == 0 {
                -1
            } else {
                compacted.cast_signed()
            },
            hash_revision: revision.unwrap_or(current).cast_signed(),
        }))
    }

    pub(super) async fn answer_snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<BoxStream<SnapshotResponse>>, Status> {
        self.require_root(request.metadata())?;
        // Writes continue meanwhile, so a later revision of the hub may be missing from the file.
        let before = self.current().hub.revision();
        let file = self.store.snapshot().await?;
        let header = self.header_at(file.revision.unwrap_or(before));
        let version = self.history.node.identity.version.clone();
        let mut remaining_bytes = file.bytes;
        let responses = file.parts.map(move |part| -> Result<_, Status> {
            let blob = part?;
            remaining_bytes = remaining_bytes.saturating_sub(blob.len() as u64);
            Ok(SnapshotResponse {
                header,
                remaining_bytes,
                blob,
                version: version.clone(),
            })
        });
        Ok(Response::new(Box::pin(responses)))
    }
}
