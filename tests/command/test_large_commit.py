"""The memory of `kvwatch serve` when each stream of a crowd gets slightly different rows of one commit."""

import contextlib
import pathlib
import re

from processes import CommandTest
from teams import Stream

STREAMS = 200
# With its own row, a stream's part of the commit just fits into its queue.
SHARED_ROWS = 250
# A stream's part is less than an eighth of the commit, so a lone watcher would copy it.
OWN_ROWS = 2_000
# A row of over 512 bytes would be shared even by copies.
VALUE_BYTES = 440


class LargeCommitTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.kvwatch("install", self.file, "--table", "settings")
        # Each thread has a heap of its own, so the peak would otherwise depend on the machine.
        self.server = self.serve(self.file, "--table", "settings", env={"TOKIO_WORKER_THREADS": "2"})

    def peak_bytes(self):
        status = pathlib.Path(f"/proc/{self.server.process.pid}/status").read_text()
        return int(re.search(r"VmHWM:\s+(\d+) kB", status)[1]) * 1024

    def open_stream(self, user):
        stream = Stream(self.server.url, None, state="false", prev="false", prefix="settings/shared", key=f"settings/own{user}")
        self.enterContext(contextlib.closing(stream))
        self.assertEqual(stream.next()[0], "hello")
        return stream

    def growth_for(self, streams, letter):
        """Returns how far one commit to this many new streams raises the server's peak memory."""
        crowd = [self.open_stream(user) for user in range(streams)]
        shared = [f"shared{nth}" for nth in range(SHARED_ROWS)]
        names = shared + [f"own{user}" for user in range(OWN_ROWS)]
        before = self.peak_bytes()
        with self.connect() as database:
            database.execute("BEGIN")
            database.executemany("REPLACE INTO settings VALUES(?, ?)", [(name, letter * VALUE_BYTES) for name in names])
            database.execute("COMMIT")
        for user, stream in enumerate(crowd):
            keys = []
            while len(keys) <= SHARED_ROWS:
                event, data = stream.next()
                self.assertIn(event, ["changes", "progress"])
                keys += [change["key"] for change in data.get("changes", [])]
            self.assertEqual(keys, [f"settings/{name}" for name in [*shared, f"own{user}"]])
        return self.peak_bytes() - before

    def test_streams_share_one_commit(self):
        # The first commit brings the server's own buffers to their size.
        self.growth_for(1, "a")
        copies = STREAMS * SHARED_ROWS * VALUE_BYTES
        self.assertLess(self.growth_for(STREAMS, "b"), copies * 2 / 3)
