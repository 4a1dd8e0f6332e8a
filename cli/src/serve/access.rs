//! Who may read which keys: the operator with `--token-file`, users with the tokens of `--jwt-key-file`, and visitors.

use std::sync::Arc;

use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use kvwatch_http::Grant;
use kvwatch_http::page::Refusal;
use kvwatch_http::terms::Terms;

use super::claim::Tables;
use super::jwt::{Denial, Verifier};
use super::rows;
use super::token::{Token, sent};
use super::users::Users;
use crate::args::Serve;
use crate::error::Error;
use crate::source::Origin;

const NEEDS_TOKEN_FILE: &str = "the page and the metrics need the token of --token-file";

#[derive(Clone)]
pub(super) struct Access {
    operator: Option<Token>,
    verifier: Option<Arc<Verifier>>,
    users: Arc<Users>,
    has_visitors: bool,
}

impl Access {
    pub(super) async fn read(args: &Serve) -> Result<Self, Error> {
        let operator = args.token_file.as_deref().map(Token::read).transpose()?;
        let verifier = Verifier::start(&args.jwt, args.keys.wait_for_source).await?;
        let users = Arc::new(Users::new(args));
        Ok(Self {
            operator,
            verifier,
            users,
            has_visitors: args.keys.rules.admit_visitors(),
        })
    }

    /// Waits for the keys that `--wait-for-source` has let [`Self::read`] go without.
    pub(super) async fn wait_for_keys(&self) {
        if let Some(verifier) = &self.verifier {
            verifier.wait_for_keys().await;
        }
    }

    /// Whether everybody may read all served keys.
    pub(super) fn is_open(&self) -> bool {
        self.operator.is_none() && self.verifier.is_none() && !self.has_visitors
    }

    /// Whether no user gets in, because the key file is unusable.
    pub(super) fn locks_users_out(&self) -> bool {
        self.verifier
            .as_ref()
            .is_some_and(|verifier| !verifier.has_keys())
    }

    pub(super) async fn fetch_missing_key(&self, headers: &HeaderMap) {
        if let Some(verifier) = &self.verifier {
            verifier.fetch_missing_key(headers).await;
        }
    }

    fn is_operator(&self, headers: &HeaderMap) -> bool {
        self.is_open() || self.operator.as_ref().is_some_and(|it| it.admits(headers))
    }

    pub(super) fn admit_to_page(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        match self.operator {
            _ if self.is_operator(headers) => Ok(()),
            Some(_) => Err(Refusal::LogIn),
            None => Err(Refusal::Denied(NEEDS_TOKEN_FILE.to_owned())),
        }
    }

    /// Decides on a request for a stream or for the metrics.
    pub(super) fn grant(&self, request: &Parts, origin: &Origin) -> Result<Grant, Denial> {
        let unauthorized = |reason: &str| (StatusCode::UNAUTHORIZED, reason.to_owned());
        let is_operator = self.is_operator(&request.headers);
        let plain = |keys| (Grant::new(keys), Terms::default());
        let (grant, mut terms) = match &self.verifier {
            _ if is_operator && request.uri.path() == "/metrics" => plain(origin.mirrored()),
            _ if is_operator => plain(origin.selector.clone()),
            _ if self.has_visitors
                && is_visit(request)
                && let Some(rules) = &origin.grants =>
            {
                self.users.grant_visit(rules, origin)?
            }
            Some(_) if request.uri.path() == "/metrics" => {
                return Err(unauthorized(NEEDS_TOKEN_FILE));
            }
            Some(verifier) => {
                let missing = "the request has no token: send `Authorization: Bearer TOKEN`";
                let token = sent(&request.headers).ok_or_else(|| unauthorized(missing))?;
                let token = verifier.verify(&String::from_utf8_lossy(&token))?;
                self.users.grant(token, origin)?
            }
            None => {
                let reason =
                    "the server does not accept the request's credentials: send a valid token";
                return Err(unauthorized(reason));
            }
        };
        // A user chooses these values, and must not learn from an error whether somebody has rows.
        let mut tables = Tables::from_origin(origin);
        tables.state.take_if(|_| !is_operator);
        let query = request.uri.query().unwrap_or_default();
        rows::read(query, &tables, origin, &mut terms).map_err(|reason| {
            let reason = format!("the parameter `rows` is invalid: {reason}");
            (StatusCode::BAD_REQUEST, reason)
        })?;
        Ok(grant.with_terms(terms))
    }
}

/// Whether a request has no credentials, and is content with the public rows.
fn is_visit(request: &Parts) -> bool {
    // A map says so once it has had a token, because login libraries also return none when they fail.
    let expects_login = request
        .uri
        .query()
        .unwrap_or_default()
        .split('&')
        .any(|pair| pair == "_visitor=false");
    !request.headers.contains_key(AUTHORIZATION)
        && !expects_login
        && request.uri.path() != "/metrics"
}
