//! Who may see which keys: those who may read them with any other client.

use axum::http::{HeaderMap, header};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvwatch_etcd::wire::etcdserverpb::auth_server::Auth as _;
use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv as _;
use kvwatch_etcd::wire::etcdserverpb::{AuthenticateRequest, RangeRequest};
use kvwatch_etcd::{Etcd, KeyRange};
use kvwatch_http::page::Refusal;
use tonic::{Code, Request, Status};

use crate::config::ListenAddress;
use crate::error::AnyError;
use crate::store::Store;

const REMEDY: &str =
    "configure users with --user-file, ask for certificates with --client-ca, or use 127.0.0.1";

/// Asks the store's own services, so that its users and permissions count.
#[derive(Clone, Debug)]
pub(super) struct Guard {
    pub(super) etcd: Etcd<Store>,
    /// Whether every machine can connect without a certificate.
    pub(super) is_public: bool,
}

/// What a browser was allowed to see. Users and permissions can change while it looks.
#[derive(Clone, Debug)]
pub(super) struct Allowed {
    guard: Guard,
    keys: KeyRange,
    /// `None` if the store asked for no login.
    token: Option<String>,
}

impl Allowed {
    /// Fails once the browser may not see the keys any more.
    pub(super) async fn check(&self) -> Result<(), Refusal> {
        self.guard
            .check_token(&self.keys, self.token.as_deref())
            .await
    }
}

impl Guard {
    /// Refuses an address where strangers could read the store.
    pub(super) async fn check_address(&self, address: &ListenAddress) -> Result<(), AnyError> {
        if self.is_public && self.range(&KeyRange::all(), None).await.is_ok() {
            let reason = "every machine that reaches this address could read the store";
            return Err(format!("--ui {address}: {reason}: {REMEDY}").into());
        }
        Ok(())
    }

    /// Checks the name and the password in the headers of a request, if the store has users.
    pub(super) async fn check_login(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        // Users with a part of the keys see the page too.
        let nothing = KeyRange::from_wire("\0", "\0\0");
        match self.check(headers, &nothing).await {
            Err(Refusal::Denied(_)) => Ok(()),
            checked => checked.map(drop),
        }
    }

    /// Checks that the sender of these headers may read these keys.
    pub(super) async fn check(
        &self,
        headers: &HeaderMap,
        keys: &KeyRange,
    ) -> Result<Allowed, Refusal> {
        let mut allowed = Allowed {
            guard: self.clone(),
            keys: keys.clone(),
            token: None,
        };
        if let Err(Refusal::LogIn) = allowed.check().await {
            let login = login(headers).ok_or(Refusal::LogIn)?;
            let answer = self.etcd.authenticate(Request::new(login)).await;
            let answer = answer.map_err(|error| match error.code() {
                // The password may be right, so the page must try again.
                Code::Unavailable | Code::ResourceExhausted => {
                    Refusal::Closed(error.message().to_owned())
                }
                _ => Refusal::LogIn,
            })?;
            allowed.token = Some(answer.into_inner().token);
        }
        allowed.check().await?;
        Ok(allowed)
    }

    async fn check_token(&self, keys: &KeyRange, token: Option<&str>) -> Result<(), Refusal> {
        let Err(refused) = self.range(keys, None).await else {
            if self.is_public {
                // The users were turned off since the start.
                let reason = "this page is closed, because the store has no users";
                return Err(Refusal::Closed(format!("{reason}: {REMEDY}")));
            }
            return Ok(());
        };
        if refused.code() == Code::Unavailable {
            return Err(Refusal::Closed(refused.message().to_owned()));
        }
        let token = token.ok_or(Refusal::LogIn)?;
        let read = self.range(keys, Some(token)).await;
        read.map_err(|denied| Refusal::Denied(denied.message().to_owned()))
    }

    /// Reads nothing but the number of these keys, with the permissions of a token.
    async fn range(&self, keys: &KeyRange, token: Option<&str>) -> Result<(), Status> {
        let (key, range_end) = keys.to_wire();
        let mut request = Request::new(RangeRequest {
            key,
            range_end,
            count_only: true,
            ..RangeRequest::default()
        });
        if let Some(token) = token {
            let token = token.parse().map_err(|_| Status::internal("a token"))?;
            request.metadata_mut().insert("token", token);
        }
        self.etcd.range(request).await.map(drop)
    }
}

/// The name and the password that a browser has asked its user for.
fn login(headers: &HeaderMap) -> Option<AuthenticateRequest> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = value.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let decoded = String::from_utf8(decoded).ok()?;
    let (name, password) = decoded.split_once(':')?;
    Some(AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    })
}
