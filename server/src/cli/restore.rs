//! The command line of `restore`, which takes the flags of `etcdctl snapshot restore`.

use std::path::PathBuf;

use crate::error::AnyError;
use crate::progress::Progress;
use crate::snapshot::{Options, Restored, restore};

/// The arguments of `restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The snapshot: a file of `etcdctl snapshot save` or of `backup`, or member/snap/db of a stopped etcd
    #[arg(value_name = "SNAPSHOT")]
    snapshot: PathBuf,
    /// The folder of the new store
    #[arg(long, alias = "data-dir", value_name = "DIR")]
    data: PathBuf,
    /// Restore the snapshot although its hash is wrong, or etcd's WAL has later writes. Its pages are checked all the same
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    skip_hash_check: bool,
    /// Continue this many revisions after the snapshot's last one. Default: continue at the time since 1970,
    /// in units of 32 microseconds. Both compact the history, so that clients list their keys again. 0 keeps the revision and the
    /// history, which is safe only if nobody has written since the snapshot
    #[arg(long, value_name = "REVISIONS")]
    bump_revision: Option<u64>,
    /// Accepted for etcd's command lines: every bump above 0 does it
    #[arg(long, hide = true, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", requires = "bump_revision")]
    mark_compacted: bool,
    #[command(flatten)]
    member: MemberArgs,
}

/// The flags that describe a member of a cluster. They are ignored.
#[derive(Debug, clap::Args)]
struct MemberArgs {
    #[arg(long, hide = true)]
    name: Option<String>,
    #[arg(long, hide = true)]
    initial_cluster: Option<String>,
    #[arg(long, hide = true)]
    initial_cluster_token: Option<String>,
    #[arg(long, hide = true)]
    initial_advertise_peer_urls: Option<String>,
    #[arg(long, hide = true)]
    wal_dir: Option<String>,
}

impl MemberArgs {
    /// The flags that were given.
    fn given(&self) -> Vec<&'static str> {
        let flags = [
            ("--name", &self.name),
            ("--initial-cluster", &self.initial_cluster),
            ("--initial-cluster-token", &self.initial_cluster_token),
            (
                "--initial-advertise-peer-urls",
                &self.initial_advertise_peer_urls,
            ),
            ("--wal-dir", &self.wal_dir),
        ];
        let given = flags.into_iter().filter(|flag| flag.1.is_some());
        given.map(|flag| flag.0).collect()
    }
}

/// Runs the command, and says what it did.
pub(crate) fn run(args: &RestoreArgs) -> Result<(), AnyError> {
    let ignored = args.member.given();
    if !ignored.is_empty() {
        let flags = ignored.join(", ");
        eprintln!("warning: {flags} ignored: this server is not a member of a cluster");
    }
    let keeps_revision = args.bump_revision == Some(0);
    let options = Options {
        skip_hash_check: args.skip_hash_check,
        bump_revision: args.bump_revision,
        keeps_history: keeps_revision && !args.mark_compacted,
    };
    let Restored {
        revision,
        keys,
        warnings,
    } = restore(
        &args.snapshot,
        &args.data,
        options,
        &Progress::on_terminal(),
    )?;
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
    if keeps_revision {
        eprintln!(
            "warning: clients that have seen revisions after {revision} can miss events when they resume their \
             watches. If there are any, restore into a new directory without --bump-revision"
        );
    }
    let data = args.data.display();
    println!(
        "{data} has {keys} keys at revision {revision}. Start it: kvwatch-server --data {data}"
    );
    Ok(())
}
