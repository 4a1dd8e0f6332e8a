"""Random histories of real LiveMaps that move between three instances, of which one is late. Plain SQL judges each state.

A history is the life of one map. Those of a round run at once, and share its transactions and its restart.
Each round draws the lateness and the links, and keeps them and the writes until every map has arrived.
HISTORIES=n runs more histories on each database, and SEED=n chooses the first round.
Some maps have windows, call `select`, or begin as visitors.
"""

import collections
import math
import os
import random
import time

import instance_oracle as forum
import teams
import test_grant_histories as grants
from instance_oracle import CLOCK, LOBBY, Judge
from link import Link
from maps import Maps, tag_of
from processes import eventually, free_port
from teams import RULES, token

MAPS_PER_ROUND = 25
STEPS = 8
ROUNDS = math.ceil(int(os.environ.get("HISTORIES", "50")) / MAPS_PER_ROUND)
LATE = 2
# With the time between two proofs, this is just below `stale_after`. In seconds.
LATEST = 9


class History:
    def __init__(self, test, numbers):
        self.oracle = test.oracle
        user = str(numbers.choice(grants.IDS))
        # Only maps with the large notes are worth digests.
        orgs = numbers.sample(grants.ORGS, numbers.randrange(3)) + numbers.choice([[], ["large"], ["large"]])
        self.claims = {"sub": user, "app": {"orgs": orgs}}
        self.began_as_visitor = self.is_visitor = numbers.random() < 0.3
        self.may_log_in = self.is_visitor and numbers.random() < 0.8
        # A map that seldom selects keeps its windows through moves and restarts.
        self.select_chance = numbers.choice([0, 0.1, 0.4])
        selector = forum.draw_base(numbers) | forum.draw_selector(numbers) if self.select_chance and numbers.random() < 0.8 else {}
        self.selectors = [selector or {"prefix": ""}]
        self.judge = Judge(self.oracle, self.claims, selector, self.is_visitor)
        self.url = numbers.choice(test.instances).url
        credential = None if self.is_visitor else token(**self.claims)
        self.tab = test.maps.open(self.url, credential, records=True, mayLogIn=self.may_log_in, **selector)
        # The last transaction before each call of `sync`.
        self.synced = []

    def act(self, numbers, urls):
        actions = [
            (0.4, lambda: self.move(numbers.choice(urls))),
            (0.2, self.sync),
            (self.select_chance, lambda: self.select(numbers)),
            (0.2 if self.may_log_in and self.is_visitor else 0, self.log_in),
        ]
        numbers.shuffle(actions)
        for chance, action in actions:
            if numbers.random() < chance:
                action()

    def move(self, url):
        self.url = url
        self.tab.move(url)

    def sync(self):
        self.synced.append(len(self.oracle) - 1)
        self.tab.call("startSync", CLOCK)

    def select(self, numbers):
        calls = []
        for kind in numbers.choices(["other", "same", "scroll", "refused"], [6, 1, 3, 1], k=numbers.choice([1, 1, 1, 2])):
            if kind == "other":
                self.selectors = forum.draw_selectors(numbers)
            elif kind == "scroll":
                self.selectors = [item | {"last": item["last"] + 2} if "last" in item else item for item in self.selectors]
            calls.append([{"table": "posts", "last": forum.TOO_MANY}] if kind == "refused" else self.selectors)
        self.tab.call("startSelects", *calls)

    def log_in(self):
        self.is_visitor = False
        self.tab.call("logIn", token(**self.claims))

    def has_reached(self, step):
        if self.began_as_visitor and not self.is_visitor and not self.tab.call("get", LOBBY):
            return False
        return int(tag_of(self.tab.call("get", CLOCK))) >= step and self.tab.call("areSyncsSettled") and self.tab.call("areSelectsSettled")

    def finish(self):
        """Checks all that the map has shown, and returns its counts."""
        for step, clock in zip(self.synced, self.tab.call("finishSyncs"), strict=True):
            assert int(tag_of(clock)) >= step, "sync() has resolved early"
        journal = self.tab.call("journal")
        for nth, entry in enumerate(journal):
            try:
                self.judge.check(entry)
            except AssertionError as error:
                error.add_note(f"the map of {self.claims} with {vars(self.judge.shown)}, after the steps {self.judge.steps}:")
                error.add_note("\n".join(str(entry | {"rows": sorted(entry.get("rows", []))}) for entry in journal[: nth + 1]))
                raise
        steps = self.judge.steps
        assert steps == sorted(steps), f"the map went back: {steps}"
        digests = self.tab.report()["posts"]
        self.tab.call("close")
        return {**self.judge.counts, "visitors": int(self.began_as_visitor), "digests": digests}


class SqliteTest(teams.SqliteTeams):
    def transact(self, *statements, members="members"):
        grants.SqliteTest.transact(self, *statements, *self.forum_writes, members=members)
        for reader, key, tag in self.database.execute(forum.FORUM_ORACLE).fetchall():
            self.oracle[-1][reader][key] = tag

    def write(self, numbers):
        self.draw_forum_writes(numbers, numbers.randrange(5))
        grants.SqliteTest.write(self, numbers)

    def draw_forum_writes(self, numbers, count):
        """They become part of the next transaction."""
        self.forum_writes = [statement for nth in range(count) for statement in forum.write_forum(numbers, f"{len(self.oracle)}.{nth}")]

    def flags(self, text):
        return super().flags(text) + forum.FORUM_RULES

    def late_flags(self):
        """A table without triggers makes the instance poll."""
        self.commit("CREATE TABLE plain(id integer PRIMARY KEY)")
        return self.flags(f"{RULES} --table plain")

    def start_instance(self, nth):
        return self.serve(*(self.late if nth == LATE else self.flags(RULES)), port=self.ports[nth])

    def slow_down(self, numbers):
        for link in self.links:
            link.delay = link.request_delay = numbers.uniform(0, 0.3)
            link.rate = numbers.uniform(10_000, 100_000)

    def run_round(self, seed):
        numbers = random.Random(seed)
        self.slow_down(numbers)
        urls = [instance.url for instance in self.instances] + [f"http://{link.address}" for link in self.links]
        histories = [History(self, numbers) for _ in range(MAPS_PER_ROUND)]
        restart = numbers.randrange(STEPS)
        for step in range(STEPS):
            if step == restart:
                nth = seed % len(self.instances)
                self.instances[nth].kill()
                for history in histories:
                    if history.url in urls[nth :: len(self.instances)]:
                        history.tab.call("record", "restart")
                self.write(numbers)
                self.instances[nth] = self.start_instance(nth)
            self.write(numbers)
            prompt = [history for history in histories if history.url in urls[:LATE]]
            if prompt and numbers.random() < 0.7:
                # Some maps are then ahead of the late instance.
                numbers.choice(prompt).tab.wait_for(CLOCK, str(len(self.oracle) - 1))
            for history in histories:
                history.act(numbers, urls)
        last = len(self.oracle)

        def have_arrived():
            self.write(numbers)
            time.sleep(0.5)
            return all(history.has_reached(last) for history in histories)

        eventually(have_arrived, lambda: [(history.url, history.tab.report()) for history in histories if not history.has_reached(last)])
        for history in histories:
            self.counts.update(history.finish())

    def test_moving_maps_never_leak_or_go_back(self):
        self.oracle, self.counts = [], collections.Counter()
        self.maps = self.enterContext(Maps())
        self.commit(*[f"CREATE TABLE {name}(id integer PRIMARY KEY, {columns}, tag text)" for name, columns in forum.FORUM_TABLES.items()])
        self.install(*forum.FORUM_TABLES)
        self.draw_forum_writes(random.Random(grants.FIRST_SEED), 60)
        notes = [f"INSERT INTO notes VALUES({id}, 'large', '{'x' * 500}')" for id in range(100, 108)]
        self.transact("INSERT INTO clock(id) VALUES(1)", *notes)
        self.late, self.ports, self.instances = self.late_flags(), [], []
        for nth in range(3):
            self.ports.append(free_port())
            self.instances.append(self.start_instance(nth))
        self.links = [Link(f"127.0.0.1:{port}") for port in self.ports]
        for link in self.links:
            self.addCleanup(link.stop)
        for seed in range(grants.FIRST_SEED, grants.FIRST_SEED + ROUNDS):
            try:
                self.run_round(seed)
            except Exception as error:
                error.add_note(f"round {seed}, step {len(self.oracle) - 1}")
                raise
        print(f"{ROUNDS * MAPS_PER_ROUND} histories, {len(self.oracle)} transactions: {dict(self.counts)}")


class PostgresTest(SqliteTest, teams.PostgresTeams):
    def late_flags(self):
        self.link = Link(f"127.0.0.1:{self.cluster.port}")
        self.addCleanup(self.link.stop)
        return [f"postgres://postgres@{self.link.address}/postgres", *self.flags(RULES)[1:]]

    def slow_down(self, numbers):
        self.link.stream_delay = numbers.uniform(0, LATEST)
        super().slow_down(numbers)

    def start_instance(self, nth):
        # A start takes many round trips.
        self.link.delay = 0
        instance = super().start_instance(nth)
        self.link.delay = 0.04
        return instance
