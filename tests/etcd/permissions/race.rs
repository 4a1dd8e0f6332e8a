//! Keys that are attached to a lease between the check and the write.

use std::sync::Arc;

use kvwatch::EventRef;
use kvwatch_etcd::wire::etcdserverpb::auth_server::Auth;
use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv;
use kvwatch_etcd::wire::etcdserverpb::lease_server::Lease;
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::{
    AuthenticateRequest, LeaseGrantRequest, LeaseRevokeRequest, TxnRequest,
};
use kvwatch_etcd::wire::mvccpb::Event;
use kvwatch_etcd::{
    Access, Answer, Etcd, KeyRange, Leases, Operation, Query, Size, StoreError, User,
};
use kvwatch_server::{Store, StoreOptions};
use tonic::Code;

use super::calls::{put, txn};

/// The server's store, where another client attaches `q/a` to a lease right before each write.
struct Racing(Arc<Store>);

impl kvwatch_etcd::Store for Racing {
    async fn read(&self, query: Query) -> Result<Answer, StoreError> {
        self.0.read(query).await
    }

    async fn write(&self, operation: Operation) -> Result<Answer, StoreError> {
        let attach = Operation::put(put("q/a", 7, false)).unwrap();
        drop(self.0.write(attach).await?);
        self.0.write(operation).await
    }

    fn event(&self, event: EventRef<'_>) -> Event {
        self.0.event(event)
    }

    fn leases(&self) -> &Leases {
        self.0.leases()
    }

    fn size(&self) -> Size {
        self.0.size()
    }
}

#[tokio::test]
async fn no_key_of_a_lease_escapes_the_check_by_being_attached_late() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(Store::open(folder.path(), &StoreOptions::default()).unwrap());
    let writer = User::new("writer", "secret").allow(Access::Write, KeyRange::one("p/a"));
    let racing = Arc::new(Racing(Arc::clone(&store)));
    let etcd = Etcd::builder(store.hub(), racing).user(writer).build();
    let request = AuthenticateRequest {
        name: "writer".to_owned(),
        password: "secret".to_owned(),
    };
    let answer = Auth::authenticate(&etcd, tonic::Request::new(request)).await;
    let token = answer.unwrap().into_inner().token;
    fn with_token<T>(token: &str, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        let token = token.parse().unwrap();
        request.metadata_mut().insert("token", token);
        request
    }
    let grant = LeaseGrantRequest { ttl: 60, id: 7 };
    Lease::lease_grant(&etcd, with_token(&token, grant))
        .await
        .unwrap();
    let transaction = TxnRequest {
        compare: vec![],
        ..txn(("", ""), &[Request::RequestPut(put("p/a", 7, false))], &[])
    };
    let revoke = LeaseRevokeRequest { id: 7 };
    let refused = [
        Kv::put(&etcd, with_token(&token, put("p/a", 7, false)))
            .await
            .map(drop),
        Kv::txn(&etcd, with_token(&token, transaction))
            .await
            .map(drop),
        Lease::lease_revoke(&etcd, with_token(&token, revoke))
            .await
            .map(drop),
    ];
    for answer in refused {
        assert_eq!(answer.unwrap_err().code(), Code::PermissionDenied);
    }
    Kv::put(&etcd, with_token(&token, put("p/a", 0, false)))
        .await
        .unwrap();
}
