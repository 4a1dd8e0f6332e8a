//! A source that derives from the one that the user names, by a [`Plan`].

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, View};
use kvwatch::{Change, Selector};
use kvwatch_postgres::Error as PostgresError;
use kvwatch_rows::RekeyError;
use kvwatch_rows::derived::{self, Derivation};
use kvwatch_rows::schema::Schema;

use super::origin::{Kind, Origin};
use super::store::Follower;
use crate::args::{Keys, connection};
use crate::database::postgres::{choose, explain};
use crate::error::Error;
use crate::rules::{self, Catalog, Grants, Plan, Rows, Spellings};
use crate::terminal::{say, say_with_lines};

const TOO_MANY_CONNECTIONS: &str = "53300";

const LEAKS: &str = "the rules above are refused, because they can expose rows or columns";

const KEYED: Kind = Kind {
    is_remote: false,
    waits_while_behind: false,
    why_removed: "an outage, a migration or a TRUNCATE made the source read its tables again, or the output was too slow",
    why_diverged: "--where, --key and --columns begin a new history at each start and after each restore",
    why_no_resume: Some("--where, --key and --columns begin a new history at each start"),
    explain: |_| None,
};

/// Adds the whole tables of `--key` and `--grant`, because any row may move into the selected keys.
pub(super) fn whole_tables(keys: &Keys) -> Keys {
    let keyed = keys.key_columns.iter().map(|key| &key.table);
    let granted = keys.rules.grants.iter().map(|rule| &rule.table);
    let mut whole = keys.clone();
    whole.tables.extend(
        keyed
            .chain(granted)
            .map(|name| keys.rules.original(name).to_owned()),
    );
    whole
}

/// Derives the keys from a `base` that has read the [whole tables](whole_tables).
///
/// Returns `None` if the base had to give up its connection. Call it again with a new base and the same `spellings`.
pub(super) async fn derive(
    keys: &Keys,
    base: Origin,
    earlier: Option<&Catalog>,
    spellings: &mut Spellings,
) -> Result<Option<Origin>, Error> {
    let schema = base.schema.clone().unwrap_or_default();
    let version = schema.version();
    let mut catalog = Catalog::read(&base.selector, base.schema.as_ref(), earlier);
    if spell_constants(keys, &base, &mut catalog, spellings)? == Base::Closed {
        return Ok(None);
    }
    // Rules that have fit before may be halfway through a migration.
    let may_heal = earlier.is_some() && !keys.rules.grants.is_empty();
    let (plan, findings) = match rules::resolve(keys, &catalog) {
        Ok(resolved) => resolved,
        Err(error) if may_heal => return Err(wait_for_migration(&base, version, error).await),
        Err(error) => return Err(error.to_string().into()),
    };
    if !findings.leaks.is_empty() && refuses_leaks(keys, &plan, earlier) {
        for leak in &findings.leaks {
            say_with_lines(&leak.message, &leak.edits);
        }
        if may_heal {
            return Err(wait_for_migration(&base, version, LEAKS).await);
        }
        return Err(LEAKS.into());
    }
    let warnings = findings.into_warnings();
    warnings.iter().for_each(warn);
    let grants = Grants::new(&plan.policy, &plan.selector);
    let guard = Guard {
        keys: keys.clone(),
        schema: schema.clone(),
        version,
        catalog: catalog.clone(),
        plan: plan.clone(),
        warnings,
        rows: Rows::new(Arc::clone(&plan.policy), grants.clone()),
    };
    let source = match derived::spawn(guard, base.start_mirror()?) {
        Ok(source) => source,
        Err(error) if may_heal => {
            // The first catalog still has lost columns, because the rules can do without some.
            let current = Catalog::read(&base.selector, base.schema.as_ref(), None);
            if rules::resolve(keys, &current).is_err() {
                return Err(wait_for_migration(&base, version, error).await);
            }
            return Err(Error::Refused(error.to_string()));
        }
        Err(error) => return Err(error.to_string().into()),
    };
    let mut derived = Origin::new(source, &KEYED, Follower::Detached);
    // The first rows may be newer than the plan, or from a second hub, which the grants do not follow.
    if base.hub.end_reason().is_some() || schema.version() != version {
        return Err(changed());
    }
    derived.selector = plan.selector;
    derived.has_rows = base.has_rows;
    derived.policy = plan.policy;
    derived.schema.clone_from(&base.schema);
    derived.keyed = plan.keyed;
    derived.catalog = Some(catalog);
    derived.grants = grants;
    derived.base = Some(Box::new(base));
    Ok(Some(derived))
}

/// A start refuses leaks. A running server outlasts a new index or foreign key, because these show no further row.
///
/// A parent whose primary key has gained a column does show further rows: one id now matches several parents.
fn refuses_leaks(keys: &Keys, plan: &Plan, earlier: Option<&Catalog>) -> bool {
    earlier.is_none_or(|earlier| {
        let before = rules::resolve(keys, earlier);
        before.is_ok_and(|(before, _)| plan.policy.has_lost_parent(&before.policy))
    })
}

/// Asks PostgreSQL how rows spell the constants of the flags that are not yet `known`. This may close the `base`.
fn spell_constants(
    keys: &Keys,
    base: &Origin,
    catalog: &mut Catalog,
    known: &mut Spellings,
) -> Result<Base, Error> {
    let Some(connection) = connection(&keys.source) else {
        return Ok(Base::Open);
    };
    catalog.spellings = Some(known.clone());
    // The caller reports flags that do not fit.
    let Ok((plan, _)) = rules::resolve(keys, catalog) else {
        return Ok(Base::Open);
    };
    let mut constants = Vec::from_iter(plan.constants);
    constants.retain(|constant| !known.contains_key(constant));
    if constants.is_empty() {
        return Ok(Base::Open);
    }
    let database = choose(connection, &[])?;
    let mut state = Base::Open;
    let mut cells = database.spell_constants(constants.clone());
    if matches!(&cells, Err(PostgresError::Server { code, .. }) if code == TOO_MANY_CONNECTIONS) {
        // The base has the role's last connection.
        base.close();
        state = Base::Closed;
        cells = database.spell_constants(constants.clone());
    }
    known.extend(constants.into_iter().zip(cells.map_err(explain)?));
    catalog.spellings = Some(known.clone());
    // Only a value that does not fit its column fails now. A migration may still change the type.
    rules::resolve(keys, catalog).map_err(|error| Error::Refused(error.to_string()))?;
    Ok(state)
}

#[derive(PartialEq)]
enum Base {
    Open,
    Closed,
}

/// Like a lock, this is waited for even at the start.
pub(super) fn changed() -> Error {
    Error::Locked("the source has changed while it was read".to_owned())
}

/// Waits until the schema has another version, or its store is of no more use. No earlier read could fit the rules.
async fn wait_for_migration(base: &Origin, version: u64, misfit: impl Display) -> Error {
    say(format_args!(
        "serving no rows until the tables fit the rules again: {misfit}"
    ));
    let schema = base.schema.clone().unwrap_or_default();
    loop {
        let event = base.next_event();
        if schema.version() != version || base.refusal().is_some() {
            return changed();
        }
        tokio::select! {
            () = event => {}
            _ = base.hub.ended() => return changed(),
        }
    }
}

fn warn(text: &String) {
    say(format_args!("warning: {text}"));
}

/// Ends the derived source when a migration changes its plan.
struct Guard {
    keys: Keys,
    schema: Schema,
    /// The last version of the schema that is known to give the plan.
    version: u64,
    catalog: Catalog,
    plan: Plan,
    warnings: BTreeSet<String>,
    rows: Rows,
}

impl Derivation for Guard {
    fn start(&mut self, mirrored: &Selector, rows: &View) -> Result<Selector, RekeyError> {
        self.rows.start(mirrored, rows)
    }

    fn check(&mut self) -> Result<(), &'static str> {
        // The version is read before the columns, so a change in between causes another check.
        let version = self.schema.version();
        if version == self.version {
            return Ok(());
        }
        let catalog = Catalog::read(
            &self.catalog.followed,
            Some(&self.schema),
            Some(&self.catalog),
        );
        let resolved = rules::resolve(&self.keys, &catalog).ok();
        let same = resolved.filter(|(plan, _)| *plan == self.plan);
        let (_, findings) =
            same.ok_or("a migration has changed a key, or the type of a compared column")?;
        let warnings = findings.into_warnings();
        warnings.difference(&self.warnings).for_each(warn);
        self.warnings = warnings;
        self.version = version;
        Ok(())
    }

    fn change(
        &mut self,
        keys: impl Iterator<Item = Bytes>,
        rows: [&View; 2],
    ) -> Result<Vec<Change>, RekeyError> {
        self.rows.change(keys, rows)
    }

    fn reader(
        &self,
    ) -> impl Fn(&View, &Selector) -> Result<Snapshot, RekeyError> + Clone + 'static {
        self.rows.reader()
    }
}
