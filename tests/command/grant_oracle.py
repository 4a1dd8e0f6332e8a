"""The meaning of a rule set in SQL: plain queries on SQLite, and row-security policies on PostgreSQL.

The oracle knows nothing of groups. It compares values as text, and only text can equal a column of text.
"""

import collections
import dataclasses
import json
from collections.abc import Iterator
from typing import Any

from grant_rules import (
    LIST_LIMIT,
    LISTS,
    PRIMARY_KEYS,
    Comparison,
    Condition,
    Name,
    Row,
    Rule,
    RuleSet,
    Tables,
)


@dataclasses.dataclass
class Grant:
    """What one token gets after one transaction. While `grounds` stays the same, the grant must not end."""

    rows: dict[str, Row]
    grounds: Any


class Oracle:
    """Turns rules into SQL. The table `judged_NAME` has the rows of a name that the token gets, and `public_NAME` those of its public rules."""

    # The token's claims as JSON, which is `null` for the operator and `{}` for a visitor.
    CLAIMS: str

    def __init__(self, database: Any, rules: RuleSet, tables: Tables) -> None:
        self.database, self.rules, self.tables = database, rules, tables
        self.memberships = rules.memberships()
        identities = {name.name: " || ' ' || ".join(PRIMARY_KEYS[name.table]) for name in rules.names.values()}
        self.query = " UNION ALL ".join(f"SELECT '{name}', '' || {identity} FROM judged_{name}" for name, identity in identities.items())

    def claim_json(self, path: str) -> str:
        """Returns an expression for the JSON text of a claim, which is NULL if it is missing."""
        raise NotImplementedError

    def members(self, list_json: str) -> str:
        """Returns a query for `is_text` and `member` of each member of a JSON array. Anything else has no members."""
        raise NotImplementedError

    def failed_requirements(self, claims: Row) -> list[Condition]:
        raise NotImplementedError

    def select(self, tokens: list[Row | None], called: dict[str, str]) -> list[list[tuple[str, str]]]:
        """Returns the name and the primary key of each row that each token gets."""
        raise NotImplementedError

    def claim(self, path: str) -> str:
        if path == "email":
            return f"CASE WHEN {self.claim_json('email_verified')} = 'true' THEN {self.claim_json(path)} END"
        return self.claim_json(path)

    def claim_members(self, path: str) -> str:
        claim = self.claim(path)
        return self.members(f"CASE WHEN substr({claim}, 1, 1) = '[' THEN {claim} ELSE '[' || {claim} || ']' END")

    def condition(self, condition: Condition) -> str:
        field, test = condition.field, condition.test
        if condition.owner != "token":
            constant = test[1:] if field == "active" else f"'{test[1:]}'"
            return {"=NULL": f"{field} IS NULL", "!=NULL": f"{field} IS NOT NULL"}.get(test, f"{field} = {constant}")
        if test == "=NULL":
            return f"coalesce({self.claim(field)}, 'null') = 'null'"
        if test == "!=NULL":
            return f"""{self.claim(field)} NOT IN ('null', '""', '[]')"""
        return f"'{test[1:]}' IN (SELECT member FROM ({self.claim_members(field)}) claim)"

    def comparison(self, name: Name, part: Comparison, source: str) -> str:
        if part.source == "token":
            offered = self.claim_members(part.field)
        else:
            is_text = self.rules.names[part.source].type_of(part.field) == "text"
            offered = f"SELECT {is_text} AS is_text, CAST({part.field} AS text) AS member FROM {source}"
        kind = self.tables.types[name.table][part.column]
        is_json = part.column in LISTS and not kind.endswith("[]")
        needs_text = kind.startswith("text") and not is_json
        values = f"SELECT member FROM ({offered}) offered WHERE member <> '' AND (is_text OR NOT {needs_text})"
        if is_json:
            members = self.members(f"CAST({part.column} AS text)")
            return f"(SELECT count(*) <= {LIST_LIMIT} AND count(*) FILTER (WHERE member IN ({values})) > 0 FROM ({members}) list)"
        if part.column in LISTS:
            return f"cardinality({part.column}) <= {LIST_LIMIT} AND CAST({part.column} AS text[]) && ARRAY({values})"
        return f"CAST({part.column} AS text) IN ({values})"

    def comparisons(self, name: Name, rule: Rule) -> list[str]:
        source = f"public_{rule.source}" if rule.is_public else f"judged_{rule.source}"
        expressions = [self.comparison(name, part, source) for part in rule.comparisons]
        if len(rule.joins) > 1:
            # One row must match all the parts.
            columns = ", ".join(f"CAST({join.column} AS text)" for join in rule.joins)
            fields = ", ".join(f"CAST({field} AS text)" for field in rule.fields)
            expressions.append(f"({columns}) IN (SELECT {fields} FROM {source})")
        return expressions

    def permission(self, name: Name, rule: Rule) -> str:
        audience = "true" if rule.is_public else f"{self.CLAIMS} <> '{{}}'"
        parts = [audience, *self.comparisons(name, rule), *map(self.condition, rule.conditions)]
        return " AND ".join(parts + [f"EXISTS(SELECT 1 FROM judged_{role})" for role in rule.roles])

    def views(self) -> Iterator[tuple[str, Name, list[str]]]:
        """Yields each table of the oracle with its name, and with expressions of which a row must meet one."""
        for name in self.rules.names.values():
            if name.public_rules():
                yield f"public_{name.name}", name, [self.permission(name, rule) for rule in name.public_rules()]
            yield f"judged_{name.name}", name, [f"{self.CLAIMS} = 'null'", *[self.permission(name, rule) for rule in name.rules]]

    def restrictions(self, name: Name) -> list[str]:
        """Returns expressions of which a row must meet all."""
        columns = collections.defaultdict(list)
        for condition in self.rules.where(name):
            columns[condition.owner, condition.field].append(self.condition(condition))
        return [" OR ".join(values) for values in columns.values()]

    def read(self, table: str, called: str) -> dict[str, Row]:
        """Returns the rows by their primary key. Lists are text, as in events."""
        columns = self.tables.types[table]
        selected = ", ".join(f"CAST({column} AS text)" if column in LISTS else column for column in columns)
        rows = [dict(zip(columns, row, strict=True)) for row in self.database.execute(f"SELECT {selected} FROM {called}").fetchall()]
        return {" ".join(str(row[column]) for column in PRIMARY_KEYS[table]): row for row in rows}

    def grants(self, tokens: list[Row | None], called: dict[str, str]) -> list[Grant]:
        """Returns each token's grant as of now. `called` has the present name of each table."""
        tables = {table: self.read(table, called[table]) for table in self.tables.types}
        stored = {(name.name, id): (name, row) for name in self.rules.names.values() for id, row in tables[name.table].items()}
        served = {identity: (name.key_of(row), name.shown(row)) for identity, (name, row) in stored.items() if not name.is_set}
        grants = []
        for identities in self.select(tokens, called):
            rows = collections.defaultdict(list)
            for identity in identities:
                rows[identity[0]].append(stored[identity][1])
            offered = [[tuple(row[field] for field in rule.fields) for row in rows[rule.source]] for rule in self.memberships]
            values = [{parts for parts in tuples if None not in parts and "" not in parts} for tuples in offered]
            roles = [bool(rows[role]) for role in self.rules.roles()]
            grants.append(Grant(dict(served[identity] for identity in identities if identity in served), (values, roles)))
        return grants


class SqliteOracle(Oracle):
    CLAIMS = ":claims"

    def claim_json(self, path: str) -> str:
        return f"(:claims -> '$.{path}')"

    def members(self, list_json: str) -> str:
        array = f"CASE WHEN json_valid({list_json}) AND substr({list_json}, 1, 1) = '[' THEN {list_json} END"
        member = "CASE WHEN type IN ('true', 'false') THEN type ELSE CAST(atom AS text) END"
        return f"SELECT type = 'text' AS is_text, {member} AS member FROM json_each({array})"

    def failed_requirements(self, claims: Row) -> list[Condition]:
        parameters = {"claims": json.dumps(claims)}
        return [test for test in self.rules.required if not self.database.execute(f"SELECT {self.condition(test)}", parameters).fetchone()[0]]

    def select(self, tokens: list[Row | None], called: dict[str, str]) -> list[list[tuple[str, str]]]:
        views = []
        for view, name, permissions in self.views():
            tests = ") AND (".join([" OR ".join(permissions), *self.restrictions(name)])
            views.append(f"{view} AS MATERIALIZED (SELECT * FROM {called[name.table]} WHERE ({tests}))")
        query = f"WITH {', '.join(views)} {self.query}"
        return [self.database.execute(query, {"claims": json.dumps(claims)}).fetchall() for claims in tokens]


class PostgresOracle(Oracle):
    """The policies guard a copy of each name's table: PostgreSQL has no aliases, and a policy cannot read its own table."""

    CLAIMS = "current_setting('request.jwt.claims')"

    def __init__(self, database: Any, rules: RuleSet, tables: Tables) -> None:
        super().__init__(database, rules, tables)
        statements = [
            "SET jit = off; DROP ROLE IF EXISTS reader; CREATE ROLE reader; GRANT USAGE ON SCHEMA public TO reader",
            """CREATE FUNCTION list(source text) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
                RETURN CASE WHEN left(source, 1) = '[' THEN source::jsonb END;
                EXCEPTION WHEN invalid_text_representation THEN RETURN NULL;
            END $$""",
            f"""CREATE FUNCTION granted(tokens text[]) RETURNS TABLE(nth integer, name text, identity text)
            LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN FOR n IN 1..cardinality(tokens) LOOP
                PERFORM set_config('request.jwt.claims', tokens[n], true);
                RETURN QUERY SELECT n - 1, * FROM ({self.query}) granted;
            END LOOP; END $$""",
            "ALTER FUNCTION granted OWNER TO reader",
        ]
        for copy, name, permissions in self.views():
            statements.append(f"CREATE UNLOGGED TABLE {copy}(LIKE {name.table}); GRANT SELECT ON {copy} TO reader")
            statements.append(f"ALTER TABLE {copy} ENABLE ROW LEVEL SECURITY")
            for kind, tests in [("PERMISSIVE", permissions), ("RESTRICTIVE", self.restrictions(name))]:
                statements += [f"CREATE POLICY {kind}_{nth} ON {copy} AS {kind} FOR SELECT USING ({test})" for nth, test in enumerate(tests)]
        database.execute(";".join(statements))

    def claim_json(self, path: str) -> str:
        return f"(SELECT ({self.CLAIMS}::jsonb #> '{{{path.replace('.', ',')}}}')::text)"

    def members(self, list_json: str) -> str:
        return f"SELECT jsonb_typeof(value) = 'string' AS is_text, value #>> '{{}}' AS member FROM jsonb_array_elements(list({list_json}))"

    def failed_requirements(self, claims: Row) -> list[Condition]:
        self.database.execute("SELECT set_config('request.jwt.claims', %s, false)", [json.dumps(claims)])
        return [test for test in self.rules.required if not self.database.execute(f"SELECT {self.condition(test)}").fetchone()[0]]

    def select(self, tokens: list[Row | None], called: dict[str, str]) -> list[list[tuple[str, str]]]:
        copies = []
        for copy, name, _ in self.views():
            columns = ", ".join(self.tables.types[name.table])
            copies.append(f"DELETE FROM {copy}; INSERT INTO {copy} SELECT {columns} FROM {called[name.table]}")
        self.database.execute(";".join(copies))
        selected: list[list[tuple[str, str]]] = [[] for _ in tokens]
        for nth, name, identity in self.database.execute("SELECT * FROM granted(%s::text[])", [list(map(json.dumps, tokens))]).fetchall():
            selected[nth].append((name, identity))
        return selected
