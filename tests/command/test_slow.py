"""A source that is slow, but live, freezes no map. http/js/slow.test.js has the module's own waits."""

import time

import teams
import test_resume as resume
from processes import eventually
from teams import token
from test_resume import JOIN, LEAVE, TASK


class Slow(resume.Instances, teams.PostgresTeams):
    def slow_instance(self, *flags):
        """It stays live for as long as a test holds its link."""
        self.link, source = resume.EveryPostgres.link(self)
        return self.instance("--stale-after", "1h", *flags, source=source).url

    def wait_for_comments(self, stream, count):
        self.assertEqual([stream.response.readline() for _ in range(count)], [b":\n"] * count)


class SlotTest(Slow):
    def test_a_late_instance_revokes_and_syncs(self):
        self.add_tasks(30)
        url = self.slow_instance()
        tab = self.tab(url)
        self.link.stream_delay = 6
        self.commit(LEAVE)
        self.write_until(lambda: not tab.call("get", TASK), tab)
        self.commit(JOIN)
        tab.call("startSync", "tasks/2,2")
        self.write_until(lambda: tab.call("areSyncsSettled"), tab)
        self.assertIn("foreign", tab.call("finishSyncs")[0])

    def write_until(self, condition, tab):
        """Without writes, a late instance would catch up."""
        eventually(lambda: self.retag(time.time()) or condition(), tab.report)

    def test_only_another_hub_needs_a_barrier(self):
        url = self.slow_instance()
        own, other = (self.request(url, _hub="").next()[1]["hub"] for url in [url, self.instance().url])
        self.link.flowing.clear()
        self.assertIn(TASK, self.request(url, _sync="moved", _hub=own).until("ready"))
        for stream in [self.request(url, _sync="moved", _hub=other), self.request(url, _sync="true", _hub=own)]:
            self.wait_for_comments(stream, 1)

    def test_a_barrier_starts_while_another_waits(self):
        url = self.slow_instance()
        self.link.stream_delay = 3600
        self.link.requests.clear()
        for count in [1, 2]:
            self.retag(count)
            self.request(url, _sync="true")
            eventually(lambda count=count: b"".join(self.link.requests).count(b"pg_current_wal_insert_lsn") == count)

    def test_refusals_precede_the_barrier(self):
        url = self.slow_instance("--max-user-streams", "2")
        self.link.flowing.clear()
        self.assertEqual(self.request(url, "wrong", _sync="true").status, 401)
        self.assertEqual(self.request(url, _sync="true", prefix="unknown/").status, 403)
        self.assertEqual(self.request(url, _sync="true", progress=10).status, 429)
        streams = [self.request(url, _sync="true") for _ in range(3)]
        self.assertEqual([stream.status for stream in streams], [200, 200, 429])
        streams[0].close()
        eventually(lambda: self.request(url).status == 200)

    def test_a_token_expires_during_the_barrier(self):
        url = self.slow_instance()
        self.link.flowing.clear()
        stream = self.request(url, token(sub="7", exp=time.time() + 3), _sync="true")
        if stream.status != 401:
            self.wait_for_comments(stream, 5)
            self.link.flowing.set()
            self.assertIsNone(stream.until("state"))

    def test_sync_needs_no_spare_stream(self):
        tab = self.tab(self.instance("--max-user-streams", "1").url)
        self.retag("tea")
        self.assertEqual(tab.sync(TASK), "tea")


class PollingTest(resume.WithoutInstall, Slow):
    def test_moved_map_waits_for_a_slow_poll(self):
        self.add_tasks(30)
        prompt, slow = self.instance().url, self.slow_instance()
        tab = self.tab(prompt)
        self.link.flowing.clear()
        tab.move(slow)
        self.commit(LEAVE)
        stream = self.request(slow, _sync="true")
        # This is longer than a module waits in silence.
        self.wait_for_comments(stream, 12)
        self.link.flowing.set()
        self.assertNotIn(TASK, stream.until("ready"))
        tab.wait_for(TASK, None)
