//! A slot and its publication, as the catalog shows them.
//!
//! The stream says nothing when a table leaves the publication. Its return gives the membership a new oid, so the
//! publication's comment records those oids, and any other one means that changes may be missing.

use std::collections::BTreeMap;
use std::fmt;

use postgres_protocol::escape::escape_literal;
use serde::Deserialize;

use super::difference::{Difference, for_shell, load_flags};
use super::record::{AFTER, BEFORE, Order, Record};
use super::today::Today;
use crate::catalog::name::{Name, PUBLIC};
use crate::catalog::obstacles::IS_SYNCHRONOUS;
use crate::catalog::rights::{MAY_LOG_IN, login_refusal};
use crate::catalog::{PREAMBLE, PREFIX};
use crate::connection::wire::Connection;
use crate::error::{Error, Obstacle};

const MAX_NAME: usize = 63 - BEFORE.len() - AFTER.len();

pub(super) const NO_RECORD: &str =
    "its publication was created anew, as by pg_upgrade, or its comment was edited";
pub(super) const LOST_COMMENT: &str =
    "If the comment was edited or lost, give --state and --columns again if the slot had them";

/// Follows a command that brings a table back, because a recorded list of columns belongs to the earlier table.
pub(super) const LISTS_REMINDER: &str = ". If a table in that command had a list, add --columns TABLE=A,B with the columns that the consumer shows";

/// A name that needs no quotes within a statement's text.
#[derive(Clone, Debug)]
pub(crate) struct SlotName(String);

impl SlotName {
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        let name = text.trim().to_ascii_lowercase();
        let is_plain = name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if !is_plain || !(1..=MAX_NAME).contains(&name.len()) || name.starts_with(PREFIX) {
            return Err(Error::invalid(format!(
                "the name of a slot has up to {MAX_NAME} letters, digits and underscores, and does not start with {PREFIX}"
            )));
        }
        Ok(Self(name))
    }

    pub(super) fn publication(&self) -> String {
        format!("{BEFORE}{self}{AFTER}")
    }

    /// The slots of this database that have a publication of ours, and the unused ones that may have lost it.
    pub(super) async fn all(db: &mut Connection) -> Result<Vec<Self>, Error> {
        let sql = format!(
            "{PREAMBLE} SELECT pubname::text FROM pg_publication UNION SELECT concat('{BEFORE}', slot_name, '{AFTER}')
            FROM pg_replication_slots WHERE database = current_database() AND plugin = 'pgoutput' AND NOT active ORDER BY 1"
        );
        let names = db.query(&sql).await?;
        let parse =
            |[name]: [String; 1]| Self::parse(name.strip_prefix(BEFORE)?.strip_suffix(AFTER)?).ok();
        Ok(names.into_iter().filter_map(parse).collect())
    }
}

impl fmt::Display for SlotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Deserialize)]
pub(super) struct State {
    pub(super) slot: Option<ServerSlot>,
    pub(super) publication: Option<Publication>,
    /// The limit on the log that a slot retains.
    pub(super) allowed_bytes: Option<u64>,
    /// The statement that lets this role write messages, if it may not.
    missing_grant: Option<String>,
    /// Whether the sender may have to wait for a standby, and the login may ask about that. Asking takes another query, because
    /// the server checks the right to a function even in a branch that does not run.
    pub(super) can_see_waits: bool,
    /// The tables in which a column list of the slot or of a follower hides a column that the role may read. The lists of
    /// other publications hide nothing.
    pub(super) narrowed_by_lists: Vec<u32>,
    is_standby: bool,
    is_synchronous: bool,
    may_log_in: bool,
}

#[derive(Deserialize)]
pub(super) struct ServerSlot {
    /// Whether it is a permanent slot of `pgoutput` in this database.
    fits: bool,
    is_lost: bool,
    /// The process that uses it.
    pub(super) process: Option<u32>,
    pub(super) confirmed: u64,
    pub(super) retained_bytes: u64,
}

impl ServerSlot {
    /// Whether an `install` still waits for open transactions. The slot gets no change before that ends.
    pub(super) fn is_being_created(&self) -> bool {
        self.fits && self.confirmed == 0 && self.process.is_some()
    }
}

#[derive(Deserialize)]
pub(super) struct Publication {
    pub(super) oid: u32,
    /// The transaction that has last changed its options or its owner.
    xmin: String,
    /// Whether it publishes every kind of change, and those of partitions as their parent's.
    pub(super) has_our_options: bool,
    comment: Option<String>,
    pub(super) owner: String,
    /// Whether this role may alter it.
    pub(super) is_own: bool,
    pub(super) members: Vec<Member>,
    /// The tables that have the recorded name of a member, and are none themselves.
    #[serde(skip)]
    usurpers: Vec<Name>,
    /// The columns and files of each member, by its oid. It is read only if the slot has a load.
    #[serde(skip)]
    pub(super) tables: BTreeMap<u32, Today>,
    #[serde(skip)]
    pub(super) record: Option<Record>,
}

#[derive(Deserialize)]
pub(super) struct Member {
    /// The oid of its row in `pg_publication_rel`.
    pub(super) membership: u32,
    pub(super) oid: u32,
    pub(super) schema: String,
    table: String,
    pub(super) partitions: Vec<u32>,
    /// A partition whose changes are not logged, or lack their key.
    unfit_partition: Option<String>,
    /// A table outside the publication that inherits from it. Queries show that table's rows, but the slot lacks their changes.
    heir: Option<String>,
}

impl Member {
    pub(super) fn name(&self) -> Name {
        Name {
            schema: self.schema.clone(),
            table: self.table.clone(),
        }
    }

    /// Fails if queries of this table show rows whose changes the slot lacks.
    fn require_streamed(&self, slot: &SlotName, order: Order) -> Result<(), Error> {
        if let Some(partition) = &self.unfit_partition {
            let mut reason = format!(
                "partition {partition} is unlogged, or has a replica identity of its own. Run `ALTER TABLE {partition} SET LOGGED, \
                 REPLICA IDENTITY DEFAULT`"
            );
            if order != Order::Never {
                let load = load_flags(&self.name(), false);
                reason = format!("{reason}, and then `kvwatch install URL --slot {slot}{load}`");
            }
            return Err(missed(slot, reason));
        }
        let Some(heir) = &self.heir else {
            return Ok(());
        };
        let parent = self.name();
        let mut reason = format!(
            "table {heir} inherits from {parent}, and the slot lacks its changes. Run `ALTER TABLE {heir} NO INHERIT {parent}`, or use \
             partitions instead"
        );
        // With a state, that would be a dead end: `install` refuses each later load of a parent with heirs.
        if order == Order::Never {
            let table = for_shell(&Name::parse(heir, PUBLIC).map_err(|_| Error::malformed())?);
            reason = format!(
                "{reason}. To get its later changes, run `kvwatch install URL --slot {slot} --table {table}`"
            );
        }
        Err(missed(slot, reason))
    }
}

impl Publication {
    pub(super) fn record(&self) -> Option<&Record> {
        self.record.as_ref()
    }

    /// After a restore or `pg_upgrade`, the comment still says that the slot had a state, which then needs a new load.
    pub(super) fn order(&self) -> Order {
        if let Some(record) = self.record() {
            return record.order();
        }
        match self.comment.as_deref().and_then(Record::parse) {
            Some(earlier) if earlier.order() != Order::Never => Order::Owed,
            _ => Order::Never,
        }
    }

    /// The tables that were installed without a key.
    pub(super) fn keyless(&self) -> Vec<u32> {
        self.record()
            .map(|record| record.keyless.clone())
            .unwrap_or_default()
    }

    /// Whether a member differs from its newest load by one of these causes.
    pub(super) fn differs_by(&self, causes: &[Difference]) -> bool {
        let mut differences = self.tables.keys().filter_map(|oid| self.difference(*oid));
        differences.any(|difference| causes.contains(&difference))
    }

    /// Compares a member with its newest load.
    pub(super) fn difference(&self, oid: u32) -> Option<Difference> {
        self.record()?.difference(self.tables.get(&oid)?)
    }

    /// Whether its slot was ever complete.
    pub(super) fn was_recorded(&self) -> bool {
        self.comment.is_some()
    }

    /// Whether its slot has ever existed. The comment also counts after a restore, which gives the publication another oid.
    pub(super) fn had_slot(&self) -> bool {
        let record = self.comment.as_deref().and_then(Record::parse);
        record.is_some_and(|record| record.had_slot)
    }

    /// The recorded names whose tables have left, or that belong to other tables now.
    pub(super) fn lost_tables(&self) -> Vec<Name> {
        let parse = |text| Name::parse(text, PUBLIC).ok();
        let mut lost = Vec::from_iter(self.left().filter_map(parse));
        lost.retain(|name| !self.usurpers.contains(name));
        lost.extend_from_slice(&self.usurpers);
        lost
    }

    /// The recorded names of the tables that have left, even if they have returned.
    fn left(&self) -> impl Iterator<Item = &str> {
        let recorded = self.record.iter().flat_map(|record| &record.tables);
        recorded
            .filter(|(membership, _)| {
                self.members
                    .iter()
                    .all(|member| member.membership != **membership)
            })
            .map(|(_, name)| &**name)
    }

    /// A migration may rename a table away, and give its name to a new one.
    async fn find_usurpers(&self, db: &mut Connection) -> Result<Vec<Name>, Error> {
        let mut usurpers = Vec::new();
        let Some(record) = &self.record else {
            return Ok(usurpers);
        };
        for name in record
            .tables
            .values()
            .filter_map(|text| Name::parse(text, PUBLIC).ok())
        {
            if self.members.iter().any(|member| member.name() == name) {
                continue;
            }
            // A view of the old name writes to the renamed table.
            let sql = format!(
                "{PREAMBLE} SELECT relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
                WHERE nspname = {} AND relname = {} AND relkind IN ('r', 'p')",
                escape_literal(&name.schema),
                escape_literal(&name.table)
            );
            if !db.query::<1>(&sql).await?.is_empty() {
                usurpers.push(name);
            }
        }
        Ok(usurpers)
    }

    /// Describes a change since the record that may have hidden rows from the slot.
    pub(super) fn gap(&self) -> Option<String> {
        let record = self.record()?;
        let left = Vec::from_iter(self.left()).join(", ");
        if !left.is_empty() {
            return Some(format!(
                "table {left} was dropped, was replaced or has left the publication"
            ));
        }
        if let Some(table) = self.usurpers.first() {
            return Some(format!(
                "table {table} was replaced by one that the slot does not have"
            ));
        }
        (record.xmin != self.xmin || !self.has_our_options)
            .then(|| "the options or the owner of the publication have changed".to_owned())
    }
}

impl State {
    pub(super) async fn read(db: &mut Connection, name: &SlotName) -> Result<Self, Error> {
        let publication = name.publication();
        let sql = format!(
            "{PREAMBLE} SELECT json_build_object(
                'missing_grant', (SELECT min(format('GRANT EXECUTE ON FUNCTION %s TO %I', oid::regprocedure, current_user)) FROM pg_proc
                    WHERE proname = 'pg_logical_emit_message' AND pronamespace = 'pg_catalog'::regnamespace
                        AND proargtypes[2] = 'text'::regtype AND NOT has_function_privilege(oid, 'EXECUTE')),
                'allowed_bytes', pg_size_bytes(nullif(current_setting('max_slot_wal_keep_size'), '-1')),
                'narrowed_by_lists', ARRAY(SELECT prrelid::int8 FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid
                    WHERE prattrs IS NOT NULL AND (pubname = '{publication}' OR starts_with(pubname, '{PREFIX}'))
                        AND (SELECT has_schema_privilege(relnamespace, 'USAGE') FROM pg_class WHERE oid = prrelid)
                        AND EXISTS(SELECT FROM pg_attribute WHERE attrelid = prrelid AND attnum > 0 AND attgenerated = ''
                            AND attnum <> ALL(prattrs::int2[]) AND has_column_privilege(attrelid, attnum, 'SELECT') OFFSET 0)),
                'is_standby', pg_is_in_recovery(),
                'is_synchronous', {IS_SYNCHRONOUS}, 'may_log_in', {MAY_LOG_IN},
                'can_see_waits', (current_setting('synchronized_standby_slots', true) <> ''
                    AND has_function_privilege(session_user, 'pg_stat_get_activity(integer)', 'EXECUTE')) IS TRUE,
                'slot', (SELECT json_build_object(
                    'fits', (database = current_database() AND plugin = 'pgoutput' AND NOT temporary) IS TRUE,
                    'is_lost', wal_status IS NOT DISTINCT FROM 'lost', 'process', active_pid,
                    'confirmed', coalesce(confirmed_flush_lsn - '0/0', 0),
                    'retained_bytes', greatest(0,
                        CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_lsn() - restart_lsn END))
                    FROM pg_replication_slots WHERE slot_name = '{name}'),
                'publication', (SELECT json_build_object(
                    'oid', p.oid::int8, 'xmin', p.xmin, 'comment', obj_description(p.oid, 'pg_publication'),
                    'has_our_options', pubinsert AND pubupdate AND pubdelete AND pubtruncate AND pubviaroot,
                    'owner', pubowner::regrole, 'is_own', pg_has_role(pubowner, 'USAGE'),
                    'members', ARRAY(SELECT json_build_object(
                        'membership', r.oid::int8, 'oid', c.oid::int8, 'schema', nspname, 'table', relname,
                        'heir', (SELECT min(heir.oid::regclass::text) FROM pg_inherits JOIN pg_class heir ON heir.oid = inhrelid
                            WHERE inhparent = c.oid AND c.relkind = 'r' AND heir.relpersistence <> 't'
                                AND heir.oid NOT IN (SELECT prrelid FROM pg_publication_rel WHERE prpubid = p.oid)),
                        'partitions', partitions, 'unfit_partition', (SELECT min(oid::regclass::text) FROM pg_class
                            WHERE oid = ANY(partitions::oid[]) AND relkind <> 'p' AND (relpersistence <> 'p' OR relreplident = 'i'
                                AND NOT EXISTS(SELECT FROM pg_index WHERE indrelid = pg_class.oid AND indisreplident AND indisprimary))))
                        FROM pg_publication_rel r JOIN pg_class c ON c.oid = prrelid
                        JOIN pg_namespace n ON n.oid = relnamespace, LATERAL (WITH RECURSIVE tree(oid) AS (
                            SELECT inhrelid FROM pg_inherits WHERE inhparent = c.oid AND c.relkind = 'p'
                            UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid
                        ) SELECT ARRAY(SELECT oid::int8 FROM tree)) below(partitions) WHERE prpubid = p.oid ORDER BY nspname, relname))
                    FROM pg_publication p WHERE pubname = '{publication}'))"
        );
        let [json] = db.query_one(&sql).await?;
        let mut state: Self = serde_json::from_str(&json).map_err(|_| Error::malformed())?;
        if let Some(publication) = &mut state.publication {
            let record = publication.comment.as_deref().and_then(Record::parse);
            publication.record = record.filter(|record| record.publication == publication.oid);
            publication.usurpers = publication.find_usurpers(db).await?;
            if let Some(record) = publication.record() {
                publication.tables = record.read_tables(db).await?;
            }
        }
        Ok(state)
    }

    pub(super) fn members(&self) -> &[Member] {
        self.publication
            .as_ref()
            .map_or(&[], |publication| &publication.members)
    }

    pub(super) fn order(&self) -> Order {
        self.publication
            .as_ref()
            .map_or(Order::Never, Publication::order)
    }

    pub(super) fn member(&self, oid: u32) -> Option<&Member> {
        self.members().iter().find(|member| member.oid == oid)
    }

    pub(super) fn partial_orders(&self) -> BTreeMap<u32, u64> {
        let record = self.publication.as_ref().and_then(Publication::record);
        record
            .map(|record| record.partial.clone())
            .unwrap_or_default()
    }

    /// A standby has no slot of ours, or one that it cannot use.
    pub(super) fn require_primary(&self) -> Result<(), Error> {
        if self.is_standby {
            return Err(Error::NoSlot(Obstacle::new(
                "the server is a standby",
                "connect to the primary",
            )));
        }
        Ok(())
    }

    /// Fails if the slot may be somebody else's.
    pub(super) fn require_own(&self, name: &SlotName) -> Result<(), Error> {
        match &self.slot {
            Some(slot) if !slot.fits => Err(Error::invalid(format!(
                "slot {name} belongs to another database or program: choose another name"
            ))),
            Some(_) if self.publication.is_none() => Err(Error::invalid(format!(
                "slot {name} has no publication {}, so it may belong to another program: leave it alone, and give kvwatch's \
                 slots other names. If kvwatch created it, it has missed changes: see docs/command/reference/postgres-slots.md",
                name.publication()
            ))),
            _ => Ok(()),
        }
    }

    /// Fails if no `install` of this release can make the slot deliver again.
    pub(super) fn require_intact(&self, name: &SlotName) -> Result<(), Error> {
        let comment = self
            .publication
            .as_ref()
            .and_then(|publication| publication.comment.as_deref());
        if let Some(version) = comment.and_then(Record::later_version) {
            return Err(Error::invalid(format!(
                "slot {name} has a record of version {version}, which needs a later release of kvwatch: upgrade"
            )));
        }
        if self.slot.as_ref().is_some_and(|slot| slot.is_lost) {
            return Err(useless(
                name,
                "the server has given it up, as it does above max_slot_wal_keep_size",
            ));
        }
        Ok(())
    }

    /// Fails if nothing tells whether the publication has been the same all along.
    pub(super) fn require_record(&self, name: &SlotName) -> Result<(), Error> {
        if self.slot.is_none()
            || self
                .publication
                .as_ref()
                .is_none_or(|publication| publication.record().is_some())
        {
            return Ok(());
        }
        Err(missed(
            name,
            format!(
                "{NO_RECORD}. Run `kvwatch install URL --slot {name}` to continue with the changes that the slot has. {LOST_COMMENT}"
            ),
        ))
    }

    /// Fails if this role cannot write the requests of a load.
    pub(super) fn require_messages(&self) -> Result<(), Error> {
        let Some(grant) = &self.missing_grant else {
            return Ok(());
        };
        Err(Error::NoSlot(Obstacle::new(
            "a load keeps its place in messages, which the role may not write",
            format!("run `{grant}`"),
        )))
    }

    /// Returns the slot and its publication if they have every change, and may be consumed.
    pub(super) fn require_complete(
        &self,
        name: &SlotName,
    ) -> Result<(&ServerSlot, &Publication), Error> {
        self.require_primary()?;
        self.require_own(name)?;
        self.require_intact(name)?;
        self.require_record(name)?;
        let absent = "it does not exist: it was never installed, or a failover, a restore or somebody has removed it";
        let Some(publication) = &self.publication else {
            let remedy = "Install it, with --table for each table, to start at the present";
            return Err(missed(name, format!("{absent}. {remedy}")));
        };
        // A dropped table can return only if a table has its name again.
        let flag = |table| format!(" --table {}", for_shell(table));
        let tables = String::from_iter(publication.usurpers.iter().map(flag));
        let run = format!("Run `kvwatch install URL --slot {name}{tables}`");
        let lists = if tables.is_empty() {
            ""
        } else {
            LISTS_REMINDER
        };
        let Some(slot) = &self.slot else {
            return Err(missed(
                name,
                format!("{absent}. {run} to start at the present{lists}"),
            ));
        };
        if let Some(gap) = publication.gap() {
            let purpose = "to continue with the changes that the slot has";
            return Err(missed(name, format!("{gap}. {run} {purpose}{lists}")));
        }
        for member in &publication.members {
            member.require_streamed(name, publication.order())?;
        }
        if publication.order() == Order::Owed {
            return Err(Error::NoSlot(Obstacle::new(
                format!("the load of slot {name} is not ordered yet"),
                format!(
                    "let `kvwatch install URL --slot {name} --state` finish, as role {}",
                    publication.owner
                ),
            )));
        }
        Ok((slot, publication))
    }

    /// Fails if this session must not stream.
    pub(super) fn require_permission(&self) -> Result<(), Error> {
        if !self.may_log_in {
            return Err(login_refusal());
        }
        // Commits would wait for the consumer, which waits until they are visible.
        if self.is_synchronous {
            return Err(Error::NoSlot(Obstacle::new(
                "synchronous_standby_names would count this consumer as a standby",
                "list the real standbys there by name",
            )));
        }
        Ok(())
    }
}

pub(super) fn in_use(name: &SlotName, process: u32) -> Error {
    let slot = name.to_string();
    Error::SlotInUse { slot, process }
}

/// The error for a slot that can never deliver again.
pub(super) fn useless(name: &SlotName, cause: &str) -> Error {
    missed(
        name,
        format!(
            "{cause}. Run `kvwatch remove URL --slot {name}`, and install it again, with --state if it had one"
        ),
    )
}

pub(super) fn missed(name: &SlotName, reason: String) -> Error {
    let slot = name.to_string();
    Error::Missed { slot, reason }
}
