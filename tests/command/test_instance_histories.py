"""Random histories of real LiveMaps that move between three instances, of which one is late. Plain SQL judges each state.

A history is the life of one map. Those of a round run at once, and share its transactions and its restart.
Each round draws the lateness and the links, and keeps them and the writes until every map has arrived.
HISTORIES=n runs more histories on each database, and SEED=n chooses the first round.
"""

import collections
import math
import os
import random
import time

import teams
import test_grant_histories as grants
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
CLOCK = "clock/1"


class History:
    def __init__(self, test, numbers, is_released):
        self.oracle, self.is_released = test.oracle, is_released
        user = str(numbers.choice(grants.IDS))
        # Only maps with the large notes are worth digests.
        orgs = numbers.sample(grants.ORGS, numbers.randrange(3)) + numbers.choice([[], ["large"], ["large"]])
        self.readers = ["everybody", user, *orgs]
        self.url = numbers.choice(test.instances).url
        self.tab = test.maps.open(self.url, token(sub=user, app={"orgs": orgs}), is_released, records=True)
        # The last transaction before each call of `sync`.
        self.synced = []

    def act(self, numbers, urls):
        if numbers.random() < 0.4:
            self.url = numbers.choice(urls)
            self.tab.move(self.url)
        if numbers.random() < 0.2 and not self.is_released:
            self.synced.append(len(self.oracle) - 1)
            self.tab.call("startSync", CLOCK)

    def has_reached(self, step):
        return int(tag_of(self.tab.call("get", CLOCK))) >= step and self.tab.call("areSyncsSettled")

    def finish(self):
        """Checks all that the map has shown, and returns its counts."""
        for step, clock in zip(self.synced, self.tab.call("finishSyncs"), strict=True):
            assert int(tag_of(clock)) >= step, "sync() has resolved early"
        steps = []
        for rows in self.tab.call("history"):
            steps.append(int(tag_of(rows[CLOCK])))
            granted = {key: tag for reader in self.readers for key, tag in self.oracle[steps[-1]][reader].items()}
            assert {key: tag_of(row) for key, row in rows.items()} == granted
            assert "secret" not in str(rows)
        went_back = steps != sorted(steps)
        assert self.is_released or not went_back, f"the map went back: {steps}"
        digests = self.tab.report()["posts"]
        self.tab.call("close")
        return {"states": len(steps), "syncs": len(self.synced), "digests": digests, "released maps that went back": int(went_back)}


class SqliteTest(teams.SqliteTeams):
    transact = grants.SqliteTest.transact
    write = grants.SqliteTest.write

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
        histories = [History(self, numbers, is_released=nth % 5 == 0) for nth in range(MAPS_PER_ROUND)]
        restart = numbers.randrange(STEPS)
        for step in range(STEPS):
            if step == restart:
                nth = seed % len(self.instances)
                self.instances[nth].kill()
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
        self.maps = self.enterContext(Maps(self.directory))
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
