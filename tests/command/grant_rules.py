"""Random rule files from the whole language, and the rows, tokens and requests that go with them.

All tables have the same columns, and all values come from two short lists, so that any drawn rule matches some rows.
"""

import dataclasses
import json
from collections.abc import Iterator
from random import Random
from typing import Any

Row = dict[str, Any]

# Some values are prefixes of others, and keys escape some of them.
INTEGERS = [1, 10, 2, 21]
TEXTS = ["a", "ab", "a,b", "1"]
USERS = ["1", "10", "2"]
LIST_LIMIT = 256
# The claims of a client without a token.
VISITOR: Row = {}

PRIMARY_KEYS = {
    "comments": {"id": "integer"},
    "issues": {"id": "integer"},
    "likes": {"id": "integer"},
    "members": {"id": "integer", "seat": "integer"},
    "teams": {"id": "text"},
}
SCALARS = {"user_id": "integer", "parent_id": "integer", "org": "text", "state": "text", "active": "boolean"}
# The type of each list's members.
LISTS = {"readers": "integer", "labels": "text"}

MISSING = object()
CLAIMS: dict[str, list[Any]] = {
    "app.orgs": [MISSING, "a", ["a"], ["ab", "a"], ["ab", "a,b"], ["a,b", "1", ""], ["a", "a", 1], []],
    "projects": [MISSING, 1, "10", [1, 2], [10, "21"], ["01", 2.0, 21], [1, 10, 2]],
    "email": [MISSING, "a", "a", "a", "ab"],
    "email_verified": [MISSING, True, True, True, True, False],
    "role": [MISSING, None, "", [], "a", "a", "ab", ["a", "b"], ["b", "a"], ["b", "ab"]],
    "level": [MISSING, None, 1, "1", 10, [2, 1], [1, True], True, "true", False],
}
COMPARED_CLAIMS = {"integer": ["sub", "sub", "projects"], "text": ["app.orgs", "app.orgs", "app.orgs", "email", "email", "sub"]}
# A column with the claim or the other table's column that it equals after `and`. Most rows have the same `state`, so enough of them match.
JOINED_CLAIMS = [("state", "app.orgs"), ("state", "role"), ("state", "email"), ("org", "app.orgs"), ("parent_id", "projects"), ("user_id", "sub")]
JOINED_COLUMNS = [*[("state", "state")] * 3, ("org", "org"), ("state", "org"), ("user_id", "user_id"), ("parent_id", "user_id")]
CLAIM_TESTS = {
    "role": ["=a", "=a", "=b", "=NULL", "!=NULL"],
    "level": ["=1", "=true", "=NULL", "!=NULL"],
    "email": ["=a", "!=NULL"],
    "app.orgs": ["=a", "!=NULL"],
}
COLUMN_TESTS = {
    "active": ["=true", "=true", "=true", "=false", "!=NULL"],
    "state": ["=a", "=a", "=a", "=1", "=NULL", "!=NULL"],
    "org": ["=a", "=ab", "!=NULL"],
    "user_id": ["=1", "=10", "=NULL", "!=NULL", "!=NULL"],
    "readers": ["=NULL", "!=NULL", "!=NULL", "!=NULL"],
}
# Most rows pass these, or the ends of long chains would stay empty.
WHERE_TESTS = {
    "active": [["=true"], ["=true", "=NULL"]],
    "state": [["=a"], ["=a", "=NULL"], ["=1", "=a"]],
    "user_id": [["=1", "=10", "=NULL"]],
}


@dataclasses.dataclass(frozen=True)
class Condition:
    """`owner` is `token` or a name. `test` is `=VALUE`, `=NULL` or `!=NULL`."""

    owner: str
    field: str
    test: str

    def __str__(self) -> str:
        return f"{self.owner}.{self.field}{self.test}"


@dataclasses.dataclass(frozen=True)
class Comparison:
    """Compares `column` with `field` of `source`, which is `token` or a name."""

    column: str
    source: str
    field: str

    def __str__(self) -> str:
        operator = " has " if self.column in LISTS else "="
        return f"{self.column}{operator}{self.source}.{self.field}"


@dataclasses.dataclass
class Rule:
    name: str
    comparisons: list[Comparison]
    conditions: list[Condition] = dataclasses.field(default_factory=list)
    roles: list[str] = dataclasses.field(default_factory=list)
    is_public: bool = False

    @property
    def joins(self) -> list[Comparison]:
        """The comparisons with one row of `source`."""
        return [comparison for comparison in self.comparisons if comparison.source != "token"]

    @property
    def source(self) -> str:
        """The name of the parent or membership, if there is one."""
        return self.joins[0].source if self.joins else ""

    @property
    def fields(self) -> list[str]:
        return [join.field for join in self.joins]

    def tests_user(self) -> bool:
        return bool(self.roles) or self.joins != self.comparisons or any(condition.owner == "token" for condition in self.conditions)

    def renamed(self, name: str) -> "Rule":
        conditions = [condition if condition.owner == "token" else dataclasses.replace(condition, owner=name) for condition in self.conditions]
        return dataclasses.replace(self, name=name, conditions=conditions)

    def __str__(self) -> str:
        head = " and ".join(f"{self.name}.{comparison}" for comparison in self.comparisons) or self.name
        tail = " and ".join([*map(str, self.conditions), *self.roles])
        return f"{head} if {tail}" if tail else head


@dataclasses.dataclass
class Name:
    """A table, an alias or a set. `key` and `columns` are None unless a line states them."""

    name: str
    table: str
    is_set: bool = False
    rules: list[Rule] = dataclasses.field(default_factory=list)
    where: list[Condition] = dataclasses.field(default_factory=list)
    key: list[str] | None = None
    columns: list[str] | None = None
    # The alias that a set selects from, in place of its table.
    alias: str = ""

    def type_of(self, column: str) -> str:
        return (PRIMARY_KEYS[self.table] | SCALARS | LISTS)[column]

    def public_rules(self) -> list[Rule]:
        return [rule for rule in self.rules if rule.is_public]

    def compared(self) -> list[str]:
        return [comparison.column for rule in self.rules for comparison in rule.comparisons]

    def needs_key(self) -> bool:
        return len(self.rules) > 1 or len(self.compared()) > 1

    def implied_key(self) -> list[str]:
        return [] if self.needs_key() else [column for column in self.compared() if column not in LISTS]

    def is_public(self) -> bool:
        return [rule.is_public for rule in self.rules] == [True]

    def key_columns(self) -> list[str]:
        return self.implied_key() if self.key is None else self.key

    def key_of(self, row: Row) -> str:
        return f"{self.name}/" + ",".join(key_part(row[column]) for column in [*self.key_columns(), *PRIMARY_KEYS[self.table]])

    def shown(self, row: Row) -> Row:
        return row if self.columns is None else {column: row[column] for column in [*PRIMARY_KEYS[self.table], *self.columns]}

    def lines(self) -> Iterator[tuple[str, str]]:
        if self.name != self.table:
            yield "set" if self.is_set else "alias", f"{self.name}={self.alias or self.table}"
        yield from (("public" if rule.is_public else "grant", str(rule)) for rule in self.rules)
        yield from (("where", str(condition)) for condition in self.where)
        for flag, columns in [("key", self.key), ("columns", self.columns)]:
            if columns is not None:
                yield flag, f"{self.name}={','.join(columns)}"


def key_part(value: Any) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, str):
        return f"'{value}'" if value.isdigit() or not value else value.replace(",", "%2C")
    return str(value)


class RuleSet:
    """Rules that fit the schema. With `is_simple`, each name has one rule, without `and`, `if` or `has`, no name is a set, and nothing is required of tokens.

    `refused` may name `children` and `aliases`. These then stay as they were drawn, so the start may refuse them.
    """

    def __init__(self, numbers: Random, is_simple: bool, has_visitors: bool, refused: str = "") -> None:
        self.is_simple, self.has_visitors = is_simple, has_visitors
        # A rule reads only earlier names.
        self.names: dict[str, Name] = {}
        tables = numbers.sample(list(PRIMARY_KEYS), numbers.randint(3, 5))
        names = [Name(table, table) for table in tables]
        for nth in range(numbers.choice([0, 1, 1, 2])):
            table = numbers.choice(tables)
            names.insert(numbers.randint(0, len(names)), Name(f"{table}{nth}", table))
        for nth in range(0 if is_simple else numbers.choice([0, 1, 2, 3])):
            table = numbers.choice(list(PRIMARY_KEYS))
            names.insert(numbers.randrange(len(names) - 1), Name(f"{table}_set{nth}", table, is_set=True))
        for name in names:
            self._draw_rules(numbers, name)
            self._draw_where(numbers, name)
            self.names[name.name] = name
        for name in reversed(names):
            if name.is_set and name.name not in self._granting_names():
                del self.names[name.name]
        # A table that only sets use has no rule, but may have a `where`.
        self.unserved = {name.table: Name(name.table, name.table) for name in self.names.values() if name.table not in tables}
        for name in self.unserved.values():
            self._draw_where(numbers, name)
        for rule in self.loose_links():
            # The start refuses an `id` that is only a part of its own table's key, unless the rule tests the rest.
            if self.names[rule.name].table == self.names[rule.source].table and Comparison("id", rule.source, "id") in rule.joins:
                rule.conditions.append(Condition(rule.name, "seat", "!=NULL"))
        if "aliases" not in refused:
            for name in self.served():
                self._repeat_where(name)
        if "children" not in refused:
            self._add_sets_for_children()
        # The aliases of a table with a list of columns need one too.
        for name in sorted(self.served(), key=lambda name: name.name != name.table):
            self._draw_key(numbers, name)
            if numbers.random() < 0.4 or self.names[name.table].columns:
                self._draw_columns(numbers, name)
        claims = [] if is_simple else numbers.sample(list(CLAIM_TESTS), numbers.choice([0, 0, 0, 1, 2]))
        self.required = [Condition("token", claim, numbers.choice(CLAIM_TESTS[claim])) for claim in claims]

    def served(self) -> list[Name]:
        return [name for name in self.names.values() if not name.is_set]

    def where(self, name: Name) -> list[Condition]:
        """Returns a name's own conditions, and for a set also those of its table or alias."""
        return name.where + ((self.names | self.unserved)[name.alias or name.table].where if name.is_set else [])

    def rules(self) -> list[Rule]:
        return [rule for name in self.names.values() for rule in name.rules]

    def links(self) -> list[Rule]:
        return [rule for rule in self.rules() if rule.source in self.names]

    def loose_links(self) -> list[Rule]:
        """Returns the links that do not cover the primary key of their source."""
        return [rule for rule in self.links() if set(PRIMARY_KEYS[self.names[rule.source].table]) - set(rule.fields)]

    def memberships(self) -> list[Rule]:
        return [rule for rule in self.loose_links() if not self._inherits(rule)]

    def roles(self) -> list[str]:
        return [role for rule in self.rules() for role in rule.roles]

    def granting_tables(self) -> list[str]:
        return sorted({self.names[name].table for name in self._granting_names()})

    def lines(self) -> list[tuple[str, str]]:
        required = [("require", str(condition)) for condition in self.required]
        clock = ("public" if self.has_visitors else "grant", "clock")
        return [clock, *required, *[line for name in (self.names | self.unserved).values() for line in name.lines()]]

    def _granting_names(self) -> list[str]:
        return [*self.roles(), *[rule.source for rule in self.links()]]

    def _inherits(self, rule: Rule) -> bool:
        """Returns whether the source of a link is a parent."""
        source = self.names[rule.source]
        if rule not in self.loose_links() or rule.is_public or source.is_public():
            return True
        compares_key = set(PRIMARY_KEYS[self.names[rule.name].table]) <= {join.column for join in rule.joins}
        return compares_key and rule.name not in self._granting_names() and self._is_shared(source)

    def _is_shared(self, name: Name) -> bool:
        if len(name.rules) != 1 or name.rules[0].tests_user():
            return False
        rule = name.rules[0]
        return rule.is_public or not rule.source or (self._inherits(rule) and self._is_shared(self.names[rule.source]))

    def _depends_on_user(self, rule: Rule) -> bool:
        if rule.tests_user():
            return True
        return bool(rule.source) and all(map(self._depends_on_user, self.names[rule.source].rules))

    def _draw_rules(self, numbers: Random, name: Name) -> None:
        for _ in range(1 if self.is_simple else numbers.choice([1, 1, 1, 2, 2, 2, 3])):
            is_public = self.has_visitors and numbers.random() < 0.25
            rule = self._draw_rule(numbers, name, is_public)
            # Chance alone gives few rules that are the same for everybody.
            ignores_user = is_public or numbers.random() < 0.05
            while ignores_user and rule.tests_user():
                rule = self._draw_rule(numbers, name, is_public)
            if rule not in name.rules:
                name.rules.append(rule)

    def _draw_rule(self, numbers: Random, name: Name, is_public: bool) -> Rule:
        rule = Rule(name.name, self._draw_comparisons(numbers, name, is_public), is_public=is_public)
        if not self.is_simple and rule.comparisons and rule.comparisons[0].column not in LISTS:
            self._draw_and(numbers, rule)
        for _ in range(0 if self.is_simple else numbers.choices([0, 1, 2], [12 if rule.comparisons else 2, 6, 1])[0]):
            self._draw_condition(numbers, rule)
        return rule

    def _may_grant(self, name: Name) -> bool:
        """A membership or a role has one rule, and so do the parents that it inherits from."""
        sources = [self.names[rule.source] for rule in name.rules if rule.source in self.names]
        return len(name.rules) == 1 and all(map(self._may_grant, sources))

    def _draw_comparisons(self, numbers: Random, name: Name, is_public: bool) -> list[Comparison]:
        # A set counts twice, because it is dropped unless a rule uses it.
        others = [other for other in self.names.values() for _ in range(1 + other.is_set) if other.public_rules() or not is_public]
        parents = [other for other in others if not self.is_simple or len(PRIMARY_KEYS[other.table]) == 1]
        memberships = [other for other in others if is_public or self._may_grant(other) or other.is_public()]
        form = numbers.choices(["all", "claim", "parent", "membership"], [2, 4, 8 * bool(parents), 8 * bool(memberships)])[0]
        if form == "all":
            return []
        if form == "claim":
            kind = numbers.choice(["integer", "integer", "text"])
            source, field = "token", numbers.choice(COMPARED_CLAIMS[kind])
        elif form == "parent":
            # The last name makes the longest chain.
            parent = numbers.choice([parents[-1], numbers.choice(parents)])
            if "seat" in PRIMARY_KEYS[parent.table]:
                return [Comparison("parent_id", parent.name, "id"), Comparison("user_id", parent.name, "seat")]
            source, field, kind = parent.name, "id", parent.type_of("id")
        else:
            other = numbers.choice(memberships)
            field = numbers.choice(["user_id", "parent_id", "org", *(["id"] if "seat" in PRIMARY_KEYS[other.table] else [])])
            source, kind = other.name, other.type_of(field)
            # Chance alone gives few shared links that grant one row each.
            if self._is_shared(other) and kind == name.type_of("id") and numbers.random() < 0.5:
                return [Comparison("id", source, field)]
        # An integer matches its text. The start refuses the reverse between two columns.
        if numbers.random() < 0.05:
            kind = "text" if (kind, source) == ("integer", "token") else "integer"
        columns = list(LISTS) if not self.is_simple and numbers.random() < 0.3 else ["id", *["user_id", "parent_id", "org"] * 2]
        return [Comparison(numbers.choice([column for column in columns if name.type_of(column) == kind]), source, field)]

    def _draw_and(self, numbers: Random, rule: Rule) -> None:
        for _ in range(numbers.choices([0, 1, 2], [8, 5, 1])[0]):
            source = numbers.choice([rule.source or "token", "token"])
            column, field = numbers.choice(JOINED_CLAIMS if source == "token" else JOINED_COLUMNS)
            if (comparison := Comparison(column, source, field)) not in rule.comparisons:
                rule.comparisons.append(comparison)
        numbers.shuffle(rule.comparisons)

    def _draw_condition(self, numbers: Random, rule: Rule) -> None:
        roles = [name.name for name in self.names.values() if self._may_grant(name) and self._depends_on_user(name.rules[0])]
        if roles and not rule.roles and numbers.random() < 0.4:
            rule.roles.append(numbers.choice(roles))
            return
        owner, tests = numbers.choice([(rule.name, COLUMN_TESTS), ("token", CLAIM_TESTS)])
        # The start refuses a rule that needs two values in one column. A claim may be a list that has both.
        tested = [condition.field for condition in rule.conditions if condition.owner != "token"]
        field = numbers.choice([field for field in tests if field not in tested])
        rule.conditions.append(Condition(owner, field, numbers.choice(tests[field])))

    def _draw_where(self, numbers: Random, name: Name) -> None:
        for column in numbers.sample(list(WHERE_TESTS), numbers.choices([0, 1, 2], [12, 5, 1])[0]):
            tests = ["!=NULL"] if not self.is_simple and numbers.random() < 0.4 else numbers.choice(WHERE_TESTS[column])
            name.where += [Condition(name.name, column, test) for test in tests]

    def _add_sets_for_children(self) -> None:
        """Once a table has a second rule or a set, its children compare with a set. That set gets the parent's rules."""
        children = [rule for rule in self.links() if (rule.is_public or rule not in self.loose_links()) and not self.names[rule.source].is_set]
        parents = {rule.source for rule in children}
        tables = {name.table for name in self.names.values() if name.is_set or (name.name in parents and len(name.rules) > 1)}
        names = {}
        for name in self.names.values():
            if name.name in parents and name.table in tables:
                seen = f"{name.name}_seen"
                names[seen] = Name(seen, name.table, is_set=True, rules=[rule.renamed(seen) for rule in name.rules], alias=name.name)
                for rule in [rule for rule in children if rule.source == name.name]:
                    rule.comparisons = [part if part.source == "token" else dataclasses.replace(part, source=seen) for part in rule.comparisons]
            names[name.name] = name
        self.names = names

    def _repeat_where(self, name: Name) -> None:
        """The start refuses an alias unless it tests each column of its table's `where`."""
        tested = {condition.field for condition in name.where}
        missing = [condition for condition in self.names[name.table].where if condition.field not in tested]
        name.where += [dataclasses.replace(condition, owner=name.name) for condition in missing]

    def _draw_key(self, numbers: Random, name: Name) -> None:
        if name.needs_key() or numbers.random() < 0.2:
            # A key that starts with a compared column needs no group in front.
            compared = [column for column in name.compared() if column not in LISTS]
            more = numbers.sample([*compared, "user_id", "parent_id", "org", "state"], numbers.choice([0, 0, 1, 1, 2]))
            is_free = len(more) == 1 and not self.is_simple
            key = more if is_free else list(dict.fromkeys(name.implied_key() + more))
            name.key = key if key or name.needs_key() else None

    def _draw_columns(self, numbers: Random, name: Name) -> None:
        granting = [field for rule in self.memberships() if rule.source == name.name for field in rule.fields]
        others = numbers.sample([*SCALARS, *LISTS, "tag", "tag"], numbers.randint(1, 4))
        name.columns = list(dict.fromkeys(name.key_columns() + granting + others))


class Tables:
    """The statements that create and change the tables of a rule set."""

    def __init__(self, numbers: Random, rules: RuleSet, has_arrays: bool) -> None:
        self.rules, self.writes = rules, 0
        self.types: dict[str, dict[str, str]] = {}
        for table in sorted({name.table for name in rules.names.values()}):
            # Both databases use up the same numbers, so a seed gives both the same history.
            lists = {column: numbers.choice([f"{kind}[]", f"{kind}[]", "text", "json", "jsonb"]) for column, kind in LISTS.items()}
            lists = lists if has_arrays else dict.fromkeys(lists, "text")
            self.types[table] = PRIMARY_KEYS[table] | SCALARS | lists | {"secret": "text", "tag": "text"}

    def create(self, table: str, called: str) -> str:
        columns = "".join(f"{column} {kind}, " for column, kind in self.types[table].items())
        return f"CREATE TABLE {called}({columns}PRIMARY KEY({', '.join(PRIMARY_KEYS[table])}))"

    def fill(self, numbers: Random) -> list[str]:
        return [statement for table in self.types for _ in range(10) for statement in self._replace(numbers, table, table)]

    def write(self, numbers: Random, table: str, called: str) -> list[str]:
        """Returns one write. Nothing checks references, so children come before their parents and outlive them."""
        self.writes += 1
        row = self._filter(self._draw_row(numbers, table, list(PRIMARY_KEYS[table])))
        kind = numbers.choices(["replace", "delete", "move", "move many", "renumber", "tag", "secret", "nothing"], [7, 2, 9, 1, 1, 2, 1, 1])[0]
        if kind == "replace":
            return self._replace(numbers, table, called)
        if kind == "delete":
            return [f"DELETE FROM {called} WHERE {row}"]
        if kind == "nothing":
            return [f"UPDATE {called} SET tag = tag WHERE {row}"]
        if kind == "renumber":
            key = self._draw_row(numbers, table, list(PRIMARY_KEYS[table]))
            return [f"DELETE FROM {called} WHERE {self._filter(key)}", f"UPDATE {called} SET {self._filter(key, ', ')} WHERE {row}"]
        columns = [kind] if kind in ("tag", "secret") else numbers.sample(self._deciding_columns(table), numbers.randint(1, 2))
        rows = "active" if kind == "move many" else row
        return [f"UPDATE {called} SET {self._filter(self._draw_row(numbers, table, columns), ', ')} WHERE {rows}"]

    def _deciding_columns(self, table: str) -> list[str]:
        """Returns the columns that decide who gets a row of the table, and under which key."""
        columns = ["parent_id", "tag"]
        for name in [name for name in self.rules.names.values() if name.table == table]:
            conditions = self.rules.where(name) + [condition for rule in name.rules for condition in rule.conditions]
            columns += [condition.field for condition in conditions if condition.owner != "token"]
            columns += [field for rule in self.rules.links() if rule.source == name.name for field in rule.fields]
            columns += name.compared() * 2 + name.key_columns()
        return [column for column in columns if column not in PRIMARY_KEYS[table]]

    @staticmethod
    def _filter(row: dict[str, str], separator: str = " AND ") -> str:
        return separator.join(f"{column} = {value}" for column, value in row.items())

    def _replace(self, numbers: Random, table: str, called: str) -> list[str]:
        row = self._draw_row(numbers, table, list(self.types[table]))
        key = self._filter({column: row[column] for column in PRIMARY_KEYS[table]})
        return [f"DELETE FROM {called} WHERE {key}", f"INSERT INTO {called}({', '.join(row)}) VALUES({', '.join(row.values())})"]

    def _draw_row(self, numbers: Random, table: str, columns: list[str]) -> dict[str, str]:
        return {column: self._draw_literal(numbers, table, column) for column in columns}

    def _draw_literal(self, numbers: Random, table: str, column: str) -> str:
        kind, is_key = self.types[table][column], column in PRIMARY_KEYS[table]
        if column in ("secret", "tag"):
            return f"'{column} {self.writes}'"
        if not is_key and numbers.random() < 0.1:
            return "NULL"
        if column in LISTS:
            return f"'{draw_list(numbers, LISTS[column], kind)}'"
        if column == "state":
            return repr(numbers.choice(["a", "a", "a", "a", "ab", "1", ""]))
        if kind == "text":
            return repr(numbers.choice(TEXTS if is_key else [*TEXTS, *TEXTS, "a", ""]))
        choices: dict[str, list[Any]] = {"seat": [1, 2], "active": [True, True, True, False], "user_id": [*USERS, *USERS, 21]}
        return str(numbers.choice(choices.get(column, INTEGERS)))


def draw_list(numbers: Random, member_type: str, column_type: str) -> str:
    """Returns the text of an array or of JSON. Some have odd members, are too long, or are no list."""
    members: list[Any] = numbers.choices(INTEGERS if member_type == "integer" else TEXTS, k=numbers.choice([0, 1, 1, 2, 2, 2, 3, 3]))
    oddity = numbers.choices(["none", "null", "quoted", "nested", "no list", "no JSON", "longest", "too long"], [40, 3, 4, 1, 2, 1, 1, 1])[0]
    if oddity == "null":
        members.append(None)
    elif oddity in ("longest", "too long"):
        members = list(dict.fromkeys(members))
        members = list(range(100, 100 + LIST_LIMIT + (oddity == "too long") - len(members))) + members
    if column_type.endswith("[]"):
        return "{" + json.dumps(members)[1:-1] + "}"
    if oddity == "no JSON" and column_type == "text":
        return json.dumps(members)[:-1]
    odd = {"quoted": list(map(str, members)), "nested": [*members[1:], members[:1]], "no list": members[0] if members else {"a": 1}}
    return json.dumps(odd.get(oddity, members))


def draw_claims(numbers: Random, user: str) -> Row:
    claims: Row = {"sub": user}
    for path, values in CLAIMS.items():
        outer, _, inner = path.partition(".")
        if (value := numbers.choice(values)) is not MISSING:
            claims[outer] = {inner: value} if inner else value
    return claims
