//! The headings and examples of the help. `tests/command/test_help.py` runs each example.
//!
//! `-h` shows the first paragraph of each flag's comment, which should fit on one line.

pub(super) const TEMPLATE: &str =
    "{about}\n\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}";

pub(super) const ROWS: &str = "Rows and keys";
pub(super) const SOURCE: &str = "Source";
pub(super) const OUTPUT: &str = "Lines";
pub(super) const MODE: &str = "Mode";
pub(super) const RUNS: &str = "Runs";
pub(super) const SERVER: &str = "Server";
pub(super) const USERS: &str = "Users";
pub(super) const RULES: &str = "Access rules";
pub(super) const LOG: &str = "Limits of a SQLite file's log";

pub(super) const KVWATCH: &str = "\
Examples:
  kvwatch tail app.db --table todos              # print changes
  kvwatch run app.db --table todos -- ./sync.sh  # run a script after changes
  kvwatch serve app.db --table todos             # show them at http://127.0.0.1:8080";

pub(super) const TAIL: &str = "\
Examples:
  kvwatch tail app.db --table todos                        # print changes as they happen
  kvwatch tail app.db --table todos --where done=0 --once  # print the matching rows, and exit
  kvwatch tail postgres://app@db/shop --table todos --state";

pub(super) const RUN: &str = "\
Examples:
  kvwatch run app.db --table todos -- ./sync.sh
  kvwatch run app.db --table todos --where done=0 --whole-state -- sh -c 'cat > open.jsonl'
  kvwatch install app.db --table todos  # record each change, also while `run` is stopped
  kvwatch run app.db --table todos --position job.json -- ./sync.sh";

pub(super) const SERVE: &str = "\
Examples:
  kvwatch serve app.db --table todos --allow-origin http://localhost:3000
  kvwatch serve app.db --grant todos.user_id=token.sub --jwt-key-file secret --jwt-audience app";

pub(super) const INSTALL: &str = "\
Examples:
  kvwatch install app.db --table todos
  kvwatch install app.db --table users --columns id,name    # keep other columns out of the log
  kvwatch install postgres://app@db/shop --table todos --sql";

pub(super) const STATUS: &str = "\
Examples:
  kvwatch status app.db
  kvwatch status postgres://app@db/shop --table todos";

pub(super) const REMOVE: &str = "\
Examples:
  kvwatch remove app.db --table todos  # stop logging one table
  kvwatch remove app.db                # remove all triggers and the log";

pub(super) const MIGRATE: &str = "\
Examples:
  kvwatch migrate app.db -- ./migrate.sh
  kvwatch migrate app.db -- sqlite3 app.db 'ALTER TABLE todos DROP COLUMN due'";

pub(super) const COMPLETIONS: &str = "\
Examples:
  source <(kvwatch completions bash)
  kvwatch completions fish > kvwatch.fish";

pub(super) const COMMANDS: &str =
    "`kvwatch COMMAND -h` sums up a command, and `kvwatch COMMAND --help` has the details.";

pub(super) const MORE: &str =
    "--help has all flags, their details and the variables for credentials.";

pub(super) const CREDENTIALS: &str = "\
Credentials of the source:
  KVWATCH_TOKEN                              the token of a kvwatch server
  PGPASSWORD, other PG variables, ~/.pgpass  a role of PostgreSQL, as for psql
  env:NAME, in place of the source           PostgreSQL's connection string is in this variable
  ETCDCTL_USER, ETCDCTL_PASSWORD             a user of etcd
  ETCDCTL_CACERT, ETCDCTL_CERT, ETCDCTL_KEY  certificate files for etcds://";
