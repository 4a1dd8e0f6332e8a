//! Checks of the flags that would otherwise fail in silence.

use axum::http::Uri;
use kvwatch_http::admission::open_files;

use crate::args::Serve;
use crate::error::Error;
use crate::terminal::say;

/// The open files that no stream can take: the listener's reserves, and those of the source.
const OTHER_FILES: u64 = 256;

pub(super) fn check(args: &Serve) -> Result<(), Error> {
    if !args.keys.are_named() {
        let remedy = "name them with --table or --prefix; `kvwatch status DATABASE` lists the tables of a file";
        return Err(format!("serve shows only the keys that you choose: {remedy}").into());
    }
    check_users(args)?;
    args.origins.iter().try_for_each(|it| check_origin(it))?;
    warnings(args).into_iter().for_each(say);
    Ok(())
}

/// Warns if the open files would run out before `--max-streams` is reached. Call it after their limit was raised.
pub(super) fn check_open_files(args: &Serve) {
    let Some(streams) = args.max_streams else {
        return;
    };
    let needed = OTHER_FILES.saturating_add(streams.get() as u64);
    let limit = open_files::limit();
    if limit < needed {
        say(format_args!(
            "--max-streams {streams} needs {needed} open files, but the limit is {limit}, so fewer clients get in: \
             raise it with LimitNOFILE= in systemd, or --ulimit nofile= in Docker"
        ));
    }
}

/// Refuses flags about users that would have no effect, or admit the users of another application.
fn check_users(args: &Serve) -> Result<(), &'static str> {
    let rules = &args.keys.rules.grants;
    let has_private_rules = rules.iter().any(|rule| !rule.is_public);
    let has_limits = args.max_user_streams.is_some() || args.max_user_memory.is_some();
    let has_requirements = !args.keys.rules.requirements.is_empty();
    if (has_private_rules || has_requirements || has_limits) && !args.jwt.has_keys() {
        return Err(
            "--grant, --require and the limits per user need tokens: add --jwt-key-url or --jwt-key-file",
        );
    }
    if !rules.is_empty() && args.jwt.has_keys() && args.jwt.audiences.is_empty() {
        return Err(
            "--grant would accept tokens for other applications: add --jwt-audience with the `aud` of yours",
        );
    }
    Ok(())
}

/// Refuses text that no browser sends as an origin. It would silently allow nobody.
fn check_origin(text: &str) -> Result<(), Error> {
    let origin = text.trim().trim_end_matches('/');
    let is_origin =
        |url: Uri| url.scheme().is_some() && url.path_and_query().is_none_or(|it| it == "/");
    if matches!(origin, "*" | "null")
        || !origin.contains(['*', '@', '#']) && origin.parse().is_ok_and(is_origin)
    {
        return Ok(());
    }
    let remedy = "write only a scheme, a host and a port, such as http://localhost:3000, and repeat the flag for more";
    Err(format!("--allow-origin {text:?} is no origin: {remedy}").into())
}

fn warnings(args: &Serve) -> Vec<String> {
    let mut warnings = Vec::new();
    for host in args.hosts.iter().map(|it| it.trim()) {
        if host != "*" && (host.contains([',', ' ', '*']) || host.starts_with('.')) {
            let remedy = "repeat the flag for each whole name, or write '*' for every name";
            warnings.push(format!("--allow-host {host:?} matches no name: {remedy}"));
        }
    }
    for origin in args.origins.iter().filter(|it| it.contains(',')) {
        let remedy = "repeat the flag for each origin";
        warnings.push(format!(
            "--allow-origin {origin:?} matches no page: {remedy}"
        ));
    }
    if let Some(path) = args
        .token_file
        .as_ref()
        .filter(|path| args.jwt.key_file.as_ref() == Some(path))
    {
        let reason = "whoever has its token can also sign tokens: use two files";
        warnings.push(format!("{} serves two flags, so {reason}", path.display()));
    }
    let owners = args.keys.key_columns.iter().flat_map(|key| &key.columns);
    let owners = Vec::from_iter(owners);
    // A filter on another column keeps no users apart.
    let is_narrowed = args.keys.conditions.iter().any(|flag| {
        let column = flag.name.rsplit('.').next().unwrap_or_default();
        let is_owner = |owner: &&String| owner.eq_ignore_ascii_case(column.trim_matches('"'));
        !flag.is_negated && owners.iter().any(is_owner)
    });
    if !args.keys.key_columns.is_empty() && !args.keys.has_users && !is_narrowed {
        warnings.push(
            "every client may read every user's rows: add --jwt-key-file to keep them apart"
                .to_owned(),
        );
    }
    warnings
}
