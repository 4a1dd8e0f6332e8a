"""A TCP link on loopback that can be cut, delayed or held."""

import math
import socket
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from queue import Queue

STATE = b"event: begin"
# After this many seconds, a stream that has used its quota continues. A follower gives up a silent stream after 60.
QUOTA_DEADLINE = 40


class Link:
    """Forwards its own `address` to `target`, and records the traffic."""

    def __init__(self, target: str) -> None:
        host, port = target.rsplit(":", 1)
        self.target = (host, int(port))
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.lock = threading.Lock()
        self.is_cut = False
        # The server's bytes wait for this event.
        self.flowing = threading.Event()
        self.flowing.set()
        # The latency of the server's bytes and of the client's, in seconds. Neither limits the rate.
        self.delay = 0.0
        self.request_delay = 0.0
        # Further latency of PostgreSQL's replication stream, which leaves its queries quick.
        self.stream_delay = 0.0
        # Like `flowing`, for that stream alone.
        self.stream_flowing = threading.Event()
        self.stream_flowing.set()
        # The bytes after which each such stream pauses, until its client closes it. It may exceed them by one chunk.
        self.stream_quota = math.inf
        self.streams: weakref.WeakSet[socket.socket] = weakref.WeakSet()
        # The server's bytes per second, on each connection.
        self.rate = math.inf
        self.open: set[socket.socket] = set()
        self.requests: list[bytes] = []
        # Each of these runs once, before the first request that contains its key.
        self.before_request: dict[bytes, Callable[[], object]] = {}
        # The states of the live page, and the bytes, that the server has sent.
        self.states = 0
        self.received = 0
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                threading.Thread(target=self._connect, args=(client,), daemon=True).start()

    def _connect(self, client: socket.socket) -> None:
        # TCP's handshake takes one round trip.
        time.sleep(self.request_delay + self.delay)
        with suppress(OSError), client, socket.create_connection(self.target) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with self.lock:
                if self.is_cut:
                    return
                self.open |= {client, server}
            ended = threading.Event()
            requests = threading.Thread(target=self._forward, args=(client, server, True, ended), daemon=True)
            requests.start()
            self._forward(server, client, False, ended)
            requests.join()
            with self.lock:
                self.open -= {client, server}

    def _forward(self, source: socket.socket, sink: socket.socket, is_request: bool, ended: threading.Event) -> None:
        """Forwards one direction of a connection. The first direction that ends sets `ended`."""
        chunks: Queue[tuple[float, bytes] | None] = Queue()
        sink_closed = threading.Event()
        sender = threading.Thread(target=send_when_due, args=(chunks, source, sink, sink_closed), daemon=True)
        sender.start()
        last = b""
        streamed = 0
        with suppress(OSError):
            # A socket that was shut down still has megabytes in its buffer, which never cross the link.
            while not sink_closed.is_set() and (data := source.recv(1 << 18)):
                if is_request:
                    self.requests.append(data)
                    for text in list(self.before_request):
                        if text in data:
                            self.before_request.pop(text)()
                    if b"START_REPLICATION" in data:
                        self.streams.add(sink)
                else:
                    with self.lock:
                        self.received += len(data)
                        # The name of the event may be in two parts.
                        self.states += (last + data).count(STATE)
                    last = data[1 - len(STATE) :]
                    self.flowing.wait()
                    time.sleep(len(data) / self.rate)
                delay = self.request_delay if is_request else self.delay
                if source in self.streams:
                    self.stream_flowing.wait()
                    delay += self.stream_delay
                chunks.put((time.monotonic() + delay, data))
                if not delay:
                    # A slow receiver holds the sender back.
                    chunks.join()
                if source in self.streams:
                    streamed += len(data)
                    if streamed >= self.stream_quota:
                        if ended.wait(QUOTA_DEADLINE):
                            break
                        # The client needs the rest, which `received` then shows to the test.
                        self.stream_quota = math.inf
        ended.set()
        chunks.put(None)
        sender.join()

    def cut(self) -> None:
        """Closes every connection, and accepts none until it is mended."""
        with self.lock:
            self.is_cut = True
            shut_down(*self.open)

    def mend(self) -> None:
        with self.lock:
            self.is_cut = False

    def stop(self) -> None:
        self.cut()
        self.flowing.set()
        self.stream_flowing.set()
        shut_down(self.listener)
        self.listener.close()


def send_when_due(chunks: Queue[tuple[float, bytes] | None], source: socket.socket, sink: socket.socket, sink_closed: threading.Event) -> None:
    for due, data in iter(chunks.get, None):
        time.sleep(max(0, due - time.monotonic()))
        try:
            sink.sendall(data)
        except OSError:
            sink_closed.set()
            shut_down(source)
        chunks.task_done()
    shut_down(source, sink)


def shut_down(*ends: socket.socket) -> None:
    for end in ends:
        with suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)
