"""`tail --slot` in a pipe, whose reader may leave or read late."""

import json
import os
import select

from cluster import RECENT
from processes import KVWATCH, LIMIT, eventually
from slots import SlotTest


class PipeTest(SlotTest):
    def setUp(self):
        super().setUp()
        self.install()
        self.execute("INSERT INTO events SELECT i, 'mail' FROM generate_series(1, 100) i")

    def tail_into_pipe(self, *flags):
        """Returns `tail`, and the unbuffered end of its pipe."""
        reader, writer = os.pipe()
        tail = self.start(KVWATCH, "tail", self.url, "--slot=mail", *flags, stdout=writer)
        os.close(writer)
        return tail, self.enterContext(open(reader, "rb", buffering=0))

    def await_unread_rows(self, pipe):
        self.assertEqual(json.loads(pipe.readline()), {"type": "start"})
        self.assertTrue(select.select([pipe], [], [], LIMIT)[0])

    def count_waiting(self):
        eventually(lambda: not self.slot("active"))
        return len(self.drain())

    def test_reader_that_fails_confirms_nothing(self):
        for flags in [[], ["--once"]]:
            tail, pipe = self.tail_into_pipe(*flags)
            self.await_unread_rows(pipe)
            pipe.close()
            self.assertEqual(tail.wait(), 0)
            eventually(lambda: not self.slot("active"))
        self.assertEqual(self.count_waiting(), 100)

    def test_signal_confirms_no_unread_lines(self):
        tail, pipe = self.tail_into_pipe("--commits")
        self.await_unread_rows(pipe)
        for _ in range(100):
            pipe.readline()
        # Only the commit is unread, so `tail` has the whole transaction.
        self.assertTrue(select.select([pipe], [], [], LIMIT)[0])
        self.assertEqual(tail.terminate(), 0)
        self.assertEqual(self.count_waiting(), 100)

    def test_lines_are_confirmed_once_they_are_read(self):
        tail, pipe = self.tail_into_pipe()
        self.await_unread_rows(pipe)
        revision = [json.loads(pipe.readline()) for _ in range(100)][-1]["revision"]
        eventually(lambda: self.slot(f"confirmed_flush_lsn - '0/0' > {revision}"))
        tail.kill()
        self.assertEqual(self.count_waiting(), 0)

    def test_once_waits_for_a_late_reader(self):
        for is_failing in [True, False]:
            tail, pipe = self.tail_into_pipe("--once")
            tail.says("waiting, because the reader")
            if is_failing:
                pipe.close()
            else:
                self.assertEqual(pipe.read().count(b'"put"'), 100)
            self.assertEqual(tail.wait(), 0)
            eventually(lambda: not self.slot("active"))
        self.assertEqual(self.count_waiting(), 0)

    def test_full_pipe_is_explained(self):
        self.execute("UPDATE events SET body = repeat('x', 20000)")
        tail, pipe = self.tail_into_pipe("--once")
        tail.says("waiting, because the reader")
        self.assertEqual(pipe.read().count(b'"put"'), 200)
        self.assertEqual(tail.wait(), 0)

    def test_reader_that_takes_all_and_leaves_confirms(self):
        for nth in range(10):
            tail, pipe = self.tail_into_pipe("--once")
            self.await_unread_rows(pipe)
            lines = b""
            while lines.count(b"\n") < 100:
                lines += pipe.read(1 << 16)
            pipe.close()
            self.assertEqual(tail.wait(), 0)
            self.assertEqual(self.count_waiting(), 0)
            self.execute(f"INSERT INTO events SELECT {nth + 1} * 100 + i, 'mail' FROM generate_series(1, 100) i")


class RecentPipeTest(PipeTest):
    programs = RECENT
