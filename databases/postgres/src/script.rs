//! Installing and removing as SQL for a migration.
//!
//! One migration runs on many databases, whose versions and publication names differ. Each script is a single
//! statement that looks both up when it runs. It has no `%`, `?` or `:name`, which drivers take for placeholders.

use postgres_protocol::escape::{escape_identifier, escape_literal};

use crate::catalog::key::{Preference, identifies_rows, key_index};
use crate::catalog::name::{Name, PUBLIC};
use crate::catalog::table::publications;
use crate::catalog::{PREFIX, installed_name};
use crate::plan::Plan;

pub(crate) fn install(plan: &Plan) -> String {
    let tables = tables(plan, "regclass");
    let publications = indented_publications();
    let key_index = key_index("c.oid", &Preference::default());
    let identifies_rows = identifies_rows("c");
    let comments = installed_name::statements("named");
    block(plan, "watched regclass;\n    named oid[];\n    naming text", &format!(
        "FOREACH watched IN ARRAY {tables} LOOP
        named = array_append(named, watched::oid);
        CONTINUE WHEN EXISTS(SELECT FROM (
            {publications}
        ) ours WHERE prrelid = watched AND is_complete);
        PERFORM FROM pg_class c, LATERAL {key_index} key_index
        WHERE c.oid = watched AND indimmediate AND {identifies_rows}
            AND (indisprimary OR relkind <> 'p')
            AND (relkind = 'p' OR NOT EXISTS(SELECT FROM pg_inherits WHERE inhparent = c.oid));
        IF NOT FOUND THEN
            RAISE USING MESSAGE = concat('table ', watched, ' needs a primary key that is not deferrable, ',
                'replica identity DEFAULT or FULL, and no inheriting tables. ',
                'With replica identity FULL and no partitions, a unique index on NOT NULL columns can replace the key');
        END IF;
        EXECUTE concat(
            'CREATE PUBLICATION {PREFIX}', right(replace(gen_random_uuid()::text, '-', ''), 16),
            ' FOR TABLE ONLY ', watched, ' WITH (publish_via_partition_root',
            CASE WHEN current_setting('server_version_num')::int >= 180000
                THEN ', publish_generated_columns = stored' END, ')');
        /* Deletes nothing. Fails if the publication would make updates and deletes fail. */
        EXECUTE concat('EXPLAIN DELETE FROM ', watched);
    END LOOP;
    FOR naming IN {comments}
    LOOP
        EXECUTE naming;
    END LOOP;"
    ))
}

pub(crate) fn remove(plan: &Plan) -> String {
    let filter = if plan.requests.is_empty() {
        String::new()
    } else {
        format!(" WHERE prrelid = ANY({})", tables(plan, "to_regclass"))
    };
    let publications = indented_publications();
    block(
        plan,
        "installed name",
        &format!(
            "FOR installed IN
        SELECT pubname FROM (
            {publications}
        ) ours{filter}
    LOOP
        EXECUTE concat('DROP PUBLICATION ', quote_ident(installed));
    END LOOP;
    IF NOT FOUND THEN
        RAISE NOTICE 'nothing to remove, because no such table is installed';
    END IF;"
        ),
    )
}

/// An array of the named tables. The SQL function `lookup` decides whether a missing table is an error.
fn tables(plan: &Plan, lookup: &str) -> String {
    let table = |name: &Name| {
        if name.has_schema() {
            return format!("{lookup}({})", escape_literal(&name.sql()));
        }
        let in_public = in_public(name);
        let on_path = escape_literal(&escape_identifier(&name.table));
        // With the cast, the lookup happens only if it is needed.
        format!("coalesce(\n            {in_public},\n            {lookup}({on_path}::text))")
    };
    let tables = Vec::from_iter(plan.requests.iter().map(|choice| table(&choice.name)));
    format!("ARRAY[\n        {}\n    ]", tables.join(",\n        "))
}

/// An expression for the table of this name in `public`, or NULL. It needs no right to that schema.
fn in_public(name: &Name) -> String {
    format!(
        "(SELECT oid::regclass FROM pg_class WHERE relnamespace = to_regnamespace('{PUBLIC}') AND relname = {})",
        escape_literal(&name.table)
    )
}

/// A statement that fails if the search path finds another table than the one in `public`.
fn refuse_ambiguous(name: &Name) -> String {
    let in_public = in_public(name);
    let table = escape_literal(&escape_identifier(&name.table));
    format!(
        "IF {in_public} <> to_regclass({table}) THEN
        RAISE USING MESSAGE = concat('search_path finds ', (pg_identify_object('pg_class'::regclass, to_regclass({table}), 0)).identity,
            ', and ', {in_public}, ' exists too. Name the table with its schema');
    END IF;
    "
    )
}

fn indented_publications() -> String {
    publications().replace('\n', "\n    ")
}

fn block(plan: &Plan, variable: &str, statements: &str) -> String {
    let names = plan.requests.iter().map(|choice| &choice.name);
    let checks = names.filter(|name| !name.has_schema());
    let statements = String::from_iter(checks.map(refuse_ambiguous)) + statements;
    let body = match plan.config.own_search_path() {
        None => format!("DECLARE\n    {variable};\nBEGIN\n    {statements}\nEND"),
        Some(path) => format!(
            "DECLARE
    {variable};
    old_path text = current_setting('search_path');
BEGIN
    PERFORM set_config('search_path', {}, true);
    {statements}
    PERFORM set_config('search_path', old_path, true);
END",
            escape_literal(&path)
        ),
    };
    let mut quote = "$$".to_owned();
    // The name of a table may contain any quote.
    while body.contains(&quote) {
        quote.insert(1, '_');
    }
    format!("DO {quote}\n{body}\n{quote};")
}

/// Returns a statement that creates the publication of a slot with its `record`, or adds tables to it.
///
/// An existing record stays, because a new one would accept missed changes in silence.
pub(crate) fn install_for_slot(plan: &Plan, publication: &str, record: &str) -> String {
    let tables = tables(plan, "regclass");
    let key_index = key_index("c.oid", &Preference::default());
    let identifies_rows = identifies_rows("member");
    let variables = format!(
        "watched regclass;\n    is_new bool = NOT EXISTS(SELECT FROM pg_publication WHERE pubname = '{publication}')"
    );
    block(plan, &variables, &format!(
        "IF is_new THEN
        EXECUTE concat('CREATE PUBLICATION {publication} WITH (publish_via_partition_root',
            CASE WHEN current_setting('server_version_num')::int >= 180000
                THEN ', publish_generated_columns = stored' END, ')');
    END IF;
    FOREACH watched IN ARRAY {tables} LOOP
        CONTINUE WHEN EXISTS(SELECT FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid
            WHERE pubname = '{publication}' AND prrelid = watched);
        PERFORM FROM pg_class c LEFT JOIN LATERAL {key_index} key_index ON true
        WHERE c.oid = watched AND indimmediate IS NOT FALSE AND (indisprimary IS NOT FALSE OR relkind <> 'p')
            AND (relkind = 'p' OR NOT EXISTS(SELECT FROM pg_inherits WHERE inhparent = c.oid))
            AND NOT EXISTS(SELECT FROM pg_class member
                WHERE member.oid IN (SELECT watched UNION SELECT relid FROM pg_partition_tree(watched))
                    AND NOT coalesce({identifies_rows}, member.relkind = 'p'));
        IF NOT FOUND THEN
            RAISE USING MESSAGE = concat('table ', watched, ' needs a primary key that is not deferrable, ',
                'or replica identity FULL on each partition, and no inheriting tables');
        END IF;
        EXECUTE concat('ALTER PUBLICATION {publication} ADD TABLE ONLY ', watched);
        /* Deletes nothing. Fails if the publication would make updates and deletes fail. */
        EXECUTE concat('EXPLAIN DELETE FROM ', watched);
    END LOOP;
    IF is_new THEN
        EXECUTE concat('COMMENT ON PUBLICATION {publication} IS ', quote_literal((
            {record})));
    END IF;"
    ))
}
