//! `--explain`: what a user with given claims would get.

use serde_json::Value;

use super::users::max_groups;
use crate::args::Serve;
use crate::error::Error;
use crate::source::{self, Start};
use crate::terminal::{print, say};

pub(super) async fn run(args: &Serve, claims: &Value) -> Result<(), Error> {
    let (handle, _driver) = source::open(&args.keys, Start::MIRROR).await?;
    let origin = handle.origin();
    let grants = origin
        .grants
        .as_ref()
        .ok_or("--explain needs a rule: add --grant")?;
    origin.policy.audience().iter().for_each(say);
    let rows = origin
        .state(Error::is_lock)
        .await?
        .ok_or("the source has changed while it was read: try again")?;
    let lines = grants
        .explain(
            &args.keys.rules.requirements,
            claims,
            &rows,
            max_groups(args.max_user_memory),
        )
        .map_err(|error| error.to_string())?;
    lines.iter().try_for_each(|line| print(line))
}
