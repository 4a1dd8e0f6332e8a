"""Random rules and random histories. Each event that a user gets must fit what SQL grants at that transaction.

HISTORIES=n runs more histories on each database. Five of them share a rule set, a server and its rows, and SEED=n chooses the first rule set.
"""

import collections
import contextlib
import json
import math
import os
import random
import re
import time

import teams
from grant_client import CLOCK, Client, Request, User, draw_request
from grant_oracle import PostgresOracle, SqliteOracle
from grant_rules import USERS, VISITOR, RuleSet, Tables, draw_claims
from teams import RULES, Stream, token
from window_oracle import Window

HISTORIES_PER_SET = 5
FIRST_SEED = int(os.environ.get("SEED", "0"))
SEEDS = range(FIRST_SEED, FIRST_SEED + math.ceil(int(os.environ.get("HISTORIES", "30")) / HISTORIES_PER_SET))
# Some are prefixes of others.
IDS, ORGS = [1, 10, 2], ["a", "ab", "b"]
ORACLE = """
    WITH mine AS (SELECT * FROM {members} WHERE active AND deleted_at IS NULL),
    mates AS (SELECT mine.user_id AS reader, m.* FROM mine JOIN {members} m USING (project_id) WHERE m.deleted_at IS NULL)
    SELECT '' || user_id, 'members/' || user_id || ',' || id, tag FROM mine
    UNION SELECT '' || user_id, 'projects/' || p.id || ',' || p.id, p.tag FROM mine JOIN projects p ON p.id = project_id
    UNION SELECT '' || user_id, 'tasks/' || project_id || ',' || t.id, t.tag FROM mine JOIN tasks t USING (project_id)
    UNION SELECT '' || reader, 'teammates/' || project_id || ',' || id, tag FROM mates
    UNION SELECT '' || reader, 'people/' || p.id || ',' || p.id, p.tag FROM mates JOIN people p ON p.id = user_id
    UNION SELECT org, 'notes/' || org || ',' || id, tag FROM notes
    UNION SELECT 'everybody', 'clock/1', tag FROM clock
"""


def migrations(table, create_copy):
    """Returns for each migration the statements before some writes, the table's name meanwhile, and the statements after them."""
    return [
        ([f"ALTER TABLE {table} RENAME TO former"], "former", [f"ALTER TABLE former RENAME TO {table}"]),
        ([f"ALTER TABLE {table} ADD COLUMN extra text"], table, [f"ALTER TABLE {table} DROP COLUMN extra"]),
        ([create_copy, f"INSERT INTO copy SELECT * FROM {table}", f"DROP TABLE {table}"], "copy", [f"ALTER TABLE copy RENAME TO {table}"]),
    ]


class Histories:
    """Drives the clients. A subclass has the rules, the writes and the oracle, which gains an entry with each transaction."""

    def last_step(self):
        return len(self.oracle) - 1

    def run_histories(self, numbers, seed, users):
        self.users, self.is_migrated = users, False
        self.start_server()
        requests = [(user, Request(prev=numbers.random() < 0.7)) for user in users]
        # Without the clock, many transactions have nothing for a client.
        requests.append((users[0], Request(prefixes=[f"{name}/" for name in self.names()])))
        requests += self.lasting_windows(numbers)
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(contextlib.closing(Client(self, *request))) for request in requests]
            for client in clients:
                client.catch_up()
            # Restarts and migrations are slow, so only some histories have one.
            upsets = {numbers.randrange(HISTORIES_PER_SET): self.restart} if seed % 3 == 0 else {}
            if seed % 4 == 1:
                upsets[numbers.randrange(2, HISTORIES_PER_SET)] = lambda numbers: self.migrate(numbers, seed // 4 % 3)
            for nth in range(HISTORIES_PER_SET):
                with contextlib.closing(self.narrow_client(numbers)) as first, contextlib.closing(self.narrow_client(numbers)) as second:
                    self.run_history(numbers, [*clients, first, second], upsets.get(nth))
                    if first.user.claims() is VISITOR:
                        self.log_in(numbers, first)
                self.counts["histories"] += 1

    def lasting_windows(self, numbers):
        """Returns users and requests whose windows live through all histories of a server."""
        return []

    def run_history(self, numbers, clients, upset):
        published = self.last_step()
        for client in clients:
            client.catch_up()
        for step in range(6):
            client, action = numbers.choice(clients), numbers.choice(["write", "read", "read", "renew", "switch", "invent"])
            self.write(numbers)
            if action == "read":
                client.catch_up()
            elif action == "renew":
                client.close()
            elif action == "switch" and client.user.claims():
                self.switch_token(numbers, client, clients, published)
            elif action == "invent":
                self.invent_bookmark(numbers, client, clients)
            if windowed := [client for client in clients if client.request.windows]:
                self.interrupt_window(numbers, numbers.choice(windowed))
            if step == 3 and upset:
                upset(numbers)
        self.write(numbers)
        for client in clients:
            client.catch_up()

    def interrupt_window(self, numbers, client):
        action = numbers.choice(["nothing", "nothing", "resume", "drop the bookmark", "drop the window"])
        if action != "nothing":
            client.close()
        if action == "drop the bookmark":
            client.wants_state = True
        elif action == "drop the window":
            client.window = None

    def log_in(self, numbers, client):
        client.log_in(numbers.choice([user for user in self.users if user.claims()]))
        self.write(numbers)
        client.catch_up()
        self.counts["logins"] += 1

    def narrow_client(self, numbers):
        user = numbers.choice(self.users)
        request = self.draw_request(numbers, user)
        request.keys += [CLOCK] if numbers.random() < 0.7 else []
        return Client(self, user, request)

    def draw_request(self, numbers, user):
        keys = {key for owner in [user, numbers.choice(self.users)] for key in self.granted(owner.claims(), self.last_step())}
        return draw_request(numbers, sorted(keys), is_operator=user.claims() is None)

    def switch_token(self, numbers, client, clients, published):
        user = client.user
        for other in clients:
            if other.user is user:
                other.close()
        user.tokens.append((published, self.draw_token(numbers, user.claims()["sub"])))
        user.disturbed = self.last_step()
        client.connect()

    def invent_bookmark(self, numbers, client, clients):
        epoch, _, revision = numbers.choice([client, client, client, *clients]).bookmark.partition("-")
        revision = numbers.choice([0, *[max(0, int(revision) - back) for back in [0, 1, 3, 8, 20]]])
        narrow = self.draw_request(numbers, client.user)
        narrow.keys.append(CLOCK)
        request = numbers.choice([Request(), Request(prev=False), narrow])
        with contextlib.closing(Client(self, client.user, request, f"{epoch}-{revision}")) as forger:
            self.write(numbers)
            forger.catch_up()

    def restart(self, numbers):
        self.server.kill()
        self.write(numbers)
        self.start_server()
        for user in self.users:
            user.disturbed = self.last_step()

    def run_migration(self, numbers, table, before, name, after):
        # The server may reload the tables at any later time.
        self.is_migrated = True
        self.transact(*before, **{table: name})
        for _ in range(3):
            self.write(numbers, **{table: name})
            time.sleep(numbers.choice([0, 0.1]))
        self.transact(*after)
        self.install(table)


class SqliteTest(Histories, teams.SqliteTeams):
    """The rules of `teams`, with an oracle that is written by hand and compares tags."""

    def transact(self, *statements, members="members"):
        self.commit(*statements, f"UPDATE clock SET tag = '{len(self.oracle)}'")
        granted = collections.defaultdict(dict)
        for reader, key, tag in self.database.execute(ORACLE.format(members=members)).fetchall():
            granted[reader][key] = tag
        self.oracle.append(granted)

    def write(self, numbers, members="members"):
        statements, owners = [], [*IDS, *IDS, "NULL"]
        columns = {
            members: {"user_id": owners, "project_id": owners, "active": [True, True, False], "deleted_at": ["NULL"] * 3 + ["'NULL'"]},
            "tasks": {"project_id": owners},
            "notes": {"org": [repr(org) for org in ORGS]},
        }
        for nth in range(numbers.randint(1, 4)):
            table = numbers.choice([members, members, "tasks", "tasks", "notes", "people", "projects"])
            id = numbers.randrange(8) if table in columns else numbers.choice(IDS)
            values = {name: numbers.choice(all) for name, all in columns.get(table, {}).items()}
            tag, delete = f"'{len(self.oracle)}.{nth}'", f"DELETE FROM {table} WHERE id = {id}"
            insert = f"INSERT INTO {table}({', '.join(['id', *values, 'tag'])}) VALUES({', '.join(map(str, [id, *values.values(), tag]))})"
            some = "".join(f", {name} = {value}" for name, value in values.items() if numbers.random() < 0.3)
            update = f"UPDATE {table} SET tag = {tag}{some} WHERE id = {id}"
            statements += numbers.choices([[delete], [delete, insert], [update]], [1, 3, 3])[0]
        self.transact(*statements, members=members)

    def migrate(self, numbers, nth):
        copy = f"CREATE TABLE copy(id integer PRIMARY KEY, {teams.TABLES['members']} tag text)"
        self.run_migration(numbers, "members", *migrations("members", copy)[nth])

    def start_server(self):
        self.serve_with(RULES)

    def names(self):
        return ["members", "notes", "people", "projects", "tasks", "teammates"]

    def draw_token(self, numbers, user):
        return {"sub": user, "app": {"orgs": numbers.sample(ORGS, numbers.randrange(3))}}

    def granted(self, claims, step):
        readers = ["everybody", claims["sub"], *claims["app"]["orgs"]]
        return {key: tag for reader in readers for key, tag in self.oracle[step][reader].items()}

    def grounds(self, claims, step):
        """Lets any transaction end a grant."""
        return step

    def parse(self, text):
        assert "secret" not in str(text)
        return text and json.loads(text)["tag"]

    step_of = int

    def test_users_get_exactly_their_granted_rows(self):
        self.oracle, self.counts = [], collections.Counter()
        self.transact("INSERT INTO clock(id) VALUES(1)")
        # Drawn rules get most of the time.
        for seed in SEEDS[: max(2, len(SEEDS) // 10)]:
            numbers = random.Random(seed)
            self.run_histories(numbers, seed, [User(self.draw_token(numbers, user)) for user in USERS])
            self.server.kill()
        print(f"{len(self.oracle)} transactions: {dict(self.counts)}")


class PostgresTest(SqliteTest, teams.PostgresTeams):
    pass


class DrawnSqliteTest(Histories, teams.SqliteTeams):
    """Each seed has its own rules, tables and tokens."""

    Oracle = SqliteOracle

    def open_anew(self):
        self.file = self.directory / f"{self.counts['rule sets']}.db"
        self.source, self.database = self.open()
        self.database.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF")

    def transact(self, *statements, **called):
        self.log.append(statements)
        self.commit(*statements, f"UPDATE clock SET step = {len(self.oracle)}")
        grants = self.judge.grants(self.tokens, {table: table for table in self.tables.types} | called)
        for grant in grants:
            grant.rows[CLOCK] = {"id": 1, "step": len(self.oracle)}
        # Claims are told apart by identity, because Python takes `true` for 1.
        self.oracle.append(dict(zip(map(id, self.tokens), grants, strict=True)))
        self.counts["transactions"] += 1

    def write(self, numbers, **called):
        # A table under migration gets more writes.
        tables = numbers.choices([*self.tables.types, *called, *called], k=numbers.choice([1, 1, 2, 3, 5]))
        self.transact(*[statement for table in tables for statement in self.tables.write(numbers, table, called.get(table, table))], **called)

    def migrate(self, numbers, nth):
        # While another table is missing, the server carries on.
        if tables := self.rules.granting_tables():
            table = numbers.choice(tables)
            self.run_migration(numbers, table, *migrations(table, self.tables.create(table, "copy"))[nth])

    def start_server(self):
        self.server = self.serve(*self.flags("--jwt-audience kvwatch"), *self.rule_flags)

    def names(self):
        return [name.name for name in self.rules.served()]

    def draw_token(self, numbers, user):
        return numbers.choice([claims for claims in self.tokens if claims and claims["sub"] == user])

    def draw_request(self, numbers, user):
        request = super().draw_request(numbers, user)
        name = numbers.choice(self.rules.served())
        if numbers.random() < 0.4 and (where := self.draw_where(numbers, name, None)):
            request.rows = (name.name, where)
        if numbers.random() < 0.4:
            request.windows = self.draw_windows(numbers, user)
        # A visitor is refused unless the request touches a public table.
        is_refused = user.claims() is VISITOR and not any(map(request.selects, self.granted(VISITOR, self.last_step())))
        if request.windows or is_refused:
            request.keys.append(CLOCK)
        return request

    def draw_where(self, numbers, name, claims):
        """Returns the first key columns of a granted row, or no columns."""
        rows = [row for key, row in sorted(self.granted(claims, self.last_step()).items()) if key.startswith(f"{name.name}/")]
        if not rows or not name.key_columns():
            return {}
        row, count = numbers.choice(rows), numbers.randint(1, len(name.key_columns()))
        where = {column: row[column] for column in name.key_columns()[:count]}
        return where if all(where.values()) else {}

    def draw_windows(self, numbers, user):
        # Most windows should have rows to leave out.
        sizes = collections.Counter(key.partition("/")[0] for key in self.granted(user.claims(), self.last_step()))
        names, windows = self.rules.served(), []
        for name in numbers.choices(names, [1 + sizes[name.name] ** 2 for name in names], k=numbers.randint(1, 3)):
            where = self.draw_where(numbers, name, numbers.choice([user.claims(), None])) if numbers.random() < 0.4 else {}
            windows.append(Window(name.name, where, numbers.choice([1, 1, 2, 2, 3, 5])))
        self.counts["windows"] += len(windows)
        return windows

    def lasting_windows(self, numbers):
        users = numbers.sample(self.users, 2)
        return [(user, Request(prev=numbers.random() < 0.6, keys=[CLOCK], windows=self.draw_windows(numbers, user))) for user in users]

    def granted(self, claims, step):
        return self.oracle[step][id(claims)].rows

    def grounds(self, claims, step):
        return claims and self.oracle[step][id(claims)].grounds

    def parse(self, text):
        return text and {column: value for column, value in json.loads(text).items() if (column, value) != ("extra", None)}

    def step_of(self, clock):
        return clock["step"]

    def draw_tokens(self, numbers):
        """Draws two tokens for each user that meet every `require`. Returns some that do not."""
        self.tokens, refused = [None, VISITOR], []
        for user in USERS * 2:
            while failed := self.judge.failed_requirements(claims := draw_claims(numbers, user)):
                refused.append((claims, failed))
            self.tokens.append(claims)
        return refused[:5]

    def state_rules(self, numbers, lines):
        """Returns flags that have these lines in any order, most of them in a file."""
        numbers.shuffle(lines)
        count = len(lines) if self.rules.is_simple else numbers.choice([0, 0, 3])
        file = self.directory / "app.rules"
        file.write_text("".join(f"{flag} {value}\n" for flag, value in lines[count:]))
        return [f"--{flag}={value}" for flag, value in lines[:count]] + (["--rules", file] if lines[count:] else [])

    def run_rule_set(self, seed, omitted_flag=None):
        numbers = random.Random(seed)
        self.rules = RuleSet(numbers, is_simple=seed % 5 == 4, has_visitors=seed % 7 < 4)
        self.count_rules()
        self.tables = Tables(numbers, self.rules, has_arrays=self.Oracle is PostgresOracle)
        self.oracle, self.log, self.server = [], [], None
        self.database.close()
        self.counts["rule sets"] += 1
        self.open_anew()
        self.commit("CREATE TABLE clock(id integer PRIMARY KEY, step integer)", *[self.tables.create(table, table) for table in self.tables.types])
        self.install("clock", *self.tables.types)
        self.judge = self.Oracle(self.database, self.rules, self.tables)
        refused = self.draw_tokens(numbers)
        self.transact("INSERT INTO clock(id) VALUES(1)", *self.tables.fill(numbers))
        self.rule_flags = self.state_rules(numbers, [line for line in self.rules.lines() if line[0] != omitted_flag])
        visitors = [User(VISITOR)] if self.rules.has_visitors else []
        self.run_histories(numbers, seed, [*[User(self.draw_token(numbers, user)) for user in USERS], User(None), *visitors])
        self.check_private_tables()
        for claims, failed in refused:
            with contextlib.closing(Stream(self.server.url, token(**claims))) as stream:
                assert stream.status == 403 and any(str(condition) in stream.text for condition in failed), (claims, stream.text)
            self.counts["refusals"] += 1
        self.server.terminate()
        self.check_audience(numbers)

    def check_audience(self, numbers):
        """SQL must give a visitor and a stranger no row of a table that the start has not named."""
        lines = dict(re.findall(r"a (visitor|stranger).* may read rows of: (.*)", "".join(self.server.messages)))
        # Most of the tested values also occur in rows, so strangers have them only in claims that no rule compares.
        compared = {part.field.partition(".")[0] for rule in self.rules.rules() for part in rule.comparisons if part.source == "token"}
        unknown = {"sub": "99", "projects": 99, "email": "b", "role": "b", "app": {"orgs": "b"}}
        strangers = [draw_claims(numbers, "99") | {claim: unknown[claim] for claim in compared} for _ in range(8)]
        readers = [VISITOR, *[claims for claims in strangers if not self.judge.failed_requirements(claims)]]
        for claims, rows in zip(readers, self.judge.select(readers, {table: table for table in self.tables.types}), strict=True):
            line = lines.get("visitor" if claims is VISITOR else "stranger", "")
            read = {name for name, _ in rows} & set(self.names())
            assert read <= {entry.partition(" ")[0] for entry in line.split(", ")}, (claims, read, line)
            self.counts["tables that anybody read"] += len(read)

    def check_private_tables(self):
        for name in self.rules.served():
            if not name.public_rules():
                with contextlib.closing(Stream(self.server.url, None, prefix=f"{name.name}/")) as stream:
                    assert stream.status == 401, (name.name, stream.status, stream.text)
                self.counts["refused visitors"] += 1

    def count_rules(self):
        self.counts["rule sets with visitors"] += self.rules.has_visitors
        self.counts["public rules"] += sum(rule.is_public for rule in self.rules.rules())
        for rule in self.rules.loose_links():
            if rule in self.rules.memberships():
                self.counts["memberships"] += 1
            else:
                is_public = rule.is_public or self.rules.names[rule.source].is_public()
                self.counts["public links" if is_public else "shared links"] += 1

    def describe(self, seed):
        rules = [f"{flag} {value}" for flag, value in self.rules.lines()]
        steps = [f"step {step}: {'; '.join(statements)[:1000]}" for step, statements in enumerate(self.log)]
        messages = [message.strip() for message in self.server.messages] if self.server else []
        return "\n".join([f"SEED={seed} HISTORIES={HISTORIES_PER_SET}", *rules, *steps[-8:], *messages[-8:]])

    def test_users_get_exactly_what_drawn_rules_grant(self):
        self.counts = collections.Counter()
        for seed in SEEDS:
            try:
                self.run_rule_set(seed)
            except Exception as error:
                error.add_note(self.describe(seed))
                raise
        print(dict(self.counts))

    def test_judge_notices_a_server_with_other_rules(self):
        self.counts = collections.Counter()
        for flag in ["where", "columns"]:
            with self.assertRaisesRegex(AssertionError, "the map is wrong"):
                for seed in range(10):
                    self.run_rule_set(seed, omitted_flag=flag)
            self.server.kill()


class DrawnPostgresTest(DrawnSqliteTest, teams.PostgresTeams):
    Oracle = PostgresOracle

    def open_anew(self):
        self.source, self.database = self.open()
        for (name,) in self.database.execute("SELECT pubname FROM pg_publication").fetchall():
            self.database.execute(f"DROP PUBLICATION {name}")
